//! Writing a value, in the form that most servers read.

use super::string::{put_count, put_string};
use super::{Fields, Value, footer, form, stream};

/// The payload of a value, for Redis 7 and Valkey; of a hash whose fields expire, for Valkey 9.
#[must_use]
pub fn encode(value: &Value<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut version = footer::REDIS_7;
    match value {
        Value::String(bytes) => {
            out.push(form::STRING);
            put_string(&mut out, bytes);
        }
        Value::List(values) => put_strings(&mut out, form::LIST, values.len(), values.iter()),
        Value::Set(members) => put_strings(&mut out, form::SET, members.len(), members.iter()),
        Value::Hash(fields) if fields.expire() => {
            version = footer::VALKEY_9;
            put_expiring(&mut out, fields);
        }
        Value::Hash(fields) => {
            let words = fields.iter().flat_map(|field| [field.name, field.value]);
            put_strings(&mut out, form::HASH, fields.len(), words);
        }
        Value::Stream(value) => stream::write(&mut out, value),
        Value::SortedSet(members) => {
            out.push(form::SORTED_SET);
            put_count(&mut out, members.len());
            for ranked in members.iter() {
                put_string(&mut out, ranked.member);
                out.extend_from_slice(&ranked.score.value().to_le_bytes());
            }
        }
    }
    footer::seal(out, version)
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
