//! The reference model of a node's data: the result of each transaction, in LSN order.

use std::collections::BTreeMap;

use trefoil_clock::Shards;
use trefoil_store::Keyspace;
use trefoil_store::txn::Writer;
use trefoil_store::walk::each_key;

use crate::data::Shown;

/// The number of databases that the simulation uses.
pub(crate) const DBS: usize = 2;

/// The contents of all databases.
pub(crate) type State = [BTreeMap<Vec<u8>, Shown>; DBS];

/// A change of one key, or of whole databases.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The new value of a key in a database, or `None` if the key does not exist.
    Became(usize, Vec<u8>, Option<Shown>),
    Flush(usize),
    Swap,
}

/// The changes of one record, which survive or are lost together.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub(crate) lsn: u64,
    pub(crate) changes: Vec<Change>,
    /// When its worker handed it to the log, in simulated milliseconds.
    pub(crate) published_ms: Option<u64>,
}

/// The expected contents of the node at every LSN since its last restart.
#[derive(Default)]
pub(crate) struct Model {
    /// The state at the last restart.
    base: State,
    /// The transactions since that restart, in LSN order.
    pub(crate) since: Vec<Transaction>,
    /// The state after all of them.
    now: State,
}

impl Model {
    /// Records a committed transaction.
    pub(crate) fn add(&mut self, transaction: Transaction) {
        transaction.changes.iter().for_each(|change| apply(&mut self.now, change));
        self.since.push(transaction);
    }

    /// Returns the first of these changes that would alter the current state. A transaction that
    /// wrote no record must have none.
    pub(crate) fn misses<'c>(&self, changes: &'c [Change]) -> Option<&'c Change> {
        changes.iter().find(|change| match change {
            Change::Became(db, key, shown) => self.now[*db].get(key) != shown.as_ref(),
            Change::Flush(db) => !self.now[*db].is_empty(),
            Change::Swap => self.now[0] != self.now[1],
        })
    }

    /// The state after all transactions up to this LSN.
    pub(crate) fn state_at(&self, lsn: u64) -> State {
        let mut state = self.base.clone();
        for transaction in self.since.iter().take_while(|transaction| transaction.lsn <= lsn) {
            transaction.changes.iter().for_each(|change| apply(&mut state, change));
        }
        state
    }

    /// Discards the transactions after this LSN, and makes the resulting state the new base.
    pub(crate) fn cut(&mut self, lsn: u64) {
        self.base = self.state_at(lsn);
        self.now = self.base.clone();
        self.since.clear();
    }
}

fn apply(state: &mut State, change: &Change) {
    match change {
        Change::Became(db, key, Some(shown)) => {
            state[*db].insert(key.clone(), shown.clone());
        }
        Change::Became(db, key, None) => {
            state[*db].remove(key);
        }
        Change::Flush(db) => state[*db].clear(),
        Change::Swap => state.swap(0, 1),
    }
}

/// The first difference between two states.
pub(crate) fn difference(expected: &State, found: &State) -> Option<String> {
    for (db, (expected, found)) in expected.iter().zip(found).enumerate() {
        for key in expected.keys().chain(found.keys()) {
            let (wanted, got) = (expected.get(key), found.get(key));
            if wanted != got {
                return Some(format!(
                    "key {} of database {db} should be {wanted:?}, is {got:?}",
                    String::from_utf8_lossy(key),
                ));
            }
        }
    }
    None
}

/// Reads all databases of a node.
pub(crate) fn contents(keyspace: &Keyspace) -> State {
    let mut state = State::default();
    // This writer's clock is at zero, so it treats nothing as expired.
    let reader = Writer::new(0, 1);
    for (db, held) in state.iter_mut().enumerate() {
        let mut keys = Vec::new();
        each_key(keyspace, &reader, db as u8, Shards::ALL, |met| keys.push(met.key.to_vec()));
        let show = |key: Vec<u8>| Shown::of(keyspace, db as u8, &key).map(|shown| (key, shown));
        held.extend(keys.into_iter().filter_map(show));
    }
    state
}
