//! A position in the changes feed, and its text form.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use trefoil_clock::{EpochTable, Hlc, Lsn, Origin, Position, Shards, VersionVector};
use trefoil_cluster::state::SlotSet;
use trefoil_store::key::shard_of_stripe;
use trefoil_store::record::codec::{TABLES, Table};
use trefoil_store::slot::SLOTS;

const PREFIX: &str = "c1.";
const TEXT_LEN_MAX: usize = 1 << 20;
const PARTS_MAX: usize = 1_024;

/// A position in the changes of the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// The snapshot has reached this hash slot. Changes to later slots are not delivered yet.
    pub(crate) copied: u16,
    pub(crate) parts: Vec<Part>,
    /// The id of the slot that it was read from. Only the text has it.
    #[serde(skip)]
    pub slot: Option<u64>,
}

/// How far a cursor has read one log.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// The shard, region or leaderless node that has the log.
    pub log: u32,
    /// The last record that was read.
    pub position: Position,
    /// The hash slots whose changes come from this log.
    pub slots: SlotSet,
    /// The consumer's values do not match the position yet, because the slots came from another
    /// log.
    pub is_switching: bool,
}

/// A position in one log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The shard, region or leaderless node that has the log.
    pub(crate) log: u32,
    /// The folded ids of that log's cluster and of the leader that wrote the last record.
    pub(crate) cluster: u32,
    pub(crate) leader: u32,
    /// The last record that was read.
    pub(crate) position: Position,
    pub(crate) time: RecordTime,
    /// The table of each database at `position`.
    #[serde(with = "tables_form")]
    pub(crate) tables: [Table; TABLES as usize],
    /// The hash slots that the shard holds at `position`, or that are read from this replica.
    #[serde(with = "slots_form")]
    pub(crate) slots: SlotSet,
    /// Slots came from this shard. It must be read up to this position first.
    pub(crate) awaits: Option<(u32, Position)>,
    /// Set in multi-leader and leaderless modes.
    pub(crate) causal: Option<Causal>,
}

/// The time of the last record that a part has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub(crate) struct RecordTime {
    /// When it was written or, if it was the last one, read. Unix milliseconds.
    pub(crate) ms: u64,
    /// A hash of its exact timestamp, or 0. Copies of a data directory can have different records
    /// at one position.
    pub(crate) fingerprint: u16,
}

impl RecordTime {
    const MS_BITS: u32 = 48;

    pub(crate) fn fingerprint_of(stamp: Hlc) -> u16 {
        (fold_id(stamp.0.into()) as u16).max(1)
    }
}

impl From<u64> for RecordTime {
    fn from(bits: u64) -> RecordTime {
        RecordTime { ms: bits % (1 << Self::MS_BITS), fingerprint: (bits >> Self::MS_BITS) as u16 }
    }
}

impl From<RecordTime> for u64 {
    fn from(time: RecordTime) -> u64 {
        (u64::from(time.fingerprint) << RecordTime::MS_BITS) | time.ms
    }
}

/// What a consumer has, in terms that every region and replica understands.
///
/// Invariant: its value of each key includes all writes in `complete`, and none outside `seen`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "StoredCausal", into = "StoredCausal")]
pub(crate) struct Causal {
    /// The origin of the log's next local writes.
    pub(crate) origin: Origin,
    pub(crate) complete: VersionVector,
    pub(crate) seen: VersionVector,
    /// The consumer may have later values than the log position, so keys are sent whole.
    pub(crate) is_syncing: bool,
}

impl Cursor {
    /// Whether existing keys are still to be delivered.
    #[must_use]
    pub fn is_in_snapshot(&self) -> bool {
        self.copied < SLOTS
    }

    /// Whether the snapshot, if there is one, has delivered the keys of a hash slot.
    #[must_use]
    pub fn has_copied(&self, slot: u16) -> bool {
        slot < self.copied
    }

    /// Its place in each log.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        self.parts.iter().map(|part| Place {
            log: part.log,
            position: part.position,
            slots: part.slots,
            is_switching: part.awaits.is_some()
                || part.causal.as_ref().is_some_and(|causal| causal.is_syncing),
        })
    }

    /// The text that clients get.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut bytes = postcard::to_vec(self).expect("a cursor has no maps of unknown size");
        bytes.extend(self.slot.into_iter().flat_map(u64::to_le_bytes));
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses a client's text. Returns `None` unless it is a whole and undamaged cursor.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Cursor> {
        let text = text.strip_prefix(PREFIX.as_bytes()).filter(|it| it.len() <= TEXT_LEN_MAX)?;
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, sum) = bytes.split_last_chunk()?;
        let (mut cursor, rest) = postcard::take_from_bytes::<Cursor>(body).ok()?;
        cursor.slot = rest.try_into().ok().map(u64::from_le_bytes);
        let is_valid = crc_fast::crc32_iscsi(body) == u32::from_le_bytes(*sum)
            && (rest.is_empty() || cursor.slot.is_some())
            && cursor.is_valid();
        is_valid.then_some(cursor)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.copied <= SLOTS
            && (1..=PARTS_MAX).contains(&self.parts.len())
            && self.parts.iter().all(Part::is_valid)
    }

    /// The shard, region or leaderless node whose log it is in, if there is only one.
    #[must_use]
    pub fn sole_log(&self) -> Option<u32> {
        let log = self.parts.first()?.log;
        self.parts.iter().all(|part| part.log == log).then_some(log)
    }

    /// About how many records were read since an earlier cursor.
    #[must_use]
    pub fn records_after(&self, earlier: &Cursor) -> u64 {
        let distance = |part: &Part| {
            let same = earlier.parts.iter().filter(|it| it.log == part.log);
            let from = same.map(|it| it.position.lsn.0).min().unwrap_or(0);
            part.position.lsn.0.abs_diff(from)
        };
        self.parts.iter().map(distance).fold(0, u64::saturating_add)
    }

    /// Whether `other` is known to be at least as far in every log.
    #[must_use]
    pub fn is_covered_by(&self, other: &Cursor) -> bool {
        let is_covered = |part: &Part| {
            let is_same_log = |it: &&Part| (it.log, it.cluster) == (part.log, part.cluster);
            let same = other.parts.iter().filter(is_same_log);
            let mut same = same.filter(|it| it.causal.is_none() || it.slots == part.slots);
            part.position.lsn == Lsn::ZERO || same.any(|it| it.position >= part.position)
        };
        self.copied <= other.copied && self.parts.iter().all(is_covered)
    }
}

impl Part {
    /// The position before the first record of a log.
    pub(crate) fn at_start(log: u32, slots: SlotSet) -> Part {
        Part {
            log,
            cluster: 0,
            leader: 0,
            position: Position::default(),
            time: RecordTime::default(),
            tables: UNSWAPPED,
            slots,
            awaits: None,
            causal: None,
        }
    }

    /// Whether arithmetic on the position is safe. Decoding has checked the other fields.
    pub(crate) fn is_valid(&self) -> bool {
        self.position.lsn.0 < u64::MAX / 2
    }

    /// The leaderless shards of its slots.
    pub(crate) fn shards(&self) -> Shards {
        self.slots.groups().map(|group| shard_of_stripe(group.into())).collect()
    }

    /// The same position for some of its leaderless shards.
    pub(crate) fn within(&self, shards: Shards) -> Part {
        let is_kept = |group: &u16| shards.has(shard_of_stripe((*group).into()));
        let restrict = |it: &Causal| Causal {
            complete: it.complete.within(shards),
            seen: it.seen.within(shards),
            ..*it
        };
        let slots = self.slots.groups().filter(is_kept).collect();
        Part { slots, causal: self.causal.as_ref().map(restrict), ..*self }
    }

    /// Whether a log with these epochs has, or will have, the last record that was read.
    pub(crate) fn is_in(&self, epochs: &EpochTable) -> bool {
        let entry = epochs.entry_of(self.position.lsn);
        let found = entry.map(|it| (it.epoch, fold_id(it.leader.0))).unwrap_or_default();
        self.position.lsn == Lsn::ZERO || found == (self.position.epoch, self.leader)
    }

    /// Whether a log with these epochs has continued without the last record that was read.
    pub(crate) fn is_cut_from(&self, epochs: &EpochTable) -> bool {
        !self.is_in(epochs) && epochs.last().is_some_and(|last| last.epoch >= self.position.epoch)
    }

    /// Moves to a record of a log with these epochs.
    pub(crate) fn move_to(&mut self, lsn: Lsn, epochs: &EpochTable) {
        self.position = epochs.position(lsn);
        self.leader = epochs.entry_of(lsn).map_or(0, |entry| fold_id(entry.leader.0));
    }

    /// The database whose keys are in a table.
    pub(crate) fn db_of(&self, table: Table) -> u8 {
        self.tables.iter().position(|it| *it == table).unwrap_or_default() as u8
    }
}

impl Default for Causal {
    fn default() -> Causal {
        let (complete, seen) = Default::default();
        Causal { origin: Origin::LEADER, complete, seen, is_syncing: false }
    }
}

/// Shortens a node's or a cluster's id, which is only compared.
pub(crate) fn fold_id(id: u128) -> u32 {
    crc_fast::crc32_iscsi(&id.to_le_bytes())
}

const UNSWAPPED: [Table; TABLES as usize] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

#[derive(Serialize, Deserialize)]
struct StoredCausal {
    origin: Origin,
    complete: Vec<u8>,
    /// `None` if it equals `complete`.
    seen: Option<Vec<u8>>,
    is_syncing: bool,
}

impl From<Causal> for StoredCausal {
    fn from(Causal { origin, complete, seen, is_syncing }: Causal) -> StoredCausal {
        use trefoil_store::crdt::clock_to_bytes;
        let seen = (seen != complete).then(|| clock_to_bytes(&seen));
        StoredCausal { origin, complete: clock_to_bytes(&complete), seen, is_syncing }
    }
}

impl TryFrom<StoredCausal> for Causal {
    type Error = trefoil_store::record::DecodeError;

    fn try_from(stored: StoredCausal) -> Result<Causal, Self::Error> {
        use trefoil_store::crdt::clock_of_bytes;
        let StoredCausal { origin, complete, seen, is_syncing } = stored;
        let seen = clock_of_bytes(seen.as_ref().unwrap_or(&complete))?;
        Ok(Causal { origin, complete: clock_of_bytes(&complete)?, seen, is_syncing })
    }
}

/// `None`, unless databases were swapped.
mod tables_form {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{TABLES, Table, UNSWAPPED};

    type Tables = [Table; TABLES as usize];

    pub(super) fn serialize<S: Serializer>(tables: &Tables, out: S) -> Result<S::Ok, S::Error> {
        Some(tables).filter(|it| **it != UNSWAPPED).serialize(out)
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(input: D) -> Result<Tables, D::Error> {
        let tables = Option::<Tables>::deserialize(input)?.unwrap_or(UNSWAPPED);
        let is_permutation = UNSWAPPED.iter().all(|table| tables.contains(table));
        is_permutation.then_some(tables).ok_or_else(|| D::Error::custom("a table is missing"))
    }
}

/// The first and last group of each range.
mod slots_form {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use trefoil_cluster::state::{GROUP_SLOTS, GROUPS, SlotSet};

    pub(super) fn serialize<S: Serializer>(slots: &SlotSet, out: S) -> Result<S::Ok, S::Error> {
        let ranges = slots.ranges().into_iter();
        let ranges = ranges.map(|it| (it.start() / GROUP_SLOTS, it.end() / GROUP_SLOTS));
        ranges.collect::<Vec<_>>().serialize(out)
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(input: D) -> Result<SlotSet, D::Error> {
        let ranges = Vec::<(u16, u16)>::deserialize(input)?;
        let is_ordered = ranges.iter().flat_map(|&(first, last)| [first, last]).is_sorted();
        if !is_ordered || ranges.last().is_some_and(|(_, last)| *last >= GROUPS) {
            return Err(D::Error::custom("the slot ranges are not in order"));
        }
        Ok(ranges.into_iter().flat_map(|(first, last)| first..=last).collect())
    }
}
