//! A key's state as `trefoil migrate` copies it, with its payload and its digest
//! (docs/formats/migration-payload.md).
//!
//! Invariant: the digest covers only what a restored payload reproduces in every replication mode.

use trefoil_store::Item;

use super::{Fields, Refused, Value, marked_hash};
use crate::fingerprint::Fingerprint;
use crate::rdb_format::input::Input;
use crate::types::spec_of;

const VERSION: u8 = 1;

/// The bits of a payload's second byte.
const STALE: u8 = 1;
const CLAIMED: u8 = 2;
/// The value is a hash, even if its fields look like a value of another type.
const HASH: u8 = 4;

/// A value with the attributes of its key.
#[derive(PartialEq, Debug)]
pub struct KeyCopy<'p> {
    pub(crate) value: Value<'p>,
    /// In Unix milliseconds.
    pub(crate) deadline: Option<u64>,
    /// The memcached attributes. Their CAS value is not copied.
    pub(crate) item: Item,
}

impl<'p> KeyCopy<'p> {
    /// The key that another server describes with a DUMP payload and a deadline.
    pub fn of_dump(payload: &'p [u8], deadline: Option<u64>) -> Result<KeyCopy<'p>, Refused> {
        Ok(KeyCopy { value: super::decode(payload)?, deadline, item: Item::PLAIN })
    }

    /// Leaves out the parts that have expired. Returns `None` if nothing remains.
    #[must_use]
    pub fn live_at(mut self, now_ms: u64) -> Option<KeyCopy<'p>> {
        let is_live = |deadline: Option<u64>| deadline.is_none_or(|it| it > now_ms);
        if let Value::Hash(fields) = &self.value
            && fields.expire()
        {
            let mut live = Fields::default();
            fields.iter().filter(|field| is_live(field.deadline)).for_each(|it| live.push(it));
            self.value = (!live.is_empty()).then_some(Value::Hash(live))?;
        }
        is_live(self.deadline).then_some(self)
    }

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [self.header(), super::encode(&self.value)].concat()
    }

    /// Returns `None` if the payload is malformed or has another version.
    #[must_use]
    pub fn decode(payload: &'p [u8]) -> Option<KeyCopy<'p>> {
        let mut input = Input::new(payload.strip_prefix(&[VERSION])?);
        let bits = input.byte().filter(|bits| bits & !(STALE | CLAIMED | HASH) == 0)?;
        let mut item = Item::with_flags(u32::from_le_bytes(input.array()?));
        (item.is_stale, item.is_claimed) = (bits & STALE != 0, bits & CLAIMED != 0);
        let deadline = u64::try_from(input.integer(8)?).ok();
        let value = match super::decode(input.take(input.len())?).ok()? {
            Value::Other(other) if bits & HASH != 0 => {
                Value::Hash(marked_hash::of_elements(&*other))
            }
            Value::Hash(_) if bits & HASH == 0 => return None,
            value => value,
        };
        Some(KeyCopy { value, deadline, item })
    }

    fn header(&self) -> Vec<u8> {
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        let bits = bit(self.item.is_stale, STALE)
            | bit(self.item.is_claimed, CLAIMED)
            | bit(matches!(self.value, Value::Hash(_)), HASH);
        [&[VERSION, bits][..], &self.item.flags.to_le_bytes(), &time_bytes(self.deadline)].concat()
    }

    /// When the key or the first of its fields expires.
    #[must_use]
    pub fn earliest_deadline(&self) -> Option<u64> {
        let Value::Hash(fields) = &self.value else { return self.deadline };
        fields.iter().filter_map(|field| field.deadline).chain(self.deadline).min()
    }

    /// The digest, as 32 hexadecimal digits.
    #[must_use]
    pub fn digest(&self) -> String {
        let mut digest = Fingerprint::of([&self.header()[..]]);
        let mut mix = |part: &[u8]| digest.push(part);
        match &self.value {
            Value::String(bytes) => {
                mix(b"string");
                mix(bytes);
            }
            Value::List(values) => {
                mix(b"list");
                values.iter().for_each(mix);
            }
            Value::Set(members) => {
                mix(b"set");
                let mut members: Vec<_> = members.iter().collect();
                members.sort_unstable();
                members.into_iter().for_each(mix);
            }
            Value::Hash(fields) => {
                mix(b"hash");
                let mut fields: Vec<_> = fields.iter().collect();
                fields.sort_unstable_by_key(|field| field.name);
                for field in fields {
                    mix(field.name);
                    mix(field.value);
                    mix(&time_bytes(field.deadline));
                }
            }
            Value::SortedSet(members) => {
                mix(b"zset");
                // Redis writes a large sorted set from its highest rank down.
                let mut members: Vec<_> = members.iter().collect();
                members.sort_unstable_by_key(|ranked| (ranked.score, ranked.member));
                for ranked in members {
                    mix(ranked.member);
                    mix(&ranked.score.value().to_le_bytes());
                }
            }
            Value::Other(other) => {
                mix(other.data_type().name().as_bytes());
                spec_of(other.data_type()).digest_migrated(&**other, &mut mix);
            }
        }
        format!("{:032x}", digest.truncated())
    }
}

fn time_bytes(deadline: Option<u64>) -> [u8; 8] {
    deadline.unwrap_or(u64::MAX).to_le_bytes()
}
