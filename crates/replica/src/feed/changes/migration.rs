//! Detects changes that reached a shard by migration, but that no log has any more.
//!
//! The feed takes a moved key's changes from the source's log, and skips the target's copy. Under
//! `async`, a failover can cut the end of that log after the migration has committed.

use trefoil_clock::{Lsn, Position};
use trefoil_cluster::sharding::Holdings;
use trefoil_log::Disk;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::{Effect, Note};

use super::FeedError;
use super::position::committed;
use super::records::Records;
use crate::Replica;
use crate::feed::change_slots::Part;
use crate::single_leader::slots::{HOLDINGS, decode_holdings};

/// Checks a target's part that awaits record `end` of shard `source`.
///
/// The source answers LOSTBRANCH if it has lost that record. The target then answers GAP, unless
/// the migration was aborted.
pub(super) fn check<D: Disk>(
    replica: &Replica,
    records: &mut Records<D>,
    part: &Part,
    (source, end): (u32, Position),
) -> Result<(), FeedError> {
    if replica.log_id() == part.log {
        return match was_aborted(replica, records, part.position.lsn)? {
            true => Ok(()),
            false => Err(FeedError::Gap(format!(
                "a failover of shard {source} lost the log of writes that moved to shard {}",
                part.log
            ))),
        };
    }
    let is_later = records.epochs.last().is_some_and(|last| last.epoch > end.epoch);
    if replica.log_id() != source || !is_later {
        return Err(FeedError::Unavailable(format!("this node lags behind shard {source}")));
    }
    match records.epochs.position(end.lsn) == end {
        true => Ok(()),
        false => Err(FeedError::LostBranch(format!("record {} was lost in a failover", end.lsn))),
    }
}

/// Whether the import that record `seal` completed was given up. The next holdings show that.
fn was_aborted<D: Disk>(
    replica: &Replica,
    records: &mut Records<D>,
    seal: Lsn,
) -> Result<bool, FeedError> {
    // If the table shows a second attempt, the leader has already committed the end of the first.
    let table = replica.sharding.table().filter(|_| replica.replication.is_leading());
    let (end, mut sealed) = (committed(replica)?, None::<Holdings>);
    for after in seal.0.saturating_sub(1)..end.0 {
        let (_, effects) = records.next(replica, Lsn(after), end)?;
        match (sealed, logged_holdings(effects)?) {
            (Some(sealed), Some(next)) => return Ok(next.last_import < sealed.last_import),
            (_, holdings) => sealed = sealed.or(holdings),
        }
    }
    match sealed.zip(table) {
        Some((sealed, table)) if sealed.slots.without(table.owned).is_empty() => Ok(false),
        _ => Err(FeedError::Unavailable("slots are moving between shards".into())),
    }
}

fn logged_holdings(mut effects: &[u8]) -> Result<Option<Holdings>, FeedError> {
    while !effects.is_empty() {
        if let Effect::Note(Note::Catalog { entries }) = Effect::decode(&mut effects)? {
            let mut entries = entries.iter();
            let entry = entries.find(|it| it.namespace == Namespace::Slots && it.name == HOLDINGS);
            return Ok(entry.and_then(|it| decode_holdings(it.value?)));
        }
    }
    Ok(None)
}
