//! Collaborative documents in the format of [Yjs](https://docs.yjs.dev), version 1 of its encoding.
//!
//! A [`LiveDocument`] applies updates from untrusted clients and edits text. yrs orders the
//! concurrent edits, but it never sees a client's bytes. Each update is parsed here, checked
//! against the limits, cut to the part that is new and has its dependencies, and encoded again for
//! yrs in causal order, with all values wrapped so that they come back out unchanged.
//!
//! This crate knows nothing about keys, the log or replication.

#![forbid(unsafe_code)]

mod admission;
mod copies;
mod diff;
mod error;
mod footprint;
pub mod lib0;
mod live;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod update;

pub use copies::{Watermarks, includes_copy};
pub use error::Error;
pub use live::{Applied, LiveDocument, Rules};
pub use text::Splice;
pub use tree::Tree;

/// The deepest nesting of shared types, and of the values in them.
pub const DEPTH_MAX: u8 = 128;

/// The most values and deleted ranges in a client's update, where an item counts as four. That is
/// enough to send a full document as one update.
pub const PARTS_MAX: usize = 8_000_000;

/// A document whose decoded content takes this much memory is full, whatever its stored size.
/// Tombstones are left out, because no deletion frees them.
pub const CONTENT_BYTES_MAX: usize = 256 << 20;

/// Whether the bytes are a well-formed update.
#[must_use]
pub fn is_update(bytes: &[u8]) -> bool {
    update::read(bytes, usize::MAX).is_ok()
}
