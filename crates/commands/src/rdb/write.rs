//! Serializes a value in the form that most servers can read.

use trefoil_store::collection::Field;

use super::{Fields, Value, footer, form, marked_hash};
use crate::rdb_format::string::{put_count, put_string};
use crate::types::{self, RdbVersion};

/// The server that will read a value. The two encode hash field expiry differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flavor {
    /// Redis 7.4 or newer.
    Redis,
    /// Valkey 9 or newer.
    Valkey,
}

/// The latest deadline of a hash field that Redis accepts, in the year 4199. Valkey and earlier
/// releases have stored later ones, which exports for Redis lower to this.
pub const FIELD_DEADLINE_MAX: u64 = (1 << 46) - 1;

/// Encodes a DUMP payload for Redis 7.2 and Valkey. A hash with expiring fields needs Valkey 9.
#[must_use]
pub fn encode(value: &Value<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let version = put(&mut out, value, Flavor::Valkey, RdbVersion::Redis7_2);
    footer::seal(out, version.max(footer::REDIS_7))
}

/// A payload that Redis 7.0 reads too, unless hash fields expire. It omits consumers' active times.
#[must_use]
pub fn encode_portable(value: &Value<'_>, flavor: Flavor) -> Vec<u8> {
    let mut out = Vec::new();
    let version = put_portable(&mut out, value, flavor);
    footer::seal(out, version)
}

/// Appends a form and a value, and returns the version that they need.
pub(super) fn put_portable(out: &mut Vec<u8>, value: &Value<'_>, flavor: Flavor) -> u16 {
    put(out, value, flavor, RdbVersion::Redis7_0)
}

fn put(out: &mut Vec<u8>, value: &Value<'_>, flavor: Flavor, oldest: RdbVersion) -> u16 {
    let mut version = footer::REDIS_7_0;
    match value {
        Value::String(bytes) => {
            out.push(form::STRING);
            put_string(out, bytes);
        }
        Value::List(values) => put_strings(out, form::LIST, values.len(), values.iter()),
        Value::Set(members) => put_strings(out, form::SET, members.len(), members.iter()),
        Value::Hash(fields) if fields.expire() && flavor == Flavor::Redis => {
            version = footer::REDIS_7_4;
            put_lifetimes(out, fields);
        }
        Value::Hash(fields) if fields.expire() => {
            version = footer::VALKEY_9;
            put_expiring(out, fields);
        }
        Value::Hash(fields) => {
            let words = fields.iter().flat_map(|field| [field.name, field.value]);
            put_strings(out, form::HASH, fields.len(), words);
        }
        Value::Other(other) => {
            if !types::spec_of(other.data_type()).write_rdb(&**other, oldest, out) {
                put(out, &Value::Hash(marked_hash::of_elements(&**other)), flavor, oldest);
            }
        }
        Value::SortedSet(members) => {
            out.push(form::SORTED_SET);
            put_count(out, members.len());
            for ranked in members.iter() {
                put_string(out, ranked.member);
                out.extend_from_slice(&ranked.score.value().to_le_bytes());
            }
        }
    }
    version
}

fn put_strings<'v>(
    out: &mut Vec<u8>,
    form: u8,
    count: usize,
    strings: impl Iterator<Item = &'v [u8]>,
) {
    out.push(form);
    put_count(out, count);
    strings.for_each(|string| put_string(out, string));
}

fn put_expiring(out: &mut Vec<u8>, fields: &Fields) {
    out.push(form::HASH_DEADLINES);
    put_count(out, fields.len());
    for field in fields.iter() {
        put_string(out, field.name);
        put_string(out, field.value);
        let deadline = field.deadline.and_then(|deadline| i64::try_from(deadline).ok());
        out.extend_from_slice(&deadline.unwrap_or(-1).to_le_bytes());
    }
}

fn put_lifetimes(out: &mut Vec<u8>, fields: &Fields) {
    let deadline_of = |field: Field<'_>| field.deadline.map(|at| at.min(FIELD_DEADLINE_MAX));
    let first = fields.iter().filter_map(deadline_of).min().unwrap_or(0);
    out.push(form::HASH_LIFETIMES);
    out.extend_from_slice(&first.to_le_bytes());
    put_count(out, fields.len());
    for field in fields.iter() {
        put_count(out, deadline_of(field).map_or(0, |deadline| deadline - first + 1) as usize);
        put_string(out, field.name);
        put_string(out, field.value);
    }
}
