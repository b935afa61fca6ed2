//! The opcodes of the binary protocol, and the body that each of them takes.

use crate::request::Mode;

/// An opcode without its variants for quiet operation and for returning the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verb {
    Get,
    GetAndTouch,
    Touch,
    Store(Mode),
    Delete,
    Increment,
    Decrement,
    Quit,
    Flush,
    Noop,
    Version,
    Stat,
    SaslList,
    SaslAuth,
}

impl Verb {
    pub(super) fn of(opcode: u8) -> Option<Verb> {
        Some(match opcode {
            0x00 | 0x09 | 0x0c | 0x0d => Verb::Get,
            0x01 | 0x11 => Verb::Store(Mode::Set),
            0x02 | 0x12 => Verb::Store(Mode::Add),
            0x03 | 0x13 => Verb::Store(Mode::Replace),
            0x04 | 0x14 => Verb::Delete,
            0x05 | 0x15 => Verb::Increment,
            0x06 | 0x16 => Verb::Decrement,
            0x07 | 0x17 => Verb::Quit,
            0x08 | 0x18 => Verb::Flush,
            0x0a => Verb::Noop,
            0x0b => Verb::Version,
            0x0e | 0x19 => Verb::Store(Mode::Append),
            0x0f | 0x1a => Verb::Store(Mode::Prepend),
            0x10 => Verb::Stat,
            0x1c => Verb::Touch,
            0x1d | 0x1e | 0x23 | 0x24 => Verb::GetAndTouch,
            0x20 => Verb::SaslList,
            0x21 | 0x22 => Verb::SaslAuth,
            _ => return None,
        })
    }

    /// Returns whether a request may have extras, a key and a value of these lengths.
    pub(super) fn takes(self, extras: usize, key: usize, value: usize) -> bool {
        let lengths = (extras, key, value);
        match self {
            Verb::Get | Verb::Delete => matches!(lengths, (0, 1.., 0)),
            Verb::GetAndTouch | Verb::Touch => matches!(lengths, (4, 1.., 0)),
            Verb::Store(Mode::Append | Mode::Prepend) | Verb::SaslAuth => {
                matches!(lengths, (0, 1.., _))
            }
            Verb::Store(_) => matches!(lengths, (8, 1.., _)),
            Verb::Increment | Verb::Decrement => matches!(lengths, (20, 1.., 0)),
            Verb::Flush => matches!(lengths, (0 | 4, 0, 0)),
            Verb::Stat => matches!(lengths, (0, _, 0)),
            Verb::Quit | Verb::Noop | Verb::Version | Verb::SaslList => lengths == (0, 0, 0),
        }
    }
}

/// A quiet retrieval gets no response for a miss, and any other quiet request none for success.
pub(super) fn is_quiet(opcode: u8) -> bool {
    matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24)
}

pub(super) fn returns_key(opcode: u8) -> bool {
    matches!(opcode, 0x0c | 0x0d | 0x23 | 0x24)
}
