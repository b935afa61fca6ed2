//! Values as DUMP writes and RESTORE reads them: Redis's serialization of one value, with its footer.
//!
//! ```text
//! u8 form, the value in that form, u16 version, u64 CRC-64 of all before it
//! ```
//! The older a server, the more forms it has written, because each wrote its values as they lay in its memory.
//! [`decode`] reads the forms of Valkey and of Redis since version 4. [`encode`] writes the plain form of each
//! type, element by element, which they all read.
//!
//! Functions of bytes: no store, no key, no clock. Nothing here panics on any input, and no length that a
//! payload claims is believed before the bytes are there.

mod checksum;
pub mod file;
mod footer;
mod intset;
mod libraries;
mod marked_hash;
mod read;
#[cfg(test)]
pub(crate) mod tests;
mod unsupported;
mod value;
mod write;
mod ziplist;
mod zipmap;

use crate::rdb_format::{form, listpack, skip};
pub use footer::{REDIS_7, seal};
pub use libraries::{decode_libraries, encode_libraries};
pub use value::{Fields, Members, Value};
pub use write::{Flavor, encode, encode_portable};

/// Why a payload is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// It is damaged, or of a version that nobody knew when this was written.
    Footer,
    /// It holds no value that is known here.
    Format,
}

/// The value that a payload holds.
pub fn decode(payload: &[u8]) -> Result<Value<'_>, Refused> {
    let body = footer::open(payload).ok_or(Refused::Footer)?;
    read::value(body).ok_or(Refused::Format)
}
