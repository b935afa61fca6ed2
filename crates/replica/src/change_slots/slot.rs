//! Slots: named cursors in the catalog.
//!
//! A slot has two entries, so that an acknowledgement in one region or shard cannot undo a
//! concurrent DROP in another. The position counts only if it has the id of the definition.

use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use trefoil_clock::Lsn;
use trefoil_store::catalog::{Catalog, Change, Namespace};

use super::Cursor;
use crate::sync::lock;

const DEFINITION: &str = "slot/";
const POSITION: &str = "position/";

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
    /// The last acknowledged position.
    pub cursor: Cursor,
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

/// Whether a node's log has what a slot needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SlotState {
    /// It has.
    Ok,
    /// The slot lags by more than half of `changes-max-retained-log`.
    AtRisk,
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
}

/// The slots as of one version of the catalog.
#[derive(Default)]
pub(crate) struct SlotCache(Mutex<(u64, Arc<[Slot]>)>);

impl Slot {
    /// The most slots that CREATE allows in a cluster.
    pub const COUNT_MAX: usize = 64;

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

    /// The changes that drop it.
    #[must_use]
    pub fn removal(&self) -> Vec<Change> {
        vec![self.change(DEFINITION, None), self.change(POSITION, None)]
    }

    fn change(&self, prefix: &str, value: Option<Vec<u8>>) -> Change {
        Change { name: format!("{prefix}{}", self.name).into_bytes(), value }
    }
}

impl SlotState {
    /// All states, from the best to the worst.
    pub const ALL: [SlotState; 3] = [SlotState::Ok, SlotState::AtRisk, SlotState::Lost];

    /// The name in replies, status and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SlotState::Ok => "ok",
            SlotState::AtRisk => "at-risk",
            SlotState::Lost => "lost",
        }
    }
}

impl SlotCache {
    pub(crate) fn get(&self, catalog: &Catalog) -> Arc<[Slot]> {
        let (mut cached, version) = (lock(&self.0), catalog.version(Namespace::Changes));
        if cached.0 != version {
            *cached = (version, decode_all(catalog));
        }
        Arc::clone(&cached.1)
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_allocvec(value).expect("a slot has no maps of unknown size")
}

fn decode_all(catalog: &Catalog) -> Arc<[Slot]> {
    let entries = catalog.entries(Namespace::Changes);
    let decode = |(name, value): &(Vec<u8>, Arc<[u8]>)| {
        let name = name.strip_prefix(DEFINITION.as_bytes())?;
        let mut slot: Slot = postcard::from_bytes(value).ok()?;
        let position = [POSITION.as_bytes(), name].concat();
        if let Ok(at) = entries.binary_search_by(|(name, _)| name.cmp(&position))
            && let Ok((id, cursor)) = postcard::from_bytes::<(u64, Cursor)>(&entries[at].1)
            && id == slot.id
        {
            slot.cursor = cursor;
        }
        Some(slot)
    };
    entries.iter().filter_map(decode).collect()
}
