//! Places a cursor in this node's log: at its end, where the cursor was, or where a cursor from
//! another region or replica can continue.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Lsn, Position, RegionId, Shards, VersionVector};
use trefoil_cluster::sharding::Holdings;
use trefoil_cluster::state::SlotSet;
use trefoil_log::Disk;
use trefoil_store::catalog::Namespace;
use trefoil_store::crdt::{RegionProgress, clock_of_bytes};
use trefoil_store::record::{Effect, Note, Stamp};

use super::records::Records;
use super::{FeedError, Reading};
use crate::Replica;
use crate::feed::change_slots::{Causal, Goal, Part, Search, fold_id};
use crate::merging::operations::SUPERSEDED_AFTER_MS;
use crate::single_leader::slots::stored_holdings;
use crate::storage::committed_log;

/// A search reads at least this much log between two looks at the time.
const SEARCH_STEP_BYTES: usize = 64 << 10;

/// The last record that is committed, in the log's files and applied.
pub(super) fn committed(replica: &Replica) -> Result<Lsn, FeedError> {
    let text = "this node has no committed data now; check `trefoil status`";
    let committed =
        committed_log::end(replica).ok_or_else(|| FeedError::Unavailable(text.into()))?;
    if is_planted(Defect::FeedReadsUncommitted) {
        return Ok(replica.log.appended());
    }
    Ok(committed.min(replica.keyspace.sequencer().last_lsn()))
}

/// Waits until a record is committed.
pub(super) fn await_commit(
    replica: &Replica,
    lsn: Lsn,
    wait: &mut dyn FnMut() -> bool,
) -> Result<(), FeedError> {
    while committed(replica)? < lsn {
        if !wait() {
            let text = format!("record {lsn} is not committed yet; check `trefoil status`");
            return Err(FeedError::Unavailable(text));
        }
    }
    Ok(())
}

/// Fails unless this node has the current data of all leaderless shards of a part.
pub(super) fn check_served(replica: &Replica, part: &Part) -> Result<(), FeedError> {
    match replica.keyspace.holdings() {
        Some(holdings) if !holdings.serves.includes(part.shards()) => Err(not_served()),
        _ => Ok(()),
    }
}

pub(super) fn not_served() -> FeedError {
    FeedError::Gap("no replica has the log of these keys from the cursor on".into())
}

/// The time of a cursor at the end of the log. It never precedes a record that the cursor covers.
pub(super) fn time_at_end(replica: &Replica, now_ms: u64) -> u64 {
    now_ms.max(replica.keyspace.sequencer().last().hlc.millis())
}

/// Moves a part to the last record.
pub(super) fn move_to_end(
    replica: &Replica,
    part: &mut Part,
    wait: &mut dyn FnMut() -> bool,
) -> Result<Lsn, FeedError> {
    let (keyspace, shards) = (&replica.keyspace, replica.shards_of(part));
    let layout = || (keyspace.catalog().version(Namespace::Slots), keyspace.names());
    // A record that changes the layout is numbered before it has done so. It runs alone, or holds
    // the catalog's lock.
    let settled = || replica.in_changes_seat(|| (stored_holdings(keyspace), layout()));
    let before = settled();
    let progress = keyspace.standing();
    let end = keyspace.sequencer().last_lsn();
    part.causal = progress.map(|RegionProgress { origin, clock, .. }| {
        let (complete, seen) = (clock.within(shards), keyspace.seen(shards));
        Causal { origin, complete, seen, is_syncing: false }
    });
    await_commit(replica, keyspace.sequencer().last_lsn(), wait)?;
    check_served(replica, part)?;
    let changed = || FeedError::Unavailable("databases or slots are being moved".into());
    let (holdings, (_, (tables, _))) =
        settled().filter(|it| Some(*it) == before).ok_or_else(changed)?;
    part.tables = tables;
    if part.causal.is_none() {
        part.slots = holdings.unwrap_or(Holdings::initial(replica.sharding.shard())).slots;
    }
    Ok(end)
}

/// Fails if a part is from another cluster. All shards have the same cluster id, but regions do
/// not.
pub(super) fn check_origin(replica: &Replica, part: &Part) -> Result<(), FeedError> {
    let merges = replica.topology().merges();
    let expected = match merges && part.log != replica.log_id() {
        true => replica.merging.cluster_of(RegionId(part.log)),
        false => Some(replica.replication.cluster()),
    };
    let is_other = part.cluster != 0 && expected.is_some_and(|id| part.cluster != fold_id(id.0));
    match is_other || part.causal.is_some() != merges {
        // A witness, or a node that has yet to join, has a cluster id of its own.
        true => committed(replica).and(Err(FeedError::foreign())),
        false => Ok(()),
    }
}

/// Returns the record of this node's log after which a part continues.
pub(super) fn locate<D: Disk>(
    replica: &Replica,
    records: &mut Records<D>,
    part: &mut Part,
    reading: &mut Reading<'_>,
) -> Result<Lsn, FeedError> {
    let (lsn, is_own) = (part.position.lsn, part.log == replica.log_id());
    check_origin(replica, part)?;
    if replica.has_rolled_back_part(part) {
        return Err(FeedError::rolled_back());
    }
    let is_beyond =
        replica.replication.is_leading() && lsn > replica.keyspace.sequencer().last_lsn();
    match part.is_in(&records.epochs) {
        _ if !is_own && part.causal.is_none() => {
            Err(FeedError::Unavailable(format!("this node is not in shard {}", part.log)))
        }
        _ if !is_own && is_stranger(replica, part, reading.now_ms) => Err(FeedError::foreign()),
        _ if !is_own => switch(replica, records, part, reading),
        true if !is_beyond => check_seen(replica, part).map(|()| lsn),
        false if !part.is_cut_from(&records.epochs) && !has_superseded(replica, part, reading)? => {
            Err(lagging())
        }
        _ if part.causal.is_none() => Err(lost(part)),
        _ => check_seen(replica, part).and_then(|()| switch(replica, records, part, reading)),
    }
}

/// Whether a part is from a member that this node would long have known if it were in this cluster.
fn is_stranger(replica: &Replica, part: &Part, now_ms: u64) -> bool {
    let is_known =
        replica.topology().merges() && replica.members().all().any(|id| id.0 == part.log);
    !is_known && part.cluster != 0 && now_ms > part.time.ms + SUPERSEDED_AFTER_MS
}

pub(super) fn lost(part: &Part) -> FeedError {
    let Position { epoch, lsn } = part.position;
    FeedError::LostBranch(format!(
        "record {lsn} of epoch {epoch} was lost in a failover or a crash"
    ))
}

/// Whether this node leads a history that has continued without a cursor of a newer epoch.
///
/// A lease rules out a newer leader. After a manual failover, a leader in an older epoch is either
/// the successor or a former leader that is unaware of its replacement. It counts as the successor
/// once it has committed a record that is newer than the cursor, or has led for long after that.
fn has_superseded(
    replica: &Replica,
    part: &Part,
    reading: &mut Reading<'_>,
) -> Result<bool, FeedError> {
    let last = replica.keyspace.sequencer().last();
    let has_continued = replica.topology().is_managed()
        || last.hlc.millis() > part.time.ms
        || reading.now_ms > part.time.ms + SUPERSEDED_AFTER_MS;
    if !replica.replication.is_leading() || !has_continued {
        return Ok(false);
    }
    await_commit(replica, last.lsn, reading.wait).map(|()| true)
}

/// Fails unless this log has all that the consumer got from it. That includes copies that were
/// ahead of the cursor's position.
fn check_seen(replica: &Replica, part: &Part) -> Result<(), FeedError> {
    let Some(causal) = &part.causal else { return Ok(()) };
    let clock = replica.keyspace.seen(Shards::ALL);
    let served = replica.keyspace.holdings().map_or(Shards::ALL, |holdings| holdings.serves);
    let seen = causal.seen.ends().filter(|dot| served.has(dot.origin.shard()));
    let missing: Vec<_> = seen.filter(|dot| !clock.covers(*dot)).collect();
    // Other members send their own writes again, and a write quorum returns this member's.
    let is_lost = missing.iter().any(|dot| dot.origin.region() == replica.members().own())
        && replica.replication.is_leading()
        && replica.quorums().writes <= 1;
    match missing.is_empty() {
        true => Ok(()),
        false if is_lost => {
            Err(FeedError::LostBranch("delivered writes were lost in a failover or a crash".into()))
        }
        false => Err(incomplete(replica, missing.into_iter())),
    }
}

/// The error for a cursor that covers the writes up to `ends`, some of which this replica lacks. It
/// is final if one of them can no longer arrive.
fn incomplete(replica: &Replica, ends: impl Iterator<Item = Dot>) -> FeedError {
    match replica.merging.find_lost(replica, ends) {
        Some(dot) => FeedError::LostBranch(format!(
            "member {} has lost delivered writes that it had not replicated",
            replica.members().name(dot.origin.region())
        )),
        None => lagging(),
    }
}

/// The cursor is ahead of this node. Only a leader can tell whether that will last.
pub(super) fn lagging() -> FeedError {
    FeedError::Unavailable(
        "this replica has not received all changes that the cursor covers".into(),
    )
}

/// Moves a part from another log to the last progress report that the consumer is known to have
/// passed.
fn switch<D: Disk>(
    replica: &Replica,
    records: &mut Records<D>,
    part: &mut Part,
    reading: &Reading<'_>,
) -> Result<Lsn, FeedError> {
    let (shards, old) = (replica.shards_of(part), part.causal.take().unwrap_or_default());
    check_served(replica, part)?;
    if !replica.keyspace.clock().includes(&old.seen) {
        return Err(incomplete(replica, old.seen.ends()));
    }
    let (lsn, origin, complete) =
        last_report_within(replica, records, &old.complete, shards, reading)?;
    part.time.fingerprint = 0;
    let is_syncing = !complete.includes(&old.seen);
    part.causal = Some(Causal { origin, complete, seen: old.seen, is_syncing });
    Ok(lsn)
}

/// A search that runs out of time fails, and the next one for the same cursor continues it.
fn last_report_within<D: Disk>(
    replica: &Replica,
    records: &mut Records<D>,
    known: &VersionVector,
    shards: Shards,
    reading: &Reading<'_>,
) -> Result<(Lsn, trefoil_clock::Origin, VersionVector), FeedError> {
    let (end, is_divided) = (committed(replica)?, replica.keyspace.holdings().is_some());
    let floor = replica.changes_floor();
    let hint = replica.keyspace.reached_by(known, shards).filter(|lsn| *lsn > floor);
    let empty = Causal::default();
    let mut found =
        (floor == Lsn::ZERO && !is_divided).then_some((floor, empty.origin, empty.complete));
    if hint.is_some_and(|lsn| lsn > end) {
        return Err(FeedError::Unavailable(
            "this node's latest records are not committed yet".into(),
        ));
    }
    let mut after = hint.map_or(floor, |lsn| Lsn(lsn.0 - 1));
    let goal = Goal { known: known.clone(), shards, epochs: records.epochs.clone() };
    let searches = &replica.change_slots.searches;
    if let Some(search) = searches.take(&goal).filter(|it| it.after > after) {
        after = search.after;
        found = search.found.filter(|(lsn, ..)| *lsn >= floor);
    }
    let mut step_bytes = 0;
    while after < end {
        if step_bytes >= SEARCH_STEP_BYTES {
            step_bytes = 0;
            if (reading.is_late)() {
                searches.suspend(goal, Search { after, found });
                let text = "this replica is still searching its log for the cursor's position";
                return Err(FeedError::Unavailable(text.into()));
            }
        }
        let (stamp, mut effects) = records.next(replica, after, end)?;
        step_bytes += effects.len() + size_of::<Stamp>();
        after = stamp.lsn;
        let first = (!effects.is_empty()).then(|| Effect::decode(&mut effects)).transpose()?;
        // A report during a state transfer does not cover the stripes that have arrived so far.
        if let Some(Effect::Note(Note::State { clock, stripe, .. })) = first
            && shards.has(replica.keyspace.shard_of(stripe.into()))
            && !known.includes_within(&clock_of_bytes(clock)?, shards)
        {
            break;
        }
        let Some(Effect::Note(note @ Note::Progress { .. })) = first else { continue };
        let RegionProgress { origin, clock, holdings, .. } = RegionProgress::decode(&note)?;
        if !known.includes_within(&clock, shards) {
            break;
        }
        let is_served = !is_divided || holdings.serves.includes(shards);
        found = is_served.then(|| (after, origin, clock.within(shards)));
    }
    found.ok_or_else(FeedError::short_log)
}

/// The hash slots of a flush, unless it empties the whole database.
pub(super) fn flushed_slots(part: &Part) -> Option<String> {
    (part.slots != SlotSet::ALL).then(|| part.slots.to_string())
}
