//! The payloads of DUMP and RESTORE: Redis's serialization of one value, followed by a footer.
//!
//! ```text
//! u8 form (RDB type byte), the value in that form, u16 version, u64 CRC-64 of all preceding bytes
//! ```
//! Each type has several forms, because every server release wrote values in its own in-memory
//! encoding. [`decode`] reads the forms of Valkey and of Redis since version 4. [`encode`] writes
//! the plain, element-by-element form of each type, which all of them can read.
//!
//! These are pure functions of bytes, which use no store, key or clock. They must not panic on any
//! input, and never trust a declared length until the bytes are known to be present.

mod checksum;
pub mod file;
mod footer;
mod intset;
mod key_copy;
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

use trefoil_store::txn::Budget;

use crate::rdb_format::input::Input;
use crate::rdb_format::{form, listpack, skip};
pub use footer::{REDIS_7, seal};
pub use key_copy::KeyCopy;
pub use libraries::{decode_libraries, encode_libraries};
pub use value::{Fields, Members, Value};
pub use write::{FIELD_DEADLINE_MAX, Flavor, encode, encode_portable};

/// Why a payload is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// The checksum is wrong, or the RDB version is unknown.
    Footer,
    /// The value is malformed, or its form is unknown.
    Format,
}

/// Decodes a DUMP payload.
pub fn decode(payload: &[u8]) -> Result<Value<'_>, Refused> {
    let body = footer::open(payload).ok_or(Refused::Footer)?;
    read::value(&mut Input::new(body)).ok_or(Refused::Format)
}

/// Like [`decode`], but does not unpack compressed strings that exceed the budget. It then fails,
/// and so does the budget's check.
pub(crate) fn decode_within<'p>(
    payload: &'p [u8],
    budget: &mut Budget,
) -> Result<Value<'p>, Refused> {
    let mut input = Input::new(footer::open(payload).ok_or(Refused::Footer)?);
    let room = input.room.min(usize::try_from(budget.len_max()).unwrap_or(usize::MAX));
    input.room = room;
    let value = read::value(&mut input);
    if input.excess > 0 {
        budget.add_element(room.saturating_add(input.excess).min(u32::MAX as usize));
    }
    value.ok_or(Refused::Format)
}
