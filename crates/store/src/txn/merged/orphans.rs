//! Logs the edits that a merge hides because their container was replaced or deleted (P21).
//!
//! Finding them takes the stored value, which a follower does not merge. The leader therefore adds
//! each of these conflicts to its record.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::Dot;

use super::stored_value::{Stored, folded};
use crate::crdt::{Changes, Conflict, Conflicts, DotMap, Place, StoredValue, Write};
use crate::key::Key;
use crate::kind::Kind;
use crate::txn::Txn;
use crate::txn::elements::other_of;
use crate::types::{Elements, Registered};

/// A longer record gets no more conflicts. Each repeats the key, so they could outgrow any record.
const RECORD_BYTES_MAX: usize = 1 << 30;

/// Hidden elements, each with the name of the element that hides it.
type Hidden = BTreeMap<Box<[u8]>, Box<[u8]>>;

impl Txn<'_> {
    /// Like `show`. `merged` are the places that the merge has changed, and `is_new` recognizes
    /// the writes that it has brought.
    pub(super) fn show_noting_orphans<'p>(
        &mut self,
        key: &Key<'_>,
        (changes, dots): (&Changes, &'p DotMap),
        merged: impl Iterator<Item = &'p Place>,
        is_new: impl Fn(Dot) -> bool,
    ) {
        let all = changes.clears.then(|| dots.places()).into_iter().flatten();
        let rooted = all.chain(merged).filter_map(|place| match place {
            Place::In(Kind::Other(other), name) => Some((*other, other.root()?, &**name)),
            _ => None,
        });
        let mut rooted = rooted.peekable();
        let Some(&(of, root, _)) = rooted.peek() else { return self.show(key, changes, dots) };
        let names: BTreeSet<_> = rooted.filter(|it| it.0 == of).map(|(.., name)| name).collect();
        let place = |name: &[u8]| Place::In(Kind::Other(of), name.into());

        let before = self.other_at(key, of);
        let was_hidden = before.map(|it| hidden_in(it, &names)).unwrap_or_default();
        let is_absent = |name: &&&[u8]| before.is_none_or(|it| it.value_of(name).is_none());
        let was_absent: BTreeSet<&[u8]> = names.iter().filter(is_absent).copied().collect();
        self.show(key, changes, dots);
        let stored = Stored::new(self.look_up(key), self.keyspace.hasher());
        let hidden = match self.other_at(key, of) {
            Some(after) => hidden_in(after, &names),
            None if stored.kind().is_none() => {
                names.iter().map(|name| (Box::from(*name), root.into())).collect()
            }
            // All of it has lost a type conflict, which is logged as such.
            None => return,
        };

        let write = |name: &[u8]| {
            let place = place(name);
            let in_cell = || folded(&place, dots.reading(&place)?, None);
            let value = stored.get(&place).or_else(in_cell);
            let shown = value.and_then(|value| Some(of.display(name, &value)?.into()));
            (dots.newest(&place).unwrap_or(Dot::STABLE), shown)
        };
        let (mut causes, mut conflicts) = (BTreeMap::new(), Vec::new());
        let mut room = Conflicts::BYTES_MAX.min(RECORD_BYTES_MAX.saturating_sub(self.record_len()));
        for (name, cause) in &hidden {
            if room == 0 {
                break;
            }
            let (dot, Some(lost)) = write(name) else { continue };
            if is_new(dot) || !(was_hidden.contains_key(name) || was_absent.contains(&**name)) {
                let kept = causes.entry(cause).or_insert_with(|| {
                    let (dot, value) = write(cause);
                    Write::new(dot, value.unwrap_or_default()).shortened()
                });
                let (key, name) = (key.bytes().into(), of.label(name).into());
                let (kept, lost) = (kept.clone(), Write::new(dot, lost));
                let (table, types, duplicate) = (self.table, None, None);
                let conflict = Conflict { table, key, name, kept, lost, types, duplicate };
                room = room.saturating_sub(conflict.size());
                conflicts.push(conflict);
            }
        }
        for conflict in conflicts {
            self.begin(0);
            conflict.encode(self.writer.log.effects());
            self.keyspace.crdt().expect("only a CRDT keyspace merges").conflicts().add(conflict);
        }
    }

    fn other_at<'v>(&mut self, key: &Key<'_>, of: Registered) -> Option<&'v dyn Elements> {
        other_of(self.look_up(key)?.1).filter(|value| value.data_type() == of)
    }
}

fn hidden_in(value: &dyn Elements, names: &BTreeSet<&[u8]>) -> Hidden {
    let mut hidden = Hidden::new();
    for name in names {
        value.hidden(name, &mut |name, cause| _ = hidden.insert(name.into(), cause.into()));
    }
    hidden
}
