//! The clients' operations, and the lists in which they leave their traces.

use std::ops::ControlFlow;

use trefoil_clock::Lsn;
use trefoil_node::node::Node;
use trefoil_store::Keyspace;
use trefoil_store::collection::Direction;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::{Txn, Writer};

use super::observe::EpochId;
use crate::world::{Host, Micros};

/// The number of lists. Each even one shares its slot with the next.
pub(crate) const KEYS: usize = 6;

/// An index into [`History::writes`].
pub(crate) type WriteId = usize;

/// An append of one element to one list, or to two in a transaction.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) keys: Vec<usize>,
    /// The epoch in which it ran, and a lower bound of its LSN.
    pub(super) record: Option<(EpochId, Lsn)>,
    /// An upper bound of its LSN.
    pub(super) lsn_max: Lsn,
    /// The epoch and `lsn_max` of each earlier run. A forwarded write runs again if its record was
    /// lost.
    pub(super) earlier_records: Vec<(EpochId, Lsn)>,
    pub(super) outcome: Outcome,
    /// It was counted against `max-loss`.
    pub(super) is_written_off: bool,
}

#[derive(Debug)]
pub(super) enum Outcome {
    Unknown,
    /// The error said that it was not executed.
    Refused(String),
    /// `indexes` are the element's places in the lists.
    Acknowledged {
        at: Micros,
        indexes: Vec<usize>,
    },
}

/// A successful read of a whole list.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) host: Host,
    pub(crate) key: usize,
    /// It must show the writes that were acknowledged before this time.
    pub(crate) fresh_as_of: Option<Micros>,
    pub(crate) ended_at: Micros,
    pub(crate) is_bounded: bool,
    /// The name of the guarantee that a stale reply breaks.
    pub(crate) guarantee: &'static str,
    pub(crate) elements: Vec<WriteId>,
}

/// All operations on the lists.
#[derive(Default)]
pub(crate) struct History {
    pub(super) writes: Vec<Write>,
    pub(super) reads: Vec<Read>,
    /// The first node that answered `-LOSTBRANCH`.
    pub(crate) reported_loss: Option<Host>,
}

impl History {
    /// Registers a write that is about to be sent.
    pub(crate) fn begin_write(&mut self, keys: Vec<usize>) -> WriteId {
        self.writes.push(Write {
            keys,
            record: None,
            lsn_max: Lsn::ZERO,
            earlier_records: Vec::new(),
            outcome: Outcome::Unknown,
            is_written_off: false,
        });
        self.writes.len() - 1
    }

    pub(crate) fn on_refused(&mut self, id: WriteId, error: &str) {
        self.writes[id].outcome = Outcome::Refused(error.to_owned());
    }
}

pub(crate) fn key_name(key: usize) -> String {
    format!("{{{}}}log{key}", key / 2)
}

/// The text of a write's element. No other element starts with the part before the padding.
pub(crate) fn element(id: WriteId, padding: usize) -> String {
    format!("<{id}>{}", "-".repeat(padding))
}

pub(crate) fn parse_element(text: &[u8]) -> Option<WriteId> {
    let digits = text.strip_prefix(b"<")?.split(|byte| *byte == b'>').next()?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Visits a list's elements from the newest, until `visit` returns false.
pub(super) fn walk_back(keyspace: &Keyspace, key: usize, mut visit: impl FnMut(WriteId) -> bool) {
    let (name, mut writer) = (key_name(key), Writer::new(0, 1));
    let key = keyspace.key(name.as_bytes());
    let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
    let Some(collection) = txn.peek_collection(&key) else { return };
    let list = collection.list(&txn).expect("clients only append to these keys");
    list.walk(Direction::Backward, 0, |text| {
        let goes_on = visit(parse_element(text).expect("a client wrote it"));
        if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
}

/// A list's elements, oldest first.
pub(super) fn list(keyspace: &Keyspace, key: usize) -> Vec<WriteId> {
    let mut elements = Vec::new();
    walk_back(keyspace, key, |id| {
        elements.push(id);
        true
    });
    elements.reverse();
    elements
}

/// Whether a node still has a list whose slot belongs to another shard.
pub(crate) fn has_foreign_keys(node: &Node) -> bool {
    let Some(view) =
        node.replica.control_plane.view().filter(|view| view.state.sharding.is_enabled())
    else {
        return false;
    };
    let owned = view.state.sharding.slots_of(view.shard);
    let is_foreign = |key: &usize| !owned.has_slot(slot_of(key_name(*key).as_bytes()));
    (0..KEYS).filter(is_foreign).any(|key| !list(&node.replica.keyspace, key).is_empty())
}
