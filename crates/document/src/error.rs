//! Why an update or an edit is refused.

use crate::DEPTH_MAX;

/// A refused operation. The document is unchanged, unless [`Error::is_fatal`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The bytes are not what the format prescribes.
    #[error("not in version 1 of the Yjs encoding: {0}")]
    Malformed(&'static str),
    /// Shared types or values are nested too deeply.
    #[error("the update nests more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// The update has too many parts, or too much content.
    #[error("the update is larger than a document may be")]
    TooLarge,
    /// The update adds content, which the rules forbid.
    #[error("the document is full; delete content, or drop its history with DOC.REBUILD")]
    Full,
    /// The update depends on edits that the document lacks.
    #[error("the update depends on edits that the document lacks; send those first")]
    Incomplete,
    /// The root holds something other than text.
    #[error("this root of the document is not a Y.Text")]
    NotText,
    /// Clients have used one shared type as two different types.
    #[error("a shared type of the document has been used both as text and as an array")]
    MixedContent,
    /// A format is stored once, but is read once for each piece of text that it covers.
    #[error("the document's formatting expands to more than 64 MiB; use DOC.STATE to read it")]
    TooMuchFormatting,
    /// An offset is beyond the end of the text.
    #[error("offset is out of range")]
    OutOfRange,
    /// The caller's time limit passed.
    #[error("the update takes too long to apply; send it in smaller parts")]
    TooSlow,
    /// yrs returned an error or panicked.
    #[error("the update is inconsistent with the document")]
    Inconsistent,
}

impl Error {
    /// Whether the operation was applied in part, so that the [`crate::LiveDocument`] must be
    /// dropped.
    #[must_use]
    pub fn is_fatal(self) -> bool {
        matches!(self, Error::TooSlow | Error::Inconsistent)
    }
}
