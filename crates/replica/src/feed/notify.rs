//! Keyspace notifications, published on the channels `__keyspace@db__:key` and
//! `__keyevent@db__:event` (ADR 64).
//!
//! Events are derived from the effects that a command logged, so no command can omit them. A node
//! raises those of its own commands and of the records that it merges. It publishes the ones that
//! its flags select to its own subscribers. Other nodes get them as [listeners](Notifier::add).
//!
//! Notifications are not stored, so a subscriber that may have missed one is closed
//! ([`Notifier::report_gap`]).

mod duplicates;
mod merged;
mod naming;
mod notifier;

use serde::{Deserialize, Serialize};
use trefoil_clock::RegionId;
use trefoil_commands::Events;
use trefoil_config::event_classes::{BY_EVENT, BY_KEY, EXPIRED};
use trefoil_store::Keyspace;
use trefoil_store::record::EventNames;
use trefoil_store::txn::ExpiryDeadlines;

use naming::{Derived, Role};
pub(crate) use notifier::Delivery;
pub use notifier::{Gap, ListenerId, Notifier, OVERLAP_MS, Relation, SourceId, Want};

/// The position of the second pair of bits in [`Notice::channels`].
const SELECTED_SHIFT: u32 = 2;

/// A keyspace event. It is part of the forwarding protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The bit of its class in `notify-keyspace-events`.
    class: u64,
    name: String,
    db: u8,
    key: Vec<u8>,
    /// In the merging modes, the deadline whose passing caused it, in Unix milliseconds.
    deadline_ms: Option<u64>,
}

/// Identifies a write on all replicas, in the merging modes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct WriteId {
    /// The region or leaderless node that ran it.
    pub(crate) member: RegionId,
    /// The HLC timestamp of its record.
    pub(crate) stamp: u64,
}

/// An event on its way to another node. It is part of the forwarding protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Notice {
    pub(crate) event: Event,
    pub(crate) write: Option<WriteId>,
    /// The kinds of channel on which the receiver may publish it: the bits of `K` and `E`. The
    /// next two bits name those that its leader's flags select, which apply whatever its own are.
    pub(crate) channels: u64,
}

impl Notice {
    /// The kinds of channel on which a receiver with these `flags` publishes it.
    pub(crate) fn channels_for(&self, flags: u64) -> u64 {
        (self.channels & self.event.channels(flags)) | (self.channels >> SELECTED_SHIFT)
    }
}

impl Event {
    /// The kinds of channel on which `flags` publish this event.
    pub(crate) fn channels(&self, flags: u64) -> u64 {
        if flags & self.class == 0 { 0 } else { flags & (BY_KEY | BY_EVENT) }
    }

    /// Calls `publish` with the channel and the payload for each kind in `channels`.
    pub(crate) fn for_each_message(&self, channels: u64, mut publish: impl FnMut(&[u8], &[u8])) {
        let Event { name, db, key, .. } = self;
        if channels & BY_KEY != 0 {
            publish(&[format!("__keyspace@{db}__:").as_bytes(), key].concat(), name.as_bytes());
        }
        if channels & BY_EVENT != 0 {
            publish(format!("__keyevent@{db}__:{name}").as_bytes(), key);
        }
    }
}

/// Derives the events of some classes from records.
#[derive(Clone, Copy)]
pub struct Deriver<'a> {
    /// The classes to derive.
    pub classes: u64,
    /// The keyspace that the records have changed.
    pub keyspace: &'a Keyspace,
    /// The deadlines that the writer of the records has collected.
    pub deadlines: Option<&'a ExpiryDeadlines>,
}

impl Deriver<'_> {
    /// The events of a local command, which declares the names in `call`.
    #[must_use]
    pub fn of_command(self, effects: &[u8], call: Events) -> Vec<Event> {
        let mut derived = naming::derive(effects, names_of(call));
        derived.retain(|event| event.role != Role::Repetition);
        // Tentative effects lack the note that marks an expiry.
        derived.iter_mut().for_each(|event| event.is_timed |= event.class == EXPIRED);
        self.select(derived)
    }

    fn select(self, derived: Vec<Derived<'_>>) -> Vec<Event> {
        let selected = derived.into_iter().filter(|event| self.classes & event.class != 0);
        let to_event = |event: Derived<'_>| Event {
            deadline_ms: event.is_timed.then(|| self.deadline_of(&event)).flatten(),
            class: event.class,
            db: self.keyspace.db_of(event.table),
            key: event.key.to_vec(),
            name: event.name.into_owned(),
        };
        selected.map(to_event).collect()
    }

    fn deadline_of(self, event: &Derived<'_>) -> Option<u64> {
        self.deadlines?.of(event.table, &self.keyspace.key(event.key))
    }
}

/// A command's event names as the log holds them.
#[inline]
#[must_use]
pub fn names_of(Events { change, removal }: Events) -> EventNames<'static> {
    EventNames { change, removal, author: 0 }
}
