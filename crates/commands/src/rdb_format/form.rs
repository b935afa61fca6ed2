//! RDB type bytes, called forms here. A payload's first byte gives the value's type and encoding.

pub(crate) const STRING: u8 = 0;
/// A count, then the values.
pub(crate) const LIST: u8 = 1;
/// A count, then the members.
pub(crate) const SET: u8 = 2;
/// A count, then the members, each with its score as text. Before Redis 4.
pub(crate) const SORTED_SET_TEXT: u8 = 3;
/// A count, then the fields, each with its value.
pub(crate) const HASH: u8 = 4;
/// A count, then the members, each with its score as a double.
pub(crate) const SORTED_SET: u8 = 5;
/// A value of a module.
pub(crate) const MODULE: u8 = 7;
/// Before Redis 2.6.
pub(crate) const HASH_ZIPMAP: u8 = 9;
/// Before Redis 3.2.
pub(crate) const LIST_ZIPLIST: u8 = 10;
pub(crate) const SET_INTSET: u8 = 11;
/// Before Redis 7.
pub(crate) const SORTED_SET_ZIPLIST: u8 = 12;
/// Before Redis 7.
pub(crate) const HASH_ZIPLIST: u8 = 13;
/// A count, then ziplists. Before Redis 7.
pub(crate) const LIST_ZIPLISTS: u8 = 14;
/// Redis 5 and 6.
pub(crate) const STREAM: u8 = 15;
pub(crate) const HASH_LISTPACK: u8 = 16;
pub(crate) const SORTED_SET_LISTPACK: u8 = 17;
/// A count, then for each 1 and a value, or 2 and a listpack.
pub(crate) const LIST_LISTPACKS: u8 = 18;
/// A stream with the counters of Redis 7.0.
pub(crate) const STREAM_COUNTED: u8 = 19;
/// Since Redis 7.2.
pub(crate) const SET_LISTPACK: u8 = 20;
/// A stream whose consumers have an active time. Since Redis 7.2.
pub(crate) const STREAM_ACTIVE: u8 = 21;
/// A count, then the fields, each with its value and its deadline or -1. Valkey 9.
pub(crate) const HASH_DEADLINES: u8 = 22;
/// The earliest deadline and a count, then for each field: its deadline's offset from the earliest
/// plus 1 (or 0 for no deadline), its name and its value. Redis 7.4.
pub(crate) const HASH_LIFETIMES: u8 = 24;
/// The earliest deadline, then a listpack of fields, values, and deadlines or 0. Redis 7.4.
pub(crate) const HASH_LISTPACK_DEADLINES: u8 = 25;
/// A stream followed by the state of its idempotent producers. Redis 8.6.
pub(crate) const STREAM_PRODUCERS: u8 = 26;
/// A stream whose groups also list the entries that XNACK released. Redis 8.8.
pub(crate) const STREAM_RELEASED: u8 = 27;
/// A sparse array. Redis 8.8.
pub(crate) const ARRAY: u8 = 28;
