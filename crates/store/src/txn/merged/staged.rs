//! Writes to detached keys in multi-leader and leaderless modes.
//!
//! A detached keyspace has no CRDT metadata, so its effects are staged. When the keys are adopted,
//! the staged effects get their dot and are recorded like any local write. The write therefore
//! observes all that was merged until then. That is correct because adoption fails if a merge has
//! changed one of the values.
//!
//! A command may write to detached keys only if its effects depend on nothing but their values.

use trefoil_clock::Dot;

use super::{Addition, Reach, Removal};
use crate::crdt::OwnedPut;
use crate::kind::Kind;
use crate::record::codec::Table;
use crate::record::{Cause, Edits, Effect, Stamp};
use crate::txn::Txn;

/// The effects of a transaction on detached keys.
pub(in crate::txn) struct Staged {
    /// Identifies inserted items, because the record has no dot yet. No record has this timestamp.
    pub(in crate::txn) author: Dot,
    /// `None` after an effect that cannot be staged.
    writes: Option<Vec<Write>>,
}

struct Write {
    table: Table,
    key: Box<[u8]>,
    change: Change,
}

/// An effect is kept in parts, because decoding would parse its values again.
enum Change {
    Edit {
        kind: Kind,
        edits: Box<[u8]>,
        creates: bool,
        added: Vec<Addition>,
        kept_deadline: Option<u64>,
    },
    Put(OwnedPut),
    Delete(Cause, Removal),
}

impl Staged {
    pub(in crate::txn) fn new(author: Dot) -> Staged {
        Staged { author, writes: Some(Vec::new()) }
    }

    #[cold]
    pub(in crate::txn) fn push(&mut self, effect: &Effect<'_>, reach: Reach<'_>) {
        let (table, key, change) = match *effect {
            Effect::Edit { table, key, edits, creates } => {
                let (kind, added) = (edits.kind(), reach.added.to_vec());
                let (edits, kept_deadline) = (edits.bytes().into(), reach.kept_deadline);
                (table, key, Change::Edit { kind, edits, creates, added, kept_deadline })
            }
            Effect::Delete { table, key, cause } => {
                (table, key, Change::Delete(cause, reach.removal))
            }
            Effect::PutCollection { table, key, .. } if let Some(put) = reach.put => {
                (table, key, Change::Put(put.clone()))
            }
            _ => {
                self.writes = None;
                return;
            }
        };
        if let Some(writes) = &mut self.writes {
            writes.push(Write { table, key: key.into(), change });
        }
    }
}

impl Txn<'_> {
    /// The author of a write to keys that are detached now, if this node leads in a merging mode.
    pub(in crate::txn) fn reserve_author(&self) -> Option<Dot> {
        let may_write = self.logs() && self.writer.following_ms.is_none();
        let origin = self.keyspace.crdt().filter(|_| may_write)?.own.origin();
        Some(Dot { stamp: self.keyspace.sequencer().reserve(self.writer.now_ms), origin })
    }

    /// Logs staged effects of about `len` bytes, and records them in the CRDT metadata. The keys
    /// must still have their old values. Returns `None`, having done nothing, if the effects are
    /// incomplete.
    pub(in crate::txn) fn log_staged(&mut self, staged: &Staged, len: usize) -> Option<Stamp> {
        let writes = staged.writes.as_ref().filter(|writes| !writes.is_empty())?;
        let stamp = self.begin(len);
        for &Write { table, ref key, ref change } in writes {
            self.select_table(table);
            match *change {
                Change::Edit { kind, ref edits, creates, ref added, kept_deadline } => {
                    let edits = Edits::from_trusted(kind, edits);
                    let reach = Reach { added, kept_deadline, ..Reach::default() };
                    self.encode_as(&Effect::Edit { table, key, edits, creates }, reach);
                }
                Change::Put(ref put) => {
                    self.encode_as(&put.effect(key), Reach { put: Some(put), ..Reach::default() });
                }
                Change::Delete(cause, removal) => {
                    let reach = Reach { removal, ..Reach::default() };
                    self.encode_as(&Effect::Delete { table, key, cause }, reach);
                }
            }
        }
        Some(stamp)
    }
}
