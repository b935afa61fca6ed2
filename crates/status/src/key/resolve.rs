//! The shell commands that resolve a conflict in favor of one sibling.

use super::{KeyView, Sibling, SiblingGroup};
use crate::cluster::{Status, quote};

/// The command that keeps a sibling. `None` if no command sets just this part of the key, or if the
/// command would have to contain a text that is cut.
pub(super) fn command(
    status: &Status,
    view: &KeyView,
    group: &SiblingGroup,
    Sibling { kind, value, .. }: &Sibling,
) -> Option<String> {
    let is_visible = view.value.as_ref().is_some_and(|it| it.kind == group.kind);
    if !(is_visible || kind.is_some()) || group.name.cut || value.cut {
        return None;
    }
    let (key, name, value) = (view.key.as_str(), group.name.text.as_str(), value.text.as_str());
    let (verb, words) = match group.kind.as_str() {
        "" if kind.as_deref() == Some("string") => ("SET", vec![key, value]),
        "string" if name.is_empty() => ("CONFLICT RESOLVE", vec![key, value]),
        "hash" => ("CONFLICT RESOLVE", vec![key, name, value]),
        // The siblings of an object or array hold only its brackets.
        "ReJSON-RL" if !matches!(value, "" | "{}" | "[]") => {
            ("CONFLICT RESOLVE", vec![key, name, value])
        }
        "zset" => ("ZADD", vec![key, value, name]),
        _ => return None,
    };
    // redis-cli reads the same escapes, but only between double quotes.
    let has_escapes = words.iter().any(|word| word.contains('\\'));
    let word = |word: &&str| match has_escapes {
        true => quote(&format!("\"{}\"", word.replace('"', "\\\""))),
        false => quote(word),
    };
    let db = if view.db == 0 { String::new() } else { format!("-n {} ", view.db) };
    let flag = if has_escapes { "--quoted-input " } else { "" };
    let words = Vec::from_iter(words.iter().map(word)).join(" ");
    Some(status.access.redis_cli(&format!("{db}{flag}{verb} {words}"), &status.asked))
}
