//! Why a connection or a document is closed.

use std::borrow::Cow;

use trefoil_wire::refusal::{Code, Refusal};

/// A close code and its explanation. y-websocket does not reconnect after a code from 4400 to 4499.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Close {
    /// The WebSocket status code.
    pub code: u16,
    /// The text for the application's developer.
    pub reason: Cow<'static, str>,
}

impl Close {
    pub(crate) const NORMAL: u16 = 1000;
    pub(crate) const GOING_AWAY: u16 = 1001;
    pub(crate) const PROTOCOL: u16 = 1002;
    pub(crate) const TRY_AGAIN: u16 = 1013;
    pub(crate) const INVALID: u16 = 4400;
    pub(crate) const UNAUTHORIZED: u16 = 4401;
    pub(crate) const FORBIDDEN: u16 = 4403;
    pub(crate) const NOT_FOUND: u16 = 4404;
    pub(crate) const WRONG_TYPE: u16 = 4409;
    pub(crate) const DELETED: u16 = 4410;
    pub(crate) const TOO_LARGE: u16 = 4413;

    pub(crate) fn new(code: u16, reason: impl Into<Cow<'static, str>>) -> Close {
        Close { code, reason: reason.into() }
    }

    pub(crate) fn deleted() -> Close {
        Close::new(Close::DELETED, "the document was deleted or replaced")
    }

    /// Classifies the error reply of a DOC command.
    pub(crate) fn of_reply(error: &[u8]) -> Close {
        let text = String::from_utf8_lossy(error);
        let (name, reason) = text.split_once(' ').unwrap_or((&text, ""));
        let needs_level =
            matches!(Refusal::parse(&text), Some(Refusal::LevelRising | Refusal::LevelHeldBack));
        let code = match Code::of(name) {
            // The limit is on elapsed time, so a busy node can refuse an ordinary edit.
            Some(Code::Err) if reason == trefoil_document::Error::TooSlow.to_string() => {
                Close::TRY_AGAIN
            }
            Some(Code::Err) if !needs_level => Close::INVALID,
            Some(Code::NoPerm) => Close::FORBIDDEN,
            Some(Code::WrongType) => Close::WRONG_TYPE,
            Some(Code::Deleted) => return Close::deleted(),
            // The full text may name internal addresses.
            _ => return Close::new(Close::TRY_AGAIN, format!("the store is unavailable ({name})")),
        };
        Close::new(code, reason.to_owned())
    }

    /// Whether connecting again would fail in the same way.
    pub(crate) fn is_final(&self) -> bool {
        (4400..4500).contains(&self.code)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_document::Error;

    use super::{Close, Refusal};

    #[test]
    fn only_a_refusal_for_the_feature_level_is_tried_again() {
        let rising = Refusal::LevelRising.with(&[&"doc.apply", &4, &3]);
        assert!(!Close::of_reply(rising.text().as_bytes()).is_final());
        assert!(Close::of_reply(b"ERR invalid name 'needs feature level'").is_final());
    }

    #[test]
    fn an_edit_that_ran_out_of_time_is_tried_again() {
        let is_final = |error| Close::of_reply(format!("ERR {error}").as_bytes()).is_final();
        assert_eq!([Error::TooSlow, Error::Full].map(is_final), [false, true]);
    }
}
