//! P17: conditional transactions on several keys are strictly serializable. One whose outcome is
//! unknown takes effect whole, in its place in the order, or not at all.
//!
//! A transaction whose condition holds also appends its id to its group's log, so the final log
//! names the order and the checker needs no search. It replays that order on a model, and compares
//! every reply and the final data with the model's states.

mod batches;
mod model;
mod order;
#[cfg(test)]
mod tests;

use trefoil_node::node::Node;
use trefoil_store::txn::{Txn, Writer};
use trefoil_wire::resp::client::Value;

use super::Checker;
use super::convergence::stores;
use crate::data::Line;
use crate::world::{Host, Micros};
pub(crate) use batches::BatchId;
pub(crate) use model::{
    BALANCE_MIN, Change, Group, PARTIES, PERMITS, REENTRIES_MAX, State, deadline_ms,
};

/// The hash tag of the lock whose primary the faults aim at.
const TAG: &str = "{race}";
const KEY_PREFIX: &str = "txn.";

/// An index into [`Transactions::all`].
pub(crate) type TransactionId = usize;

/// Where the keys of a group are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeySpread {
    OneShard,
    /// P17 covers this only if every node stores everything.
    AnyShards,
    /// The same, in a cluster that grows beyond `n` nodes and then refuses the transactions.
    Outgrown,
}

/// What the client has learned about a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
enum End {
    Unknown,
    /// The error said that it had no effect.
    Refused,
    /// It saw this state, and then made its change or did not.
    Returned {
        at: Micros,
        seen: State,
        is_applied: bool,
    },
}

#[derive(Clone, Debug)]
struct Transaction {
    group: Group,
    /// `None` for a quorum read.
    change: Option<Change>,
    host: Host,
    sent_at: Micros,
    end: End,
}

/// The transactions and reads of all groups.
#[derive(Default)]
pub(crate) struct Transactions {
    /// `None` in a run without this workload.
    pub(crate) spread: Option<KeySpread>,
    all: Vec<Transaction>,
    /// The number of batches that have been sent.
    batches: usize,
}

pub(super) fn is_group_key(key: &str) -> bool {
    key.trim_start_matches(TAG).trim_start_matches('{').starts_with(KEY_PREFIX)
}

impl Transactions {
    /// A group's keys, starting with its log. There are none in a run without this workload.
    pub(crate) fn keys(&self, group: Group) -> Vec<String> {
        let Some(spread) = self.spread else { return Vec::new() };
        let tag = if spread == KeySpread::OneShard { TAG } else { "" };
        group.key_names().iter().map(|name| format!("{tag}{KEY_PREFIX}{group:?}.{name}")).collect()
    }

    pub(crate) fn all_keys(&self) -> Vec<String> {
        let batches = (0..self.batches).flat_map(|id| self.batch_keys(id));
        Group::ALL.into_iter().flat_map(|group| self.keys(group)).chain(batches).collect()
    }

    /// Registers a transaction, or a read if it has no change, that is about to be sent.
    pub(crate) fn begin(
        &mut self,
        now: Micros,
        host: Host,
        group: Group,
        change: Option<Change>,
    ) -> TransactionId {
        self.all.push(Transaction { group, change, host, sent_at: now, end: End::Unknown });
        self.all.len() - 1
    }

    pub(crate) fn on_refused(&mut self, id: TransactionId) {
        self.all[id].end = End::Refused;
    }

    /// Takes the replies to [`Group::reads`]. A transaction adds whether it has made its change.
    /// Returns `None` if the reply has the wrong form.
    pub(crate) fn on_reply(&mut self, now: Micros, id: TransactionId, reply: &Value) -> Option<()> {
        let (transaction, mut numbers) = (&mut self.all[id], numbers_in(reply)?);
        let is_applied = transaction.change.is_some() && numbers.pop()? == 1;
        transaction.end = End::Returned { at: now, seen: state_of(&numbers)?, is_applied };
        Some(())
    }
}

/// The numbers in a reply and its nested arrays. A null counts as 0.
fn numbers_in(reply: &Value) -> Option<Vec<i64>> {
    Some(match reply {
        Value::Null => vec![0],
        Value::Integer(number) => vec![*number],
        Value::Bulk(text) => vec![str::from_utf8(text).ok()?.parse().ok()?],
        _ => reply.as_elements()?.iter().map(numbers_in).collect::<Option<Vec<_>>>()?.concat(),
    })
}

fn state_of(numbers: &[i64]) -> Option<State> {
    let [version, writer, values @ ..] = numbers else { return None };
    let (version, writer) = (usize::try_from(*version).ok()?, usize::try_from(*writer).ok()?);
    Some(State { version, writer, values: values.to_vec() })
}

/// Runs a read of one key on the own data of one of its replicas.
fn read_numbers(nodes: &[&Node], line: String) -> Vec<i64> {
    let key = line.split(' ').nth(1).expect("the command has a key");
    let node = nodes.iter().find(|it| stores(it, key)).expect("a node stores the key");
    let (keyspace, line, mut writer) = (&node.replica.keyspace, Line::new(line), Writer::new(0, 1));
    let keys = line.keys();
    let mut txn = Txn::single(keyspace, &mut writer, 0, &keyspace.key(&keys[0]));
    let reply = line.reply(&mut txn, 0).expect("the key has the type that clients gave it");
    numbers_in(&reply).expect("clients write only numbers")
}

impl Checker {
    pub(super) fn check_transactions(&mut self, leaders: &[&Node]) {
        for group in Group::ALL {
            let keys = self.transactions.keys(group);
            let Some(log) = keys.first() else { return };
            let order = read_numbers(leaders, format!("LRANGE {log} 0 -1"));
            let order: Vec<_> = order.into_iter().map(|id| id as TransactionId).collect();
            let reads = group.reads(&keys).into_iter();
            let numbers: Vec<_> = reads.flat_map(|line| read_numbers(leaders, line)).collect();
            let last = state_of(&numbers).expect("the reads start with the log");
            if let Err(text) = order::check(group, &self.transactions.all, &order, &last) {
                self.fail("P17: serializability", format!("{group:?}: {text}"));
            }
            self.note_transactions(group, &order);
        }
        self.check_batches(leaders);
    }

    fn note_transactions(&mut self, group: Group, order: &[TransactionId]) {
        let all = self.transactions.all.iter().enumerate();
        for (id, transaction) in all.filter(|(_, it)| it.group == group) {
            self.coverage.note(match (transaction.change, &transaction.end, order.contains(&id)) {
                (None, End::Returned { .. }, _) => "transactions: quorum reads",
                (None, ..) | (_, End::Refused, _) => continue,
                (_, End::Unknown, true) => "transactions: in doubt, with an effect",
                (_, End::Unknown, false) => "transactions: in doubt, without an effect",
                (_, _, false) => "transactions: false conditions",
                (Some(Change::Transfer { .. }), ..) => "transactions: transfers",
                (Some(Change::Acquire(_)), ..) => "transactions: locks acquired",
                (Some(Change::Release(_)), ..) => "transactions: locks released",
            });
        }
    }
}
