//! The payload of FUNCTION DUMP: an opcode and the source of each library, then the usual footer.

use std::borrow::Cow;

use super::{REDIS_7, Refused, footer, seal};
use crate::rdb_format::input::Input;
use crate::rdb_format::string::put_string;

pub(super) const LIBRARY_OPCODE: u8 = 245;
/// The total size to which compressed sources may expand.
const UNPACKED_BYTES_MAX: usize = 64 << 20;
const LIBRARIES_MAX: usize = 100_000;

/// Serializes library sources.
pub fn encode_libraries<'s>(sources: impl IntoIterator<Item = &'s [u8]>) -> Vec<u8> {
    let mut body = Vec::new();
    for source in sources {
        body.push(LIBRARY_OPCODE);
        put_string(&mut body, source);
    }
    seal(body, REDIS_7)
}

/// Returns the library sources in a payload.
pub fn decode_libraries(payload: &[u8]) -> Result<Vec<Cow<'_, [u8]>>, Refused> {
    let mut input = Input::new(footer::open(payload).ok_or(Refused::Footer)?);
    input.room = UNPACKED_BYTES_MAX;
    let mut sources = Vec::new();
    while let Some(opcode) = input.byte() {
        if opcode != LIBRARY_OPCODE || sources.len() == LIBRARIES_MAX {
            return Err(Refused::Format);
        }
        sources.push(input.string().ok_or(Refused::Format)?);
    }
    Ok(sources)
}
