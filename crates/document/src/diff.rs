//! Finds the splices that turn one text into another.
//!
//! It compares words, because a comparison of characters would keep stray letters of a replaced
//! word, and a concurrent edit would land between them.

use std::ops::Range;

use similar::{Algorithm, DiffTag, capture_diff_slices};

use crate::Splice;

/// The most tokens on one side of a comparison.
pub(crate) const TOKENS_MAX: usize = 50_000;
/// yrs searches the position of each splice from the start of the text.
pub(crate) const SPLICES_MAX: usize = 1_000;

/// Compares by words if the limits allow it, else by lines, else replaces all that differs.
pub(crate) fn splices<'n>(old: &str, new: &'n str) -> Vec<Splice<'n>> {
    let whole = trimmed(old, 0..old.len(), new);
    if whole.range.is_empty() || whole.text.is_empty() {
        return vec![whole];
    }
    let separators: [fn(char) -> bool; 2] = [|it| !it.is_alphanumeric(), |it| it == '\n'];
    let found = separators.into_iter().find_map(|separator| compare(old, &whole, separator));
    found.unwrap_or_else(|| vec![whole])
}

fn compare<'n>(
    text: &str,
    whole: &Splice<'n>,
    separator: fn(char) -> bool,
) -> Option<Vec<Splice<'n>>> {
    let (old, old_ends) = tokens(&text[whole.range.clone()], separator)?;
    let (new, new_ends) = tokens(whole.text, separator)?;
    let mut splices = Vec::new();
    for change in capture_diff_slices(Algorithm::Myers, &old, &new) {
        let (tag, from, to) = change.as_tag_tuple();
        if tag != DiffTag::Equal {
            let [start, end] = [from.start, from.end].map(|at| whole.range.start + old_ends[at]);
            let replacement = &whole.text[new_ends[to.start]..new_ends[to.end]];
            splices.push(trimmed(text, start..end, replacement));
        }
    }
    (splices.len() <= SPLICES_MAX).then_some(splices)
}

/// The tokens of a text, and the offset of each one and of the end.
fn tokens(text: &str, separator: fn(char) -> bool) -> Option<(Vec<&str>, Vec<usize>)> {
    let tokens: Vec<&str> = text.split_inclusive(separator).take(TOKENS_MAX + 1).collect();
    let mut offsets = vec![0];
    tokens.iter().for_each(|token| offsets.push(offsets[offsets.len() - 1] + token.len()));
    (tokens.len() <= TOKENS_MAX).then_some((tokens, offsets))
}

/// The splice that replaces a range, without the characters that stay at its two ends.
fn trimmed<'n>(text: &str, range: Range<usize>, new: &'n str) -> Splice<'n> {
    fn common(pairs: impl Iterator<Item = (char, char)>) -> usize {
        pairs.take_while(|(old, new)| old == new).map(|(it, _)| it.len_utf8()).sum()
    }
    let old = &text[range.clone()];
    let prefix = common(old.chars().zip(new.chars()));
    let suffix = common(old[prefix..].chars().rev().zip(new[prefix..].chars().rev()));
    let text = &new[prefix..new.len() - suffix];
    Splice { range: range.start + prefix..range.end - suffix, text }
}
