//! The holdings in a shard's catalog: the slots for which its data is complete.

use trefoil_clock::{Position, ShardId};
use trefoil_cluster::sharding::{Holdings, SlotTable};
use trefoil_cluster::state::SlotSet;
use trefoil_store::Keyspace;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::txn::{Writer, change_catalog};

pub(crate) const HOLDINGS: &[u8] = b"holdings";
/// The shard that the last import came from, and its last record that the import includes.
pub(crate) const SOURCE: &[u8] = b"source";

/// The holdings that a shard's leader has logged, if any.
#[must_use]
pub fn stored_holdings(keyspace: &Keyspace) -> Option<Holdings> {
    decode_holdings(&keyspace.catalog().get(Namespace::Slots, HOLDINGS)?)
}

pub(crate) fn decode_holdings(bytes: &[u8]) -> Option<Holdings> {
    let ([last_import, words @ ..], []) = bytes.as_chunks::<8>() else { return None };
    let words: [[u8; 8]; 16] = words.try_into().ok()?;
    let slots = SlotSet::of_bits(words.map(u64::from_le_bytes));
    Some(Holdings { slots, last_import: u64::from_le_bytes(*last_import) })
}

/// The change in [`Namespace::Slots`] that stores holdings, or removes them.
#[must_use]
pub fn holdings_change(holdings: Option<Holdings>) -> Change {
    let encode = |it: Holdings| {
        [it.last_import].into_iter().chain(it.slots.bits()).flat_map(u64::to_le_bytes).collect()
    };
    Change { name: HOLDINGS.into(), value: holdings.map(encode) }
}

pub(super) fn source_change(shard: ShardId, end: Position) -> Change {
    Change { name: SOURCE.into(), value: postcard::to_vec(&(shard.0, end)).ok() }
}

pub(crate) fn decode_source(bytes: &[u8]) -> Option<(u32, Position)> {
    postcard::from_bytes(bytes).ok()
}

/// Whether the log shows the slots that the table gives to this shard. After an aborted migration
/// it briefly does not, and readers of the log would misjudge which slots a flush empties.
#[must_use]
pub fn has_logged_holdings(keyspace: &Keyspace, table: &SlotTable) -> bool {
    let stored = stored_holdings(keyspace).unwrap_or(Holdings::initial(table.own));
    stored.slots == table.holdings().slots
}

/// Logs the holdings that follow from the table, unless the catalog has them.
pub(super) fn log_holdings(keyspace: &Keyspace, writer: &mut Writer, table: &SlotTable) {
    let (stored, holdings) = (stored_holdings(keyspace), table.holdings());
    if stored == Some(holdings) {
        return;
    }
    let lost = stored.map_or(SlotSet::NONE, |stored| table.owned.without(stored.slots));
    let is_behind = stored.is_some_and(|stored| stored.last_import < holdings.last_import);
    if is_behind && !table.is_holding() && !lost.is_empty() {
        tracing::error!(
            "a forced failover has lost keys in slots {lost}; restore them from a backup"
        );
    }
    change_catalog(keyspace, writer, Namespace::Slots, &[holdings_change(Some(holdings))]);
}
