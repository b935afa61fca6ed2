//! Detached keys: long-running work on a private copy, without blocking other clients.
//!
//! Stripe locks may be held only briefly. For longer work, a transaction [detaches] its keys: it
//! copies them into a private keyspace, sharing large values copy-on-write. Ordinary transactions
//! can run on that keyspace, on any thread. Another short transaction on the original keys then
//! [adopts] the resulting values and log record. If one of the keys has changed in the meantime,
//! the work is discarded.
//!
//! In the merging modes, adoption also records the effects in the CRDT metadata; see
//! `merged::staged`.
//!
//! [detaches]: Txn::detach_keys
//! [adopts]: Txn::adopt

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Lsn};

use crate::entry::{self, Entry};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Cause, LogBatch, Stamp};

use super::merged::Staged;
use super::mutate::mutation;
use super::{StripeId, Txn, Writer};

/// Private copies of some keys, with the versions that the originals had when they were detached.
pub struct DetachedKeys {
    keyspace: Keyspace,
    keys: Vec<DetachedKey>,
    /// The version of the mapping from databases to tables when the keys were detached.
    names_version: u64,
    /// See [`Staged::author`].
    author: Option<Dot>,
}

struct DetachedKey {
    table: Table,
    key: Box<[u8]>,
    /// The key's version when it was detached, or `None` if it did not exist.
    version: Option<u64>,
}

impl DetachedKeys {
    /// Creates a writer for transactions on the detached keys, with the settings of `writer`.
    pub fn writer(&self, writer: &mut Writer) -> Writer {
        // Only the real keyspace knows whether another replica may have renewed an expired key.
        let hides_expired = writer.hides_expired || self.keyspace.is_merged();
        let staged = self.author.map(|author| Box::new(Staged::new(author)));
        Writer { worker: 0, hides_expired, staged, ..writer.stand_in() }
    }

    /// Opens a transaction on all detached keys.
    pub fn txn<'a>(&'a self, writer: &'a mut Writer, db: u8) -> Txn<'a> {
        let stripe_of = |known: &DetachedKey| {
            StripeId::new(known.table, self.keyspace.key(&known.key).stripe() as u16)
        };
        let mut stripes = self.keys.iter().map(stripe_of).collect();
        Txn::several(&self.keyspace, writer, db, &mut stripes)
    }

    /// Opens a transaction on one of the detached keys.
    pub fn txn_on_key<'a>(&'a self, writer: &'a mut Writer, db: u8, key: &[u8]) -> Txn<'a> {
        Txn::single(&self.keyspace, writer, db, &self.keyspace.key(key))
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The current entry of a detached key. It stays valid until a transaction changes the key.
    fn entry(&self, known: &DetachedKey) -> Option<Entry> {
        let key = self.keyspace.key(&known.key);
        let held = self.keyspace.hold(known.table, key.stripe() as u16);
        let is_it = |pointer| Entry::from_pointer(pointer).key() == key.bytes();
        let found = held.state().index.find(key.place(), key.tag(), is_it)?;
        Some(Entry::from_pointer(found.entry))
    }
}

impl Txn<'_> {
    /// Copies keys into a private keyspace, and leaves the originals in place. The transaction must
    /// hold their stripes.
    pub fn detach_keys<'k>(
        &mut self,
        keys: impl IntoIterator<Item = (Table, &'k [u8])>,
    ) -> DetachedKeys {
        let (names_version, author) = (self.keyspace.names_version(), self.reserve_author());
        let keyspace = self.keyspace.empty_like();
        let mut detached = DetachedKeys { keyspace, keys: Vec::new(), names_version, author };
        let mut writer = Writer::new(0, 1);
        let nothing = Stamp { lsn: Lsn::ZERO, hlc: Hlc(0) };
        let mut copy = Txn::replaying(&detached.keyspace, &mut writer, nothing);
        for (table, bytes) in keys {
            self.select_table(table);
            copy.select_table(table);
            let key = self.key(bytes);
            if copy.look_up(&key).is_some() {
                // The key is listed twice.
                continue;
            }
            let stripe = key.stripe() as u16;
            copy.held(stripe).state_mut().last_delete = self.held(stripe).state().last_delete;
            let found = self.look_up(&key).map(|(_, entry)| entry);
            if let Some(entry) = found {
                copy.add(&key, &entry.content());
            }
            let version = found.map(Entry::version);
            detached.keys.push(DetachedKey { table, key: bytes.into(), version });
        }
        drop(copy);
        detached
    }

    /// Stores the values of the detached keys, and logs the record in `writer`, which may hold at
    /// most one. Returns false, and changes nothing, if a key has changed since it was detached or
    /// the effects could not be staged.
    pub fn adopt(&mut self, detached: &DetachedKeys, writer: &mut Writer) -> bool {
        if writer.log.is_empty() {
            return true;
        }
        self.assert_may_change();
        if detached.names_version != self.keyspace.names_version() {
            // After a SWAPDB, the locked stripes may belong to other tables.
            return false;
        }
        let is_unchanged = |known: &DetachedKey| {
            self.select_table(known.table);
            let key = self.key(&known.key);
            self.look_up(&key).map(|(_, entry)| entry.version()) == known.version
        };
        if !detached.keys.iter().all(is_unchanged) && !is_planted(Defect::StaleResultAdopted) {
            return false;
        }
        let adopted = mutation(|| {
            if self.keyspace.is_merged() {
                let len = writer.log.len();
                if self.writer.log.is_empty() {
                    // Encoding into new memory would hold the locks through its page faults.
                    self.writer.log.take(writer.log.take(LogBatch::default()));
                }
                let stamp = self.log_staged(writer.staged.as_ref()?, len)?;
                // The observer has seen the effects.
                self.install(detached, stamp, |_| {});
            } else {
                let stamp = self.log_adopted(writer);
                self.take_over(detached, stamp);
            }
            self.tally.expired.add(detached.keyspace.tally(0).expired.get());
            Some(())
        });
        adopted.is_some()
    }

    /// Makes the record of `writer` this transaction's, without copying it.
    fn log_adopted(&mut self, writer: &mut Writer) -> Stamp {
        let stamp = self.keyspace.sequencer().next(self.writer.now_ms);
        self.writer.log.adopt(stamp, std::mem::take(&mut writer.log));
        self.tally.records.add(1);
        self.stamp = Some(stamp);
        if self.keyspace.is_awaited() {
            self.writer.arrivals.append(&mut writer.arrivals);
        }
        stamp
    }

    /// Stores the value of each detached key that was changed.
    pub(crate) fn take_over(&mut self, detached: &DetachedKeys, stamp: Stamp) {
        let (keyspace, author) = (self.keyspace, self.writer.author);
        self.install(detached, stamp, |key| {
            keyspace.observer().on_key_changed(key, Cause::Command, author);
        });
    }

    fn install(&mut self, detached: &DetachedKeys, stamp: Stamp, on_changed: impl Fn(&[u8])) {
        for known in &detached.keys {
            let new = detached.entry(known);
            if new.map(Entry::version) == known.version {
                continue;
            }
            self.select_table(known.table);
            let key = self.key(&known.key);
            on_changed(&known.key);
            match (self.look_up(&key), new) {
                (found, Some(new)) => {
                    let content = entry::Content { version: stamp.lsn.0, ..new.content() };
                    match found {
                        Some((found, entry)) => self.overwrite(&key, found, entry, &content),
                        None => self.add(&key, &content),
                    }
                }
                (Some((found, _)), None) => {
                    self.report_removal(&key, found);
                    self.remove(&key, found);
                    self.held(key.stripe() as u16).state_mut().last_delete = stamp.lsn.0;
                }
                (None, None) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::txn::tests::{contents, keyspace, put, records, replay_live, writer};
    use crate::txn::{Deadline, StripeId};

    use super::*;

    const MEMBERS: u32 = 20_000;

    /// Simulates a long command: builds a set, renames one key and deletes another.
    fn work(txn: &mut Txn<'_>) {
        let [new, from, to, gone] = [b"new", b"frm", b"to_", b"gon"].map(|key| txn.key(key));
        let mut set = txn.edit_set(&new).expect("the key is new");
        for member in 0..MEMBERS {
            set.add(&member.to_le_bytes());
        }
        drop(set);
        let carried = txn.pick_up(&from).expect("a record takes it").expect("the key exists");
        txn.delete(&from);
        txn.put_down(&to, &carried);
        txn.delete(&gone);
    }

    const KEYS: [&[u8]; 5] = [b"new", b"frm", b"to_", b"gon", b"frm"];

    fn filled() -> (Keyspace, Writer) {
        let (keyspace, mut writer) = (keyspace(), writer());
        for key in [b"frm", b"gon", b"etc"] {
            put(&keyspace, &mut writer, key, b"value", Deadline::At(2_000_000));
        }
        (keyspace, writer)
    }

    fn stripes(keyspace: &Keyspace) -> Vec<StripeId> {
        KEYS.iter().map(|key| StripeId::of(keyspace, 0, &keyspace.key(key))).collect()
    }

    fn detach_keys(keyspace: &Keyspace, writer: &mut Writer) -> DetachedKeys {
        let mut txn = Txn::several(keyspace, writer, 0, &mut stripes(keyspace));
        txn.detach_keys(KEYS.iter().map(|key| (0, *key)))
    }

    #[test]
    fn detached_work_equals_work_in_place_on_leader_and_follower() {
        let (expected, mut writer) = filled();
        work(&mut Txn::several(&expected, &mut writer, 0, &mut stripes(&expected)));

        let (keyspace, mut writer) = filled();
        let detached = detach_keys(&keyspace, &mut writer);
        let mut theirs = detached.writer(&mut writer);
        let mut txn = detached.txn(&mut theirs, 0);
        work(&mut txn);
        txn.commit();
        assert_eq!(keyspace.len(0), 3, "the detached work is not visible");
        let mut txn = Txn::several(&keyspace, &mut writer, 0, &mut stripes(&keyspace));
        assert!(txn.adopt(&detached, &mut theirs));
        let after = txn.key(b"new");
        txn.edit_set(&after).expect("a set").add(b"and more");
        txn.commit();

        let (follower, mut following) = (crate::txn::tests::keyspace(), self::writer());
        let records = records(&writer.log.take(LogBatch::default()));
        assert_eq!(records.len(), 4, "the detached work and later writes are one record");
        replay_live(&follower, &mut following, &records);
        assert_eq!(contents(&follower, 0), contents(&keyspace, 0));
        assert!(follower.memory() <= keyspace.memory(), "it builds the set with full leaves");
        let mut txn = Txn::several(&expected, &mut following, 0, &mut stripes(&expected));
        txn.edit_set(&after).expect("a set").add(b"and more");
        drop(txn);
        assert_eq!(contents(&expected, 0), contents(&keyspace, 0));
        assert_eq!(expected.memory(), keyspace.memory());
    }

    #[test]
    fn detached_work_is_discarded_if_a_key_has_changed() {
        let changes: [fn(&mut Txn<'_>); 3] = [
            |txn| assert!(txn.delete(&txn.key(b"gon"))),
            |txn| assert!(!txn.put(&txn.key(b"new"), b"v"[..].into(), Deadline::None)),
            |txn| txn.swap(0, 1),
        ];
        for change in changes {
            let (keyspace, mut writer) = filled();
            let detached = detach_keys(&keyspace, &mut writer);
            let mut theirs = detached.writer(&mut writer);
            work(&mut detached.txn(&mut theirs, 0));
            change(&mut Txn::exclusive(&keyspace, &mut writer, 0));
            let before = contents(&keyspace, 0);
            let mut txn = Txn::several(&keyspace, &mut writer, 0, &mut stripes(&keyspace));
            assert!(!txn.adopt(&detached, &mut theirs));
            assert_eq!(txn.commit().written, None);
            assert_eq!(contents(&keyspace, 0), before);
        }
    }
}
