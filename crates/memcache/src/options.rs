//! The flags of the meta protocol, which are also the options of the `MC.*` commands.

use crate::numbers::{signed, unsigned};

/// A larger expiry time is a Unix timestamp: 30 days, in seconds.
const RELATIVE_EXPIRY_MAX: i64 = 30 * 24 * 60 * 60;

const BAD_TOKEN: &str = "bad token in command line format";

/// Converts an expiry time to Unix milliseconds. Zero means never, and a negative time has passed.
#[must_use]
pub fn deadline_ms(expiry: i64, now_ms: u64) -> Option<u64> {
    let millis = expiry.saturating_mul(1000).unsigned_abs();
    match expiry {
        0 => None,
        ..0 => Some(0),
        1..=RELATIVE_EXPIRY_MAX => Some(now_ms + millis),
        _ => Some(millis),
    }
}

/// Parsed flags. Each is one letter, and some are followed by a value, as in `T30`.
#[derive(Clone, Copy, Default, Debug)]
pub struct Options {
    /// One bit for each letter, counted from `A`.
    present: u64,
    /// `C`: the CAS value that the item must have.
    pub cas: Option<u64>,
    /// `F`: the client's flags to store.
    pub flags: u32,
    /// `T`: the new expiry time.
    pub expiry: i64,
    /// `N`: the expiry time of an item that is created on a miss.
    pub create_expiry: i64,
    /// `R`: an item that expires before this time is due for recaching.
    pub recache_expiry: i64,
    /// `D`: the amount to add or subtract.
    pub delta: Option<u64>,
    /// `J`: the value of a counter that is created on a miss.
    pub initial: u64,
    /// `M`: the mode letter.
    pub mode: Option<u8>,
}

impl Options {
    /// Parses flags. `W`, which clients of the meta protocol cannot send, says that the caller
    /// accepts the token to recache a stale item.
    ///
    /// # Errors
    /// memcached's message for an unknown, repeated or malformed flag.
    #[inline]
    pub fn parse<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Result<Options, &'static str> {
        let mut options = Options::default();
        words.into_iter().try_for_each(|word| options.add(word))?;
        Ok(options)
    }

    /// Returns whether the flag with this ASCII letter was given.
    #[inline]
    #[must_use]
    pub fn has(&self, letter: u8) -> bool {
        self.present & (1 << (letter - b'A')) != 0
    }

    fn add(&mut self, word: &[u8]) -> Result<(), &'static str> {
        let (&letter, value) = word.split_first().ok_or("invalid flag")?;
        match letter {
            b'C' => self.cas = Some(unsigned(value).ok_or(BAD_TOKEN)?),
            b'T' => self.expiry = signed(value).ok_or(BAD_TOKEN)?,
            b'N' => self.create_expiry = signed(value).ok_or(BAD_TOKEN)?,
            b'R' => self.recache_expiry = signed(value).ok_or(BAD_TOKEN)?,
            b'D' => self.delta = Some(unsigned(value).ok_or("invalid numeric delta value")?),
            b'J' => self.initial = unsigned(value).ok_or("invalid numeric initial value")?,
            b'F' => {
                let flags = unsigned(value).and_then(|flags| u32::try_from(flags).ok());
                self.flags = flags.ok_or("bad command line format")?;
            }
            b'M' if value.len() == 1 => self.mode = Some(value[0]),
            b'M' => return Err("incorrect length for M token"),
            _ if b"vcbfhklqstuILOPW".contains(&letter) => {}
            _ => return Err("invalid flag"),
        }
        if self.has(letter) {
            return Err("duplicate flag");
        }
        self.present |= 1 << (letter - b'A');
        Ok(())
    }
}
