//! Notes: metadata in the log, mostly for replication between regions that write the same keys. A
//! note does not change any value by itself.

use trefoil_clock::{Dot, Hlc, Lsn, Origin, Shards};

use super::catalog::CatalogEntries;
use super::claim::Claim;
use super::codec::{Effect, Scope, Table};
use super::completion::Completion;
use super::event_names::EventNames;
use crate::BitRange;
use crate::item::Item;
use crate::ownership::ShardOwnership;

/// An effect that carries metadata instead of changing a value. Version vectors, counter runs and
/// dot maps use the encodings of [`crate::crdt`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Note<'a> {
    /// Writes to the [catalog](crate::catalog). It occurs in every mode.
    Catalog {
        /// The entries that are written or deleted.
        entries: CatalogEntries<'a>,
    },
    /// A forwarded command has run. It occurs in single-leader and multi-leader modes.
    Completed(Completion<'a>),
    /// A client has popped an element or got a lock. It affects no merge.
    Claim(Claim<'a>),
    /// The keyspace events of the effects since the last such note. It affects no merge.
    Events(EventNames<'a>),
    /// This key's next effect only writes members or bits again, so it has no event. It affects no
    /// merge.
    Unchanged {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
    },
    /// This key's next effect writes only these bits of its string, which merge independently.
    Patch {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The bits. The effect has their values.
        bits: BitRange,
        /// Orders the patches of one record.
        sequence: u64,
    },
    /// CRDT details of this key's next effect.
    Detail {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// A part of the key; see [`crate::crdt::Place`].
        place: &'a [u8],
        /// Which part of the key the next effect writes.
        scope: Scope,
        /// The increments of the place; see [`crate::crdt::CounterRun`].
        sums: &'a [u8],
    },
    /// The writer of this key's next effect had observed more writes to the key than its region's
    /// version vector covers.
    Seen {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The version vector of the writes that it had observed.
        clock: &'a [u8],
    },
    /// An ordered command has written the next effect of this key; see [`crate::crdt::Order`].
    Ordered {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The root of the value that the effect replaces, if it is derived.
        root: Option<Dot>,
    },
    /// The primary's term in which the next effect of this key writes; see [`crate::crdt::Write`].
    Term {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The dot of the primary's claim.
        term: Dot,
    },
    /// The deadline that this key has while its next effect writes part of it; see
    /// [`crate::crdt::KeptDeadline`].
    Deadline {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The deadline, in Unix milliseconds.
        deadline_ms: u64,
    },
    /// The string that this key's next effect edits.
    Base {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The digest of the string.
        digest: u64,
        /// Its memcached attributes.
        item: Option<Item>,
    },
    /// The result of a remote record's edits of a string, which a merge adds after its effects.
    Rebuilt {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The string, as CRDT metadata encodes it.
        value: &'a [u8],
    },
    /// A record from another region. The effects that follow are the result of merging it.
    Merged {
        /// The dot that identifies the remote record.
        dot: Dot,
        /// The other shards in which it has a dot, and is merged at the same time.
        others: Shards,
        /// Its origin's version vector, including the record.
        clock: &'a [u8],
        /// Its effects, as its origin logged them.
        effects: &'a [u8],
    },
    /// Another region's full state of a stripe. The effects that follow are the result of merging
    /// it.
    State {
        /// The stripe's table.
        table: Table,
        /// The stripe's number.
        stripe: u16,
        /// The sender's version vector.
        clock: &'a [u8],
        /// The sender's stable frontier.
        stable: &'a [u8],
        /// The length-prefixed names of the causally stable keys, which are the same everywhere.
        unchanged: &'a [u8],
        /// The values and CRDT metadata of the other keys. A key that is not named at all does not
        /// exist on the sender. For a new receiver, a [`Note::Holds`] among them bounds the roots
        /// that writers had compacted.
        effects: &'a [u8],
        /// The receiver has never held the stripe, so all values are included.
        is_new: bool,
    },
    /// A state transfer is complete: this region now has all records that `clock` covers.
    Holds {
        /// The version vector that the transfer covers.
        clock: &'a [u8],
    },
    /// This region's replication progress.
    Progress {
        /// The origin in the dots of its following records.
        origin: Origin,
        /// The records that it has.
        clock: &'a [u8],
        /// The records that it has durably acknowledged. Other regions drop metadata based on this.
        acked: &'a [u8],
        /// The records that all regions are known to have.
        held: &'a [u8],
        /// Stable frontier: every region knows that all regions have these records.
        stable: &'a [u8],
        /// The shards that it stores. Empty if every region stores all data.
        holdings: ShardOwnership,
    },
    /// This replica's shard ownership changes. The note is a record of its own, so version vectors
    /// show which replicas have learned of the change.
    Ownership {
        /// The new ownership.
        holdings: ShardOwnership,
    },
    /// A remote record of a shard that this replica does not store. It is kept only for hinted
    /// handoff to unavailable replicas.
    Kept {
        /// The dot that identifies the remote record.
        dot: Dot,
        /// The other shards in which it has a dot.
        others: Shards,
        /// Its origin's version vector, including the record.
        clock: &'a [u8],
        /// Its effects, as its origin logged them.
        effects: &'a [u8],
    },
    /// A new leadership period begins in this region. The note is a record of its own, so a replica
    /// that has the record knows of the new period.
    Begins {
        /// If the epoch continues after a clean stop, the timestamp of the previous record in the
        /// common shard (of any record, without partial replication); otherwise 0. A replica that
        /// has a later record knows that the writer's disk was rolled back.
        after: Hlc,
    },
    /// This record belongs to each of these shards, whichever of their keys it changes.
    Spans {
        /// Usually more than one shard. If empty, the record is a local change that is not a write
        /// of this region and is not sent to other regions.
        shards: Shards,
    },
    /// Sets the conflict handler, which picks the visible value among concurrent writes; see
    /// [`crate::crdt::Handler`].
    Handler {
        /// The record that set the handler.
        dot: Dot,
        /// The handler's name.
        name: &'a [u8],
        /// The handler's source code. Empty for last-writer-wins.
        source: &'a [u8],
    },
    /// An entry of the conflict log, in a snapshot or in the record of the merge that found it.
    Conflict {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The field or the member.
        name: &'a [u8],
        /// The write that won.
        kept: &'a [u8],
        /// The write that lost.
        lost: &'a [u8],
    },
    /// A key's CRDT metadata; see [`crate::crdt::DotMap`]. It occurs only in snapshots and state
    /// transfers.
    Remembered {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The encoded dot map.
        dots: &'a [u8],
    },
    /// Adds or withdraws the copies that save a renewed key from a concurrent expiry. The effects
    /// that follow are the result of merging it locally.
    Restored {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The new state of the changed places, encoded as a [`crate::crdt::DotMap`].
        cells: &'a [u8],
    },
    /// Drops a key's tombstones during an outage; see [`crate::crdt::Horizon`]. The effects that
    /// follow are the result of merging it locally.
    Purged {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The key does not exist, so all places that are not listed are empty.
        is_whole: bool,
        /// What stays of the changed places, and the expiries to drop, encoded as a
        /// [`crate::crdt::DotMap`].
        rest: &'a [u8],
    },
    /// What the sender has sent to each peer, while one is absent. It is sent but never logged.
    Sent {
        /// The time up to which it holds.
        at: Hlc,
        /// A version vector with the last timestamp that each peer may have been sent.
        sent: &'a [u8],
    },
    /// A change of primary can void this record; see [`crate::crdt::Provisional`]. Only a
    /// [`Note::Spans`] and other such notes precede it.
    Provisional {
        /// The term in which it was written.
        term: Dot,
        /// The shards that have this term.
        shards: Shards,
        /// The shards whose parts of the record have one fate, if every member stores them all.
        spans: Shards,
    },
    /// Updates the list of provisional writes. It can also start the effects of a
    /// [`Note::State`].
    Unconfirmed {
        /// The writes up to this local record are no longer provisional.
        confirmed: Lsn,
        /// The writes to add.
        writes: &'a [u8],
    },
    /// Replaces the metadata of a tainted key. The effect that follows, if any, sets its value.
    Corrected {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The encoded dot map.
        dots: &'a [u8],
        /// The provisional writes of the key.
        writes: &'a [u8],
    },
    /// What corrections have undone in the log. Only a snapshot has it.
    Undone {
        /// The void records that were applied.
        records: &'a [u8],
        /// The corrected keys, and the records at which they were wrong.
        keys: &'a [u8],
    },
    /// The state of the keys that the receiver has requested. It is sent but never logged.
    Sample {
        /// The sender's version vector in their shards.
        clock: &'a [u8],
        /// The sender's stable frontier.
        stable: &'a [u8],
        /// For each key its metadata and its value, or [`Note::Unchanged`] if it is tainted.
        effects: &'a [u8],
    },
    /// A part of a large value of the [`Note::Sample`] that follows. It is sent but never logged.
    /// Inside the sample, an empty one stands for that value.
    Piece {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The sample's clock.
        clock: &'a [u8],
        /// The bytes of a string, or the elements of a collection, before this part.
        offset: u64,
        /// Their number in the whole value.
        total: u64,
        /// The effect that would store the value if this part were all of it.
        effect: &'a [u8],
    },
}

impl<'a> Note<'a> {
    /// The table and key that the note concerns, or `None` if it does not concern a single key.
    #[must_use]
    pub fn key(&self) -> Option<(Table, &'a [u8])> {
        match *self {
            Note::Detail { table, key, .. }
            | Note::Claim(Claim { table, key, .. })
            | Note::Unchanged { table, key }
            | Note::Base { table, key, .. }
            | Note::Rebuilt { table, key, .. }
            | Note::Patch { table, key, .. }
            | Note::Seen { table, key, .. }
            | Note::Term { table, key, .. }
            | Note::Ordered { table, key, .. }
            | Note::Deadline { table, key, .. }
            | Note::Conflict { table, key, .. }
            | Note::Restored { table, key, .. }
            | Note::Purged { table, key, .. }
            | Note::Corrected { table, key, .. }
            | Note::Piece { table, key, .. }
            | Note::Remembered { table, key, .. } => Some((table, key)),
            Note::Merged { .. }
            | Note::State { .. }
            | Note::Holds { .. }
            | Note::Progress { .. }
            | Note::Handler { .. }
            | Note::Catalog { .. }
            | Note::Completed(_)
            | Note::Events(_)
            | Note::Spans { .. }
            | Note::Ownership { .. }
            | Note::Kept { .. }
            | Note::Provisional { .. }
            | Note::Unconfirmed { .. }
            | Note::Undone { .. }
            | Note::Sample { .. }
            | Note::Sent { .. }
            | Note::Begins { .. } => None,
        }
    }
}

impl<'a> From<Note<'a>> for Effect<'a> {
    fn from(note: Note<'a>) -> Effect<'a> {
        Effect::Note(note)
    }
}
