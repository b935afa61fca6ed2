//! Rewrites commands that a Redis server propagates into forms that the command handlers accept.

use std::borrow::Cow;

use trefoil_commands::parse_u64;
use trefoil_wire::Span;

use crate::command::Command;

/// The arguments with which to replay a command.
pub(crate) fn arguments(command: &Command) -> Cow<'_, [Span]> {
    match () {
        () if command.is(0, "set") => without_conditions(command, 3),
        () if is_any(command, 0, &["xadd", "xtrim"]) => without_conditions(command, 2),
        () if command.is(0, "hsetex") => with_fields_last(command, 2),
        () if command.is(0, "hpexpireat") => with_fields_last(command, 1),
        () => Cow::Borrowed(&command.spans),
    }
}

fn is_any(command: &Command, at: usize, words: &[&str]) -> bool {
    words.iter().any(|word| command.is(at, word))
}

/// Drops options that only decide whether a write happens, or how much of it. The source sends only
/// writes that did happen, and it replaces an approximate threshold with an exact one that accounts
/// for LIMIT.
fn without_conditions(command: &Command, mut at: usize) -> Cow<'_, [Span]> {
    let is_any = |at, words: &[&str]| is_any(command, at, words);
    let (mut spans, mut dropped) = (Cow::Borrowed(&command.spans[..]), 0);
    while at < command.spans.len() {
        let (len, is_dropped) = match () {
            () if is_any(at, &["ifeq", "ifne", "ifdeq", "ifdne", "idmpauto", "limit"]) => (2, true),
            () if is_any(at, &["idmp"]) => (3, true),
            () if is_any(at, &["maxlen", "minid"]) => {
                (2 + usize::from(is_any(at + 1, &["=", "~"])), false)
            }
            () if is_any(at, &["nomkstream", "keepref", "delref", "acked"]) => (1, false),
            () if command.is(0, "set") => (1, false),
            () => break,
        };
        if is_dropped && at + len <= command.spans.len() {
            spans.to_mut().drain(at - dropped..at - dropped + len);
            dropped += len;
        }
        at += len;
    }
    spans
}

/// Redis 8 accepts and propagates options after the FIELDS block, in which each field has `width`
/// arguments.
fn with_fields_last(command: &Command, width: usize) -> Cow<'_, [Span]> {
    let mut spans = Cow::Borrowed(&command.spans[..]);
    let block = (2..spans.len()).find(|&at| command.is(at, "fields")).and_then(|start| {
        let count = usize::try_from(parse_u64(command.arg(start + 1)?)?).ok()?;
        Some((start, count.checked_mul(width)?.checked_add(2)?))
    });
    if let Some((start, len)) = block
        && len < spans.len() - start
    {
        spans.to_mut()[start..].rotate_left(len);
    }
    spans
}
