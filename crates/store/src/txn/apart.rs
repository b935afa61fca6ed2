//! Long work beside everybody: keys in a keyspace of their own.
//!
//! Keys are held for a moment only. What takes longer is done on keys that a transaction has [set apart]: the same
//! values, large ones shared copy-on-write, where nobody else knows them. Transactions work there as anywhere, on
//! any thread. What came of it, values and record, is [adopted] by a transaction on the same keys, in a moment
//! again, unless one of them has changed meanwhile: then the work was for nothing.
//!
//! In the merging modes, adoption also records the effects in the CRDT metadata; see `merged::staged`.
//!
//! [set apart]: Txn::set_apart
//! [adopted]: Txn::adopt

use trefoil_clock::{Dot, Hlc, Lsn};

use crate::entry::{self, Entry};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Cause, Stamp};

use super::merged::Staged;
use super::mutate::mutation;
use super::{StripeId, Txn, Writer};

/// See the module.
pub struct Apart {
    keyspace: Keyspace,
    keys: Vec<SetApart>,
    /// Of the names of databases when they were set apart.
    names_version: u64,
    /// See [`Staged::author`].
    author: Option<Dot>,
}

struct SetApart {
    table: Table,
    key: Box<[u8]>,
    /// None: there was nothing.
    version: Option<u64>,
}

impl Apart {
    /// A writer for transactions on them, set as `writer` is.
    pub fn writer(&self, writer: &mut Writer) -> Writer {
        // Only the real keyspace knows whether another replica may have renewed an expired key.
        let hides_expired = writer.hides_expired || self.keyspace.is_merged();
        let staged = self.author.map(|author| Box::new(Staged::new(author)));
        Writer { worker: 0, hides_expired, staged, ..writer.stand_in() }
    }

    /// A transaction on all of them.
    pub fn txn<'a>(&'a self, writer: &'a mut Writer, db: u8) -> Txn<'a> {
        let stripe_of = |known: &SetApart| {
            StripeId::new(known.table, self.keyspace.key(&known.key).stripe() as u16)
        };
        let mut stripes = self.keys.iter().map(stripe_of).collect();
        Txn::several(&self.keyspace, writer, db, &mut stripes)
    }

    /// A transaction on one of the keys.
    pub fn txn_on_key<'a>(&'a self, writer: &'a mut Writer, db: u8, key: &[u8]) -> Txn<'a> {
        Txn::single(&self.keyspace, writer, db, &self.keyspace.key(key))
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// What a key holds now. It stays as long as nobody works on it.
    fn entry(&self, known: &SetApart) -> Option<Entry> {
        let key = self.keyspace.key(&known.key);
        let held = self.keyspace.hold(known.table, key.stripe() as u16);
        let is_it = |pointer| Entry::from_pointer(pointer).key() == key.bytes();
        let found = held.state().index.find(key.place(), key.tag(), is_it)?;
        Some(Entry::from_pointer(found.entry))
    }
}

impl Txn<'_> {
    /// Sets keys apart as they are now; they stay where they are. The transaction holds their stripes.
    pub fn set_apart<'k>(&mut self, keys: impl IntoIterator<Item = (Table, &'k [u8])>) -> Apart {
        let (names_version, author) = (self.keyspace.names_version(), self.reserve_author());
        let keyspace = self.keyspace.alike();
        let mut apart = Apart { keyspace, keys: Vec::new(), names_version, author };
        let mut writer = Writer::new(0, 1);
        let nothing = Stamp { lsn: Lsn::ZERO, hlc: Hlc(0) };
        let mut copy = Txn::replaying(&apart.keyspace, &mut writer, nothing);
        for (table, bytes) in keys {
            self.select_table(table);
            copy.select_table(table);
            let key = self.key(bytes);
            if copy.look_up(&key).is_some() {
                // It is named twice.
                continue;
            }
            let stripe = key.stripe() as u16;
            copy.held(stripe).state_mut().last_delete = self.held(stripe).state().last_delete;
            let found = self.look_up(&key).map(|(_, entry)| entry);
            if let Some(entry) = found {
                copy.add(&key, &entry.content());
            }
            let version = found.map(Entry::version);
            apart.keys.push(SetApart { table, key: bytes.into(), version });
        }
        drop(copy);
        apart
    }

    /// Makes keys hold what they have come to hold apart, and logs the record that `writer` has of it: the only one.
    /// False: one of them is not what it was when it was set apart, or its effects could not be staged, and nothing
    /// was done.
    pub fn adopt(&mut self, apart: &Apart, writer: &mut Writer) -> bool {
        if writer.log.is_empty() {
            return true;
        }
        self.assert_may_change();
        if apart.names_version != self.keyspace.names_version() {
            // The stripes of other tables are held.
            return false;
        }
        let is_as_it_was = |known: &SetApart| {
            self.select_table(known.table);
            let key = self.key(&known.key);
            self.look_up(&key).map(|(_, entry)| entry.version()) == known.version
        };
        if !apart.keys.iter().all(is_as_it_was) {
            return false;
        }
        let adopted = mutation(|| {
            if self.keyspace.is_merged() {
                let stamp = self.log_staged(writer.staged.as_ref()?, writer.log.len())?;
                // The observer has seen the effects.
                self.install(apart, stamp, |_| {});
            } else {
                let stamp = self.log_adopted(writer);
                self.take_over(apart, stamp);
            }
            self.tally.expired.add(apart.keyspace.tally(0).expired.get());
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

    /// Makes each key that has changed apart hold what it holds there.
    pub(crate) fn take_over(&mut self, apart: &Apart, stamp: Stamp) {
        let keyspace = self.keyspace;
        self.install(apart, stamp, |key| keyspace.observer().on_key_changed(key, Cause::Command));
    }

    fn install(&mut self, apart: &Apart, stamp: Stamp, on_changed: impl Fn(&[u8])) {
        for known in &apart.keys {
            let new = apart.entry(known);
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
    use crate::record::LogBatch;
    use crate::txn::tests::{contents, keyspace, put, records, replay_live, writer};
    use crate::txn::{Deadline, StripeId};

    use super::*;

    const MEMBERS: u32 = 20_000;

    /// What a long command does: it makes a set, renames another one, and drops a key.
    fn work(txn: &mut Txn<'_>) {
        let [new, from, to, gone] = [b"new", b"frm", b"to_", b"gon"].map(|key| txn.key(key));
        let mut set = txn.edit_set(&new).expect("nothing is there");
        for member in 0..MEMBERS {
            set.add(&member.to_le_bytes());
        }
        drop(set);
        let carried = txn.pick_up(&from).expect("a record takes it").expect("it is there");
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

    fn set_apart(keyspace: &Keyspace, writer: &mut Writer) -> Apart {
        let mut txn = Txn::several(keyspace, writer, 0, &mut stripes(keyspace));
        txn.set_apart(KEYS.iter().map(|key| (0, *key)))
    }

    #[test]
    fn work_apart_comes_to_the_same_as_work_in_place_here_and_on_a_follower() {
        let (expected, mut writer) = filled();
        work(&mut Txn::several(&expected, &mut writer, 0, &mut stripes(&expected)));

        let (keyspace, mut writer) = filled();
        let apart = set_apart(&keyspace, &mut writer);
        let mut theirs = apart.writer(&mut writer);
        let mut txn = apart.txn(&mut theirs, 0);
        work(&mut txn);
        txn.commit();
        assert_eq!(keyspace.len(0), 3, "nobody has seen anything of it");
        let mut txn = Txn::several(&keyspace, &mut writer, 0, &mut stripes(&keyspace));
        assert!(txn.adopt(&apart, &mut theirs));
        let after = txn.key(b"new");
        txn.edit_set(&after).expect("a set").add(b"and more");
        txn.commit();

        let (follower, mut following) = (crate::txn::tests::keyspace(), self::writer());
        let records = records(&writer.log.take(LogBatch::default()));
        assert_eq!(records.len(), 4, "what came of it is one record, with what was added");
        replay_live(&follower, &mut following, &records);
        assert_eq!(contents(&follower, 0), contents(&keyspace, 0));
        assert_eq!(follower.memory(), keyspace.memory());
        let mut txn = Txn::several(&expected, &mut following, 0, &mut stripes(&expected));
        txn.edit_set(&after).expect("a set").add(b"and more");
        drop(txn);
        assert_eq!(contents(&expected, 0), contents(&keyspace, 0));
    }

    #[test]
    fn work_on_a_key_that_has_changed_since_is_for_nothing() {
        let changes: [fn(&mut Txn<'_>); 3] = [
            |txn| assert!(txn.delete(&txn.key(b"gon"))),
            |txn| assert!(!txn.put(&txn.key(b"new"), b"v"[..].into(), Deadline::None)),
            |txn| txn.swap(0, 1),
        ];
        for change in changes {
            let (keyspace, mut writer) = filled();
            let apart = set_apart(&keyspace, &mut writer);
            let mut theirs = apart.writer(&mut writer);
            work(&mut apart.txn(&mut theirs, 0));
            change(&mut Txn::exclusive(&keyspace, &mut writer, 0));
            let before = contents(&keyspace, 0);
            let mut txn = Txn::several(&keyspace, &mut writer, 0, &mut stripes(&keyspace));
            assert!(!txn.adopt(&apart, &mut theirs));
            assert_eq!(txn.commit().written, None);
            assert_eq!(contents(&keyspace, 0), before);
        }
    }
}
