//! DEBUG DIGEST, compatible with Valkey so that the two servers' data can be compared.
//!
//! A value's digest starts with its type. Ordered elements are XORed in and rehashed. Unordered
//! ones are only XORed, so their order does not matter.

use std::fmt;
use std::ops::ControlFlow;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use trefoil_commands::types::spec_of;
use trefoil_node::worker::Reader;
use trefoil_store::collection::Direction;
use trefoil_store::txn::{Kept, Txn};
use trefoil_store::{Key, Kind};
use trefoil_wire::resp::format_double;

const LEN: usize = 20;
const DATABASES: u8 = 16;

/// A running digest.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(in crate::families) struct Digest([u8; LEN]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl Digest {
    /// Digests all data. Concurrent changes may or may not be included.
    pub(super) fn of_all(reader: &mut Reader<'_>) -> Digest {
        let mut all = Digest::default();
        for db in 0..DATABASES {
            if reader.keyspace().is_empty(db) {
                continue;
            }
            all.mix(&u32::from(db).to_be_bytes());
            for name in names(reader, db) {
                let mut one = Digest::default();
                one.mix(&name);
                if one.mix_value(reader, db, &name) {
                    all.add(&one.0);
                }
            }
        }
        all
    }

    /// The digest of one value; all zeros for a missing key.
    pub(super) fn of_value(reader: &mut Reader<'_>, db: u8, name: &[u8]) -> Digest {
        let mut digest = Digest::default();
        digest.mix_value(reader, db, name);
        digest
    }

    /// XORs in the SHA-1 hash of these bytes.
    fn add(&mut self, bytes: &[u8]) {
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
        self.0.iter_mut().zip(hash.as_ref()).for_each(|(byte, other)| *byte ^= other);
    }

    /// Adds bytes in an order-dependent way.
    fn mix(&mut self, bytes: &[u8]) {
        self.add(bytes);
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &self.0);
        self.0.copy_from_slice(hash.as_ref());
    }

    /// XORs in the digest of an ordered pair.
    fn add_pair(&mut self, first: &[u8], second: &[u8]) {
        let mut pair = Digest::default();
        pair.mix(first);
        pair.mix(second);
        self.add(&pair.0);
    }

    /// Mixes in a key's value. Returns whether the key exists.
    fn mix_value(&mut self, reader: &mut Reader<'_>, db: u8, name: &[u8]) -> bool {
        let key = reader.keyspace().key(name);
        let mut txn = reader.key(db, &key);
        let exists = self.mix_locked(&mut txn, &key);
        txn.commit();
        exists
    }

    /// Like [`Digest::of_value`], for a key that the caller has locked.
    pub(in crate::families) fn of_locked(txn: &mut Txn<'_>, key: &Key<'_>) -> Digest {
        let mut digest = Digest::default();
        digest.mix_locked(txn, key);
        digest
    }

    fn mix_locked(&mut self, txn: &mut Txn<'_>, key: &Key<'_>) -> bool {
        let meta = txn.peek(key);
        if let Some(meta) = meta {
            self.mix(&number(meta.kind).to_be_bytes());
            match txn.peek_collection(key) {
                Some(kept) => self.mix_elements(txn, &kept),
                None => self.mix_string(txn, key),
            }
            if meta.deadline.is_some() {
                self.add(b"!!expire!!");
            }
        }
        meta.is_some()
    }

    fn mix_string(&mut self, txn: &mut Txn<'_>, key: &Key<'_>) {
        if let Ok(Some(view)) = txn.peek_string(key) {
            self.mix(view.bytes());
        }
    }

    fn mix_elements(&mut self, txn: &Txn<'_>, kept: &Kept) {
        if let Some(list) = kept.list(txn) {
            list.walk(Direction::Forward, 0, |value| {
                self.mix(value);
                ControlFlow::Continue(())
            });
        } else if let Some(sorted) = kept.sorted(txn) {
            let mut score = Vec::new();
            sorted.walk(Direction::Forward, 0, |ranked| {
                score.clear();
                format_double(ranked.score.value(), &mut score);
                self.add_pair(ranked.member, &score);
                ControlFlow::Continue(())
            });
        } else if let Some(other) = kept.other() {
            spec_of(other.data_type()).digest(other, &mut |bytes| self.mix(bytes));
        } else if let Some(table) = kept.table(txn) {
            table.for_each(|field| match kept.kind() {
                Kind::Set => self.add(field.name),
                _ => self.add_pair(field.name, field.value),
            });
        }
    }
}

/// Redis's numeric code for a type.
fn number(kind: Kind) -> u32 {
    match kind {
        Kind::String => 0,
        Kind::List => 1,
        Kind::Set => 2,
        Kind::SortedSet => 3,
        Kind::Hash => 4,
        Kind::STREAM => 6,
        // A module type.
        Kind::Other(_) => 5,
    }
}

/// The names of a database's keys, without duplicates.
fn names(reader: &mut Reader<'_>, db: u8) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    let mut txn = reader.unlocked(db);
    txn.each_key(|visited| names.push(visited.key.to_vec()));
    txn.commit();
    names
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    /// The expected digests come from Valkey 9.1.
    #[test]
    fn digests_are_those_of_valkey() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("DEBUG DIGEST", "+0000000000000000000000000000000000000000")]);
        for line in [
            "SET string value",
            "SET short 1 EX 100",
            "RPUSH list a b a",
            "SADD set x y z",
            "HSET hash f 1 g 2",
            "ZADD sorted 1 a 2.5 b -inf c",
        ] {
            node.run(&mut client, line);
        }
        node.run(&mut client, "SELECT 3");
        node.run(&mut client, "SET elsewhere 1");
        node.check(
            &mut client,
            &[("DEBUG DIGEST", "+3785fd1594c651a01f12ff8c4e36cd8d4facda7e"), ("SELECT 0", "+OK")],
        );
        let values =
            node.run(&mut client, "DEBUG DIGEST-VALUE string short list set hash sorted no");
        assert_eq!(
            values,
            [
                "*7",
                "+d59ec93db87f4cd915db3cdf44bb63755bc4a635",
                "+5279988c5d1911f474bcbbf2f0a87012d40f8459",
                "+e92cf40ff90b137729488530c6870deed6c55138",
                "+0fd9977d57e46b1b9b87439f5ac5b338416ccc24",
                "+d9779aa9c616692decaba51e4c41766464124c52",
                "+f2ad7cda97b68291b8199d655f83d19f6e41e93c",
                "+0000000000000000000000000000000000000000",
            ]
            .join(" ")
        );
    }
}
