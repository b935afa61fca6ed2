//! Slots: named cursors in the catalog.
//!
//! A slot has several entries, so that an acknowledgement in one region or shard cannot undo a
//! concurrent DROP in another. The position and the owner count only with the definition's id.

use std::sync::{Arc, Mutex};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, Lsn, SortedMap};
use trefoil_store::catalog::{Catalog, Change, Namespace};

use super::Cursor;
use super::searches::Searches;
use crate::sync::lock;

const DEFINITION: &str = "slot/";
const POSITION: &str = "position/";
const QUIET: &str = "quiet/";
const OWNER: &str = "owner/";

/// A consumer's durable position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Slot {
    /// Letters, digits, `_`, `-` and `.`.
    pub name: String,
    /// A random number that tells it from earlier slots of the same name.
    pub id: u64,
    /// The glob pattern of its keys.
    pub pattern: Option<Vec<u8>>,
    /// The stream that its events are appended to.
    pub into: Option<Target>,
    /// The position from which it delivers.
    pub cursor: Cursor,
    /// The last acknowledged position, if the cluster has moved `cursor` past it. There are no
    /// events between the two.
    #[serde(skip)]
    pub quiet_since: Option<Cursor>,
    /// The ACL user that it is reserved for.
    #[serde(skip)]
    pub owner: Option<Vec<u8>>,
}

/// The stream of a slot that was created with INTO.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Target {
    /// The stream's database.
    pub db: u8,
    /// The stream's key.
    pub key: Vec<u8>,
    /// The ACL user that created the slot, whose permissions apply.
    pub user: Vec<u8>,
    /// The region or leaderless node on which it was created; 0 in single-leader mode.
    pub member: u32,
    /// The stream is trimmed to this many entries, unless it is 0.
    pub len_max: u64,
}

/// Whether a slot can deliver its changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SlotState {
    /// It can.
    Ok,
    /// The slot lags by more than half of `changes-max-retained-log`.
    AtRisk,
    /// It cannot deliver now, but has lost nothing.
    Stalled,
    /// The records after the slot's position are gone.
    Lost,
}

/// One node's view of a slot.
#[derive(Clone, Debug)]
pub struct SlotStatus {
    /// The slot.
    pub slot: Slot,
    /// Its state.
    pub state: SlotState,
    /// It needs this node's log after this record.
    pub position: Lsn,
    /// The approximate size of that log.
    pub lag_bytes: u64,
    /// How much newer the last record is than the slot's position.
    pub lag_ms: u64,
    /// Why it cannot deliver, if the cause lies outside this node's log.
    pub error: Option<String>,
}

/// Whether a slot can continue, on this node or on another.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Reach {
    Readable,
    /// It needs a node that has not answered, as this error says.
    InDoubt(String),
    Lost,
}

/// What a node knows of the other nodes' log for a slot.
#[derive(Clone)]
pub(crate) enum Finding {
    /// The slot has passed `changes-max-retained-log`, so no node keeps log for it.
    Overrun,
    /// The result of the last probe, and the ticks until the next.
    Probed(Reach, u32),
}

/// The slots as of one version of the catalog.
#[derive(Default)]
pub(crate) struct SlotCache {
    decoded: Mutex<(u64, Arc<[Slot]>)>,
    /// Slots without events up to these cursors, until a worker stores that.
    pub(crate) skips: Mutex<Vec<(Slot, Cursor)>>,
    pub(crate) searches: Searches,
    /// For the slots that this node's log lacks or is about to drop, by the slot's id.
    pub(crate) findings: Mutex<SortedMap<u64, Finding>>,
    /// The leader's view, and the epoch in which this follower got it.
    pub(crate) of_leader: Mutex<Option<(Epoch, SlotPositions)>>,
}

/// The log that all slots need, according to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotPositions {
    /// The node had applied no record after this one.
    pub as_of: Lsn,
    /// For each slot, the record after which it needs the log.
    pub positions: Vec<Lsn>,
}

impl Slot {
    /// The error for a cursor that a slot gave out before it moved.
    pub const MOVED: &str = "NOSLOT the cursor is from before a cutover, which has moved its slot \
        here; continue with CHANGES READ SLOT";

    /// The most slots that CREATE allows in a cluster.
    pub const COUNT_MAX: usize = 64;

    /// The start of the names of the slots that `trefoil migrate` creates for itself.
    pub const MIGRATION_PREFIX: &str = "trefoil-migrate-";

    /// The slots in a catalog.
    #[must_use]
    pub fn all_in(catalog: &Catalog) -> Arc<[Slot]> {
        decode_all(catalog)
    }

    /// The id that a slot gets when a cutover moves it to another cluster.
    #[must_use]
    pub fn moved_id(id: u64) -> u64 {
        id.wrapping_add(0x9e37_79b9_7f4a_7c15)
    }

    /// Returns the name as text if it is allowed.
    #[must_use]
    pub fn check_name(name: &[u8]) -> Option<&str> {
        let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
        let is_valid = (1..=63).contains(&name.len()) && name.iter().all(is_allowed);
        str::from_utf8(name).ok().filter(|_| is_valid)
    }

    /// The change in [`Namespace::Changes`] that creates it.
    #[must_use]
    pub fn creation(&self) -> Change {
        self.change(DEFINITION, Some(encode(self)))
    }

    /// The change that moves it to `cursor`.
    #[must_use]
    pub fn acknowledgement(&self, cursor: &Cursor) -> Change {
        self.change(POSITION, Some(encode(&(self.id, cursor))))
    }

    /// The change that moves it past records without events, until the next acknowledgement.
    pub(crate) fn skip(&self, to: &Cursor) -> Change {
        let from = self.quiet_since.as_ref().unwrap_or(&self.cursor);
        self.change(QUIET, Some(encode(&(self.id, from, to))))
    }

    /// Moves a cursor past the records that the slot has skipped, in every log. Returns
    /// `None` if there are none, or if a reader with this pattern could miss events.
    #[must_use]
    pub fn after_skipped(&self, cursor: &Cursor, pattern: Option<&[u8]>) -> Option<Cursor> {
        let from = self.quiet_since.as_ref().filter(|from| from.is_covered_by(cursor))?;
        if self.pattern.as_deref().is_some_and(|own| own != pattern.unwrap_or(b"*"))
            || self.cursor.is_covered_by(cursor)
        {
            return None;
        }
        if cursor.is_covered_by(from) || cursor.is_covered_by(&self.cursor) {
            return Some(Cursor { slot: cursor.slot, ..self.cursor.clone() });
        }
        let mut moved = cursor.clone();
        for part in moved.parts.iter_mut().filter(|_| cursor.copied == self.cursor.copied) {
            let later = self.cursor.parts.iter().find(|it| {
                (it.log, it.cluster, it.slots) == (part.log, part.cluster, part.slots)
                    && it.position > part.position
            });
            if let Some(later) = later {
                part.clone_from(later);
            }
        }
        (moved != *cursor).then_some(moved)
    }

    /// The change that reserves it for a user.
    #[must_use]
    pub fn ownership(&self, user: &[u8]) -> Change {
        self.change(OWNER, Some(encode(&(self.id, user))))
    }

    /// The changes that drop it.
    #[must_use]
    pub fn removal(&self) -> Vec<Change> {
        let prefixes =
            [DEFINITION, POSITION, QUIET].into_iter().chain(self.owner.as_ref().map(|_| OWNER));
        prefixes.map(|prefix| self.change(prefix, None)).collect()
    }

    fn change(&self, prefix: &str, value: Option<Vec<u8>>) -> Change {
        Change { name: format!("{prefix}{}", self.name).into_bytes(), value }
    }
}

impl SlotStatus {
    /// The error of a slot whose consumer keeps failing. Only the node that the consumer reads from
    /// has it, and that can be a follower.
    pub const UNACKNOWLEDGED: &str =
        "its consumer has read events and acknowledged none for a minute";
}

impl SlotState {
    /// All states, from the best to the worst.
    pub const ALL: [SlotState; 4] =
        [SlotState::Ok, SlotState::AtRisk, SlotState::Stalled, SlotState::Lost];

    /// The name in replies, status and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SlotState::Ok => "ok",
            SlotState::AtRisk => "at-risk",
            SlotState::Stalled => "stalled",
            SlotState::Lost => "lost",
        }
    }
}

impl SlotCache {
    pub(crate) fn get(&self, catalog: &Catalog) -> Arc<[Slot]> {
        let (mut cached, version) = (lock(&self.decoded), catalog.version(Namespace::Changes));
        if cached.0 != version {
            *cached = (version, decode_all(catalog));
        }
        Arc::clone(&cached.1)
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("a slot has no maps of unknown size")
}

fn decode_all(catalog: &Catalog) -> Arc<[Slot]> {
    let entries = catalog.entries(Namespace::Changes);
    let decode = |(name, value): &(Vec<u8>, Arc<[u8]>)| {
        let name = name.strip_prefix(DEFINITION.as_bytes())?;
        let mut slot: Slot = postcard::from_bytes(value).ok()?;
        if let Some(cursor) = attribute(&entries, POSITION, name, slot.id) {
            slot.cursor = cursor;
        }
        if let Some((from, to)) = attribute::<(Cursor, Cursor)>(&entries, QUIET, name, slot.id)
            && from == slot.cursor
        {
            (slot.quiet_since, slot.cursor) = (Some(from), to);
        }
        slot.owner = attribute(&entries, OWNER, name, slot.id);
        Some(slot)
    };
    entries.iter().filter_map(decode).collect()
}

/// The value of a slot's further entry, unless that belongs to an earlier slot of the same name.
fn attribute<T: DeserializeOwned>(
    entries: &[(Vec<u8>, Arc<[u8]>)],
    prefix: &str,
    name: &[u8],
    id: u64,
) -> Option<T> {
    let wanted = [prefix.as_bytes(), name].concat();
    let at = entries.binary_search_by(|(name, _)| name.cmp(&wanted)).ok()?;
    let (stored_id, value) = postcard::from_bytes::<(u64, T)>(&entries[at].1).ok()?;
    (stored_id == id).then_some(value)
}
