//! Reads the primitives of the encoding. It is stricter than both Yjs and yrs, so that they agree.

use serde::de::IgnoredAny;

use super::Id;
use crate::lib0::{TOO_LARGE, TRUNCATED, take_bytes, take_number};
use crate::{DEPTH_MAX, Error};

/// yrs computes with clocks as `i32`.
const CLOCK_MAX: u32 = i32::MAX as u32;

/// The tags of values.
pub(super) const BYTES: u8 = 116;
pub(super) const ARRAY: u8 = 117;
pub(super) const OBJECT: u8 = 118;
pub(super) const STRING: u8 = 119;

pub(super) struct Input<'a> {
    pub(super) rest: &'a [u8],
    /// How many more parts the input may have.
    parts: usize,
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8], parts_max: usize) -> Input<'a> {
        Input { rest: bytes, parts: parts_max }
    }

    pub(super) fn count_part(&mut self) -> Result<(), Error> {
        self.parts = self.parts.checked_sub(1).ok_or(Error::TooLarge)?;
        Ok(())
    }

    pub(super) fn byte(&mut self) -> Result<u8, Error> {
        self.rest.split_off_first().copied().ok_or(TRUNCATED)
    }

    /// An integer that JavaScript represents exactly.
    pub(super) fn number(&mut self) -> Result<u64, Error> {
        take_number(&mut self.rest)
    }

    pub(super) fn clock(&mut self) -> Result<u32, Error> {
        clock_after(0, self.number()?)
    }

    pub(super) fn id(&mut self) -> Result<Id, Error> {
        Ok(Id { client: self.number()?, clock: self.clock()? })
    }

    fn take(&mut self, len: u64) -> Result<&'a [u8], Error> {
        self.rest.split_off(..usize::try_from(len).map_err(|_| TRUNCATED)?).ok_or(TRUNCATED)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.take(N as u64)?.try_into().map_err(|_| TRUNCATED)
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Error> {
        take_bytes(&mut self.rest)
    }

    pub(super) fn string(&mut self) -> Result<&'a str, Error> {
        str::from_utf8(self.bytes()?).map_err(|_| Error::Malformed("a string is not UTF-8"))
    }

    pub(super) fn json(&mut self) -> Result<&'a str, Error> {
        let json = self.string()?;
        check_json_depth(json)?;
        let parsed = serde_json::from_str::<IgnoredAny>(json);
        parsed.map(|_| json).map_err(|_| Error::Malformed("an attribute or embed is not JSON"))
    }

    /// The bytes that `read` consumes.
    pub(super) fn span(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<&'a [u8], Error> {
        let start = self.rest;
        read(self)?;
        Ok(&start[..start.len() - self.rest.len()])
    }

    /// Skips a value within `depth` arrays and objects.
    pub(super) fn value(&mut self, depth: u8) -> Result<(), Error> {
        match self.byte()? {
            // true, false, null and undefined.
            120 | 121 | 126 | 127 => {}
            // A bigint, a double and a float.
            122 | 123 => _ = self.take(8)?,
            124 => _ = self.take(4)?,
            // The first byte of an integer has the sign and six bits.
            125 if self.byte()? < 0x80 => {}
            125 => _ = Some(self.number()?).filter(|rest| *rest < 1 << 47).ok_or(TOO_LARGE)?,
            STRING => _ = self.string()?,
            BYTES => _ = self.bytes()?,
            ARRAY | OBJECT if depth == DEPTH_MAX => return Err(Error::TooDeep),
            tag @ (ARRAY | OBJECT) => {
                for _ in 0..self.number()? {
                    if tag == OBJECT {
                        self.string()?;
                    }
                    self.value(depth + 1)?;
                }
            }
            _ => return Err(Error::Malformed("a value has an unknown type")),
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<(), Error> {
        if self.rest.is_empty() { Ok(()) } else { Err(Error::Malformed("bytes follow its end")) }
    }
}

pub(super) fn clock_after(clock: u32, len: u64) -> Result<u32, Error> {
    u32::try_from(u64::from(clock) + len).ok().filter(|end| *end <= CLOCK_MAX).ok_or(TOO_LARGE)
}

fn check_json_depth(json: &str) -> Result<(), Error> {
    let (mut bytes, mut depth, mut is_in_string) = (json.bytes(), 0u8, false);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b'[' | b'{' if depth == DEPTH_MAX => return Err(Error::TooDeep),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(())
}
