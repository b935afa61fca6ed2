//! The forms in which DOC.GET and DOC.VERSION GET show a document.

use trefoil_document::{Error, LiveDocument};

use super::{DEFAULT_ROOT, name, root, utf8};
use crate::call::Call;
use crate::error::CommandError;
use crate::spec::{Arg, ArgKind};

pub(super) const AS_TEXT: Arg = Arg::with_token("root", "TEXT", ArgKind::String);
pub(super) const AS_JSON: Arg = Arg::required(
    "json",
    ArgKind::Block(&[Arg::word("json", "JSON"), Arg::optional("root", "", ArgKind::String)]),
);

/// A form, and the root that the command names.
#[derive(Clone, Copy)]
pub(super) enum View<'c> {
    Text(Option<&'c str>),
    Json(Option<&'c str>),
}

impl<'c> View<'c> {
    /// Parses `[TEXT root | JSON [root]]` at `at`, which ends the command.
    pub(super) fn parse(call: &Call<'c, '_>, at: usize) -> Result<View<'c>, CommandError> {
        Ok(match call.len() - at {
            0 => View::Text(None),
            1 if call.is(at, "JSON") => View::Json(None),
            2 if call.is(at, "JSON") => View::Json(Some(utf8(name(call.arg(at + 1))?)?)),
            _ => View::Text(Some(root(call, at)?)),
        })
    }

    pub(super) fn show(self, live: &mut LiveDocument) -> Result<String, Error> {
        match self {
            View::Json(root) => Ok(live.tree(root)?.json(root)),
            View::Text(Some(root)) => live.text(root),
            View::Text(None) => match live.text(DEFAULT_ROOT)? {
                text if text.is_empty() => Ok(live.tree(None)?.xml_text()),
                text => Ok(text),
            },
        }
    }
}
