//! The store: a node's in-memory data, and the only way to change it.
//!
//! A [`Keyspace`] consists of sixteen tables of 1,024 stripes. A stripe is an index of entries
//! under one lock. A [`txn::Txn`] locks stripes and provides read views and mutators. Each mutator
//! changes a value and logs the effect in one step. [`apply`] replays records through the same
//! mutators.
//!
//! This crate contains neither the server nor the log: it never waits, reads a clock, starts a
//! thread or accesses a file. A worker's [`txn::Writer`] supplies the time, and its buffer receives
//! the records.

pub mod access;
mod amount;
pub mod apply;
mod arrivals;
mod bit_range;
pub mod catalog;
pub mod collection;
pub mod crdt;
mod decode_error;
pub mod defrag;
mod encodings;
mod entry;
pub mod eviction;
pub mod expiry;
pub mod hyperloglog;
pub mod index;
pub mod internal_keys;
mod item;
pub mod key;
pub mod key_list;
mod keyspace;
mod kind;
pub mod mover;
pub mod observer;
pub mod once;
mod ownership;
pub mod position;
mod prefetch;
pub mod read_reports;
pub mod record;
pub mod reservation;
mod row_counter;
pub mod sample;
mod sequencer;
pub mod simd;
mod size_class;
pub mod slot;
mod stripe;
mod sync;
mod tally;
pub mod txn;
pub mod types;
mod varint;
mod watches;

pub use arrivals::Arrival;
pub use bit_range::BitRange;
pub use encodings::{Compact, Encodings};
pub use entry::{SHARED_LEN_MIN, SharedBytes, Value};
pub use item::{CasIssuer, Item};
pub use key::{Key, KeyHash, KeyHasher};
pub use keyspace::Keyspace;
pub use kind::{Kind, Marks};
pub use sequencer::Sequencer;
pub use size_class::size_class;
pub use tally::{Count, Tally};
pub use txn::walk;
pub use types::stream;
