//! A node's collections: one key of each type, in a real keyspace, changed by real commands on leaders and
//! by their effects everywhere else.

use std::fmt;
use std::sync::Arc;

use trefoil_clock::{Hlc, Lsn};
use trefoil_store::apply::{Record, apply, apply_live, load_piece};
use trefoil_store::expiry::{ExpiryCursor, expire_step};
use trefoil_store::key::STRIPES;
use trefoil_store::record::Stamp;
use trefoil_store::txn::{StripeId, Txn, Writer};
use trefoil_store::walk::piece;
use trefoil_store::{KeyHasher, Keyspace, Kind, Sequencer};

use crate::data::{Lengths, Line, Shown, draw};
use crate::dice::Dice;

/// How many there are.
pub(crate) const COLLECTIONS: usize = KEYS.len();
const KEYS: [(Kind, &str); 5] = [
    (Kind::List, "list"),
    (Kind::Hash, "hash"),
    (Kind::Set, "set"),
    (Kind::SortedSet, "sorted"),
    (Kind::Stream, "stream"),
];

/// See the module.
pub(crate) struct Collections(Keyspace);

impl Default for Collections {
    fn default() -> Collections {
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc(0));
        Collections(Keyspace::new(KeyHasher::new(7), sequencer, 1))
    }
}

impl Collections {
    /// Runs the commands that numbers draw, one on each collection from `first` on, as one record with this
    /// LSN. Its effects.
    pub(crate) fn run(&self, first: usize, numbers: &[u32], lsn: Lsn, now_ms: u64) -> Arc<[u8]> {
        self.0.sequencer().reset(Lsn(lsn.0 - 1), Hlc(0));
        let mut writer = Writer::new(0, numbers[0]);
        writer.now_ms = now_ms;
        if let [number] = numbers
            && number % 16 == 0
        {
            self.expire(KEYS[first].1, &mut writer);
        } else {
            let keys = &KEYS[first..first + numbers.len()];
            let key = |name: &'static str| self.0.key(name.as_bytes());
            let stripes = keys.iter().map(|(_, name)| StripeId::of(&self.0, 0, &key(name)));
            let mut txn = Txn::several(&self.0, &mut writer, 0, &mut stripes.collect());
            for ((kind, name), number) in keys.iter().zip(numbers) {
                let mut dice = Dice::new((*number).into());
                Line::new(draw(*kind, name, now_ms, Lengths::Short, &mut dice)).run(&mut txn, 0);
            }
            txn.commit();
        }
        let batch = writer.log.batch();
        assert!(batch.records() < 2, "a transaction is one record");
        batch.effects_from(0).next().unwrap_or_default().into()
    }

    /// Deletes a key, or fields of it, if their time has come.
    fn expire(&self, name: &str, writer: &mut Writer) {
        let stripe = self.0.key(name.as_bytes()).stripe();
        let mut cursor = ExpiryCursor::default();
        for _ in 0..=STRIPES {
            if expire_step(&self.0, writer, &mut cursor, stripe, STRIPES).looked_at > 0 {
                return;
            }
        }
    }

    /// Applies a record beside readers.
    pub(crate) fn apply(&self, lsn: Lsn, effects: &[u8]) {
        let record = Record { stamp: Stamp { lsn, hlc: Hlc(0) }, effects };
        let progress = apply_live(&self.0, &mut Writer::new(0, 1), &[record]);
        assert_eq!(progress.stop, None, "a command's record needs nobody to be alone");
    }

    /// Applies a record while nothing is served.
    pub(crate) fn replay(&self, lsn: Lsn, effects: &[u8]) {
        let stamp = Stamp { lsn, hlc: Hlc(0) };
        apply(&self.0, &mut Writer::new(0, 1), stamp, effects).expect("the store wrote it");
    }

    /// A number that tells everything that a collection is; 0: there is none.
    pub(crate) fn print(&self, at: usize) -> u32 {
        Shown::of(&self.0, 0, KEYS[at].1.as_bytes()).map_or(0, |shown| shown.print())
    }

    /// A collection's piece of a snapshot.
    pub(crate) fn piece(&self, at: usize, out: &mut Vec<u8>) {
        let stripe = self.0.key(KEYS[at].1.as_bytes()).stripe() as u16;
        let mut place = self.0.has_table(0).then_some(0);
        while let Some(from) = place {
            let taken = piece(&self.0, 0, stripe, from, Lsn::ZERO, out);
            for mut large in taken.large {
                while large.encode_part(out) {}
            }
            place = taken.next_place;
        }
    }

    /// Loads what [`Collections::piece`] took. None: it is damaged.
    pub(crate) fn load(&self, pieces: &[u8]) -> Option<()> {
        load_piece(&self.0, &mut Writer::new(0, 1), pieces).ok().map(|_| ())
    }
}

impl fmt::Debug for Collections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = KEYS.map(|(_, name)| (name, Shown::of(&self.0, 0, name.as_bytes())));
        f.debug_map().entries(shown).finish()
    }
}
