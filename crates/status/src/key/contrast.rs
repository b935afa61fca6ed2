//! The part of a text in which it differs from a similar one.

use serde::{Deserialize, Serialize};

use crate::excerpt::escape;

/// The most bytes that are shown of the difference, and on each side of it.
const DIFFERENCE_BYTES_MAX: usize = 96;
const CONTEXT_BYTES_MAX: usize = 32;
/// Long texts are compared in blocks first, which is many times faster than by bytes.
const BLOCK_BYTES: usize = 4_096;

/// A difference in its context. The texts are escaped.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Contrast {
    /// The byte at which `text` starts.
    pub offset: u64,
    pub before: String,
    /// It is empty if the other text only has something more here.
    pub text: String,
    pub after: String,
    /// The original starts before `before`.
    pub cut_before: bool,
    /// It continues after `after`.
    pub cut: bool,
}

impl Contrast {
    /// Contrasts a text with that of the `others` whose start is most alike, ignoring equal ones.
    /// If there is none, the whole text counts as different.
    #[must_use]
    pub fn of<'t>(own: &[u8], others: impl IntoIterator<Item = &'t [u8]>) -> Contrast {
        let others = others.into_iter().filter(|it| !std::ptr::eq(*it, own) && *it != own);
        let closest = others.map(|it| (common_prefix(own, it), it)).max_by_key(|(len, _)| *len);
        let (start, other) = closest.unwrap_or_default();
        let limit = start + DIFFERENCE_BYTES_MAX;
        let end = own.len() - common_suffix(&own[start..], &other[start..]);
        let last = if end > limit { limit } else { end + CONTEXT_BYTES_MAX };
        // No cut may fall into a character. The difference grows to cover whole ones.
        let is_boundary = |at: &usize| own.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
        let down = |at: usize| (at.saturating_sub(3)..=at).rev().find(is_boundary).unwrap_or(at);
        let up = |at: usize| (at..at + 4).find(is_boundary).unwrap_or(at).min(own.len());
        let (start, end) = (down(start), up(end.min(limit)));
        let (first, last) = (down(start.saturating_sub(CONTEXT_BYTES_MAX)), up(last).max(end));
        Contrast {
            offset: start as u64,
            before: escape(&own[first..start]),
            text: escape(&own[start..end]),
            after: escape(&own[end..last]),
            cut_before: first > 0,
            cut: last < own.len(),
        }
    }

    /// Whether it has all of the original.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        !self.cut_before && !self.cut
    }
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.as_chunks::<BLOCK_BYTES>().0.iter().zip(other.as_chunks::<BLOCK_BYTES>().0);
    let skip = blocks.take_while(|(a, b)| a == b).count() * BLOCK_BYTES;
    skip + one[skip..].iter().zip(&other[skip..]).take_while(|(a, b)| a == b).count()
}

fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    let [blocks, others] = [one, other].map(|it| it.as_rchunks::<BLOCK_BYTES>().1.iter().rev());
    let blocks = blocks.zip(others);
    let skip = blocks.take_while(|(a, b)| a == b).count() * BLOCK_BYTES;
    let rest = one[..one.len() - skip].iter().rev().zip(other[..other.len() - skip].iter().rev());
    skip + rest.take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_is_shown_in_its_context() {
        let long = |middle: &str| format!("{0}{middle}{0}", "x".repeat(10_000));
        let context = "x".repeat(CONTEXT_BYTES_MAX);
        for (own, others, expected) in [
            ("old".into(), vec!["new".into()], "0 [old]".to_owned()),
            ("ab".into(), vec!["abc".into()], "2 ab[]".into()),
            ("zürich".into(), vec!["zörich".into()], "1 z[ü]rich".into()),
            ("alone".into(), vec!["alone".into()], "0 [alone]".into()),
            (long("1"), vec!["y".into(), long("22")], format!("10000 …{context}[1]{context}…")),
            (long(""), vec![], format!("0 [{}]…", "x".repeat(DIFFERENCE_BYTES_MAX))),
        ] {
            let it = Contrast::of(String::as_bytes(&own), others.iter().map(String::as_bytes));
            let [head, tail] = [it.cut_before, it.cut].map(|is_cut| if is_cut { "…" } else { "" });
            let shown = format!("{} {head}{}[{}]{}{tail}", it.offset, it.before, it.text, it.after);
            assert_eq!(shown, expected);
        }
    }
}
