//! Fills in and matches the text of a refusal, in which `{}` stands for a detail.

use std::fmt::{Display, Write};

const DETAIL: &str = "{}";

pub(super) const fn has_details(template: &str) -> bool {
    let mut rest = template.as_bytes();
    while let [first, tail @ ..] = rest {
        if *first == b'{' {
            return true;
        }
        rest = tail;
    }
    false
}

pub(super) fn fill(template: &str, details: &[&dyn Display]) -> String {
    let mut text = String::new();
    let mut rest = template;
    for detail in details {
        debug_assert!(has_details(rest), "too many details for: {template}");
        let (words, later) = rest.split_once(DETAIL).unwrap_or((rest, ""));
        // Writing to a string cannot fail.
        let _ = write!(text, "{words}{detail}");
        rest = later;
    }
    debug_assert!(!has_details(rest), "too few details for: {template}");
    text + rest
}

/// Returns the last detail of `text`, or `None` unless all of `text` matches. A template without
/// details yields an empty string. Each earlier detail is as short as possible.
pub(super) fn last_detail<'a>(template: &str, text: &'a str) -> Option<&'a str> {
    let Some((start, mut template)) = template.split_once(DETAIL) else {
        return (text == template).then_some("");
    };
    let mut rest = text.strip_prefix(start)?;
    while let Some((words, later)) = template.split_once(DETAIL) {
        rest = rest.split_once(words)?.1;
        template = later;
    }
    rest.strip_suffix(template)
}
