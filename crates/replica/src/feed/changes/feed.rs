//! Advances a cursor over all logs of the cluster, from any node.
//!
//! A cursor has a part for each shard in single-leader mode. In leaderless mode with `n`, it has a
//! part for each replica that it reads from. Otherwise it has one, for this node's log.

use std::cmp::Reverse;
use std::collections::VecDeque;

use trefoil_clock::{NodeId, RegionId, ShardId, Shards, SortedSet};
use trefoil_cluster::sharding::{Holdings, SlotTable};
use trefoil_cluster::state::{GROUP_SLOTS, SlotSet};
use trefoil_membership::table::State;
use trefoil_store::slot::SLOTS;

use super::position::{check_origin, lagging, lost, not_served};
use super::{Encoded, FeedError, Fetched, Query, Request, fetch_from_any_copy};
use crate::Replica;
use crate::feed::change_slots::{Causal, Cursor, Part};
use crate::merging::state::Merging;

/// The `log` of a part that no region or replica has read yet.
const NO_LOG: u32 = u32::MAX;

/// Access to the logs of this and other nodes.
pub trait Logs {
    /// Has a node answer a request. `None` is this node.
    ///
    /// # Errors
    /// The node's error, or [`FeedError::Unavailable`] if it cannot be reached.
    fn fetch(&mut self, node: Option<NodeId>, request: &Request) -> Result<Fetched, FeedError>;
}

/// Where a new cursor starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// At the first record.
    Beginning,
    /// After the last record.
    Now,
    /// Like `Now`, and with all existing keys.
    Snapshot,
}

/// The events of one round over all parts.
#[derive(Default, Debug)]
pub struct Batch {
    /// The events in RESP.
    pub events: Encoded,
    /// Their number.
    pub count: usize,
    /// Another round would make progress at once.
    pub has_more: bool,
    /// A query for keys has passed every record that the logs had when the round began.
    pub is_caught_up: bool,
}

/// Creates a cursor.
///
/// # Errors
/// A part of the cluster is unavailable.
pub fn start(replica: &Replica, logs: &mut dyn Logs, start: Start) -> Result<Cursor, FeedError> {
    let (table, copied) =
        (replica.sharding.table(), if start == Start::Snapshot { 0 } else { SLOTS });
    let whole = Part::at_start(replica.log_id(), SlotSet::ALL);
    if start == Start::Beginning {
        if table.is_some() {
            let text = "a sharded cluster cannot be read from 0; start with SNAPSHOT";
            return Err(FeedError::Invalid(text.into()));
        }
        let part = match replica.topology().merges() {
            true => Part { log: NO_LOG, causal: Some(Causal::default()), ..whole },
            false => whole,
        };
        return Ok(Cursor { copied, parts: vec![part], slot: None });
    }
    let own = replica.replication.identity().node;
    let sources: Vec<(Option<NodeId>, Part)> = if let Some(table) = &table {
        let source = |shard: &ShardId| (node_of(table, shard.0), whole.clone());
        table.leaders.keys().map(source).collect()
    } else if replica.topology().has_partitions() {
        let replicas =
            replica.merging.spread(Shards::DATA, None).ok_or_else(no_replica)?.into_iter();
        replicas
            .map(|(endpoint, shards)| {
                (Some(endpoint.node).filter(|it| *it != own), whole.within(shards))
            })
            .collect()
    } else {
        vec![(None, whole)]
    };
    let mut parts = Vec::new();
    for (node, part) in sources {
        parts.push(logs.fetch(node, &Request { part, query: None, copied, copy_end: 0 })?.part);
    }
    match is_partition(&parts) {
        true => Ok(Cursor { copied, parts, slot: None }),
        false => Err(FeedError::Unavailable("slots are moving between shards".into())),
    }
}

/// Checks that a cursor is from this cluster's history, as far as this leader can tell without
/// reading a log.
///
/// # Errors
/// It is not, or this leader cannot tell yet.
pub fn check_history(replica: &Replica, cursor: &Cursor) -> Result<(), FeedError> {
    check_cluster(replica, cursor)?;
    let (epochs, last) = (replica.replication.epochs(), replica.keyspace.sequencer().last_lsn());
    let checked = cursor.parts.iter().try_for_each(|part| {
        let is_own_shard = part.causal.is_none() && part.log == replica.log_id();
        if replica.has_rolled_back_part(part) {
            Err(FeedError::rolled_back())
        } else if is_own_shard && (!part.is_in(&epochs) || part.position.lsn > last) {
            Err(lost(part))
        } else {
            Ok(())
        }
    });
    if checked.is_err() && !replica.is_branch_committed() {
        let text = "this leader has not committed a record yet; check `trefoil status`";
        return Err(FeedError::Unavailable(text.into()));
    }
    checked
}

fn check_cluster(replica: &Replica, cursor: &Cursor) -> Result<(), FeedError> {
    cursor.parts.iter().try_for_each(|part| check_origin(replica, part))?;
    let parts = &cursor.parts[..];
    let logs: SortedSet<u32> = parts.iter().map(|part| part.log).collect();
    let is_well_formed = match replica.topology() {
        it if it.has_partitions() => is_partition(parts),
        it if it.merges() => parts.len() == 1 && is_partition(parts),
        _ => logs.len() == parts.len(),
    };
    is_well_formed.then_some(()).ok_or_else(FeedError::foreign)
}

/// Whether each hash slot is in exactly one part.
pub(super) fn is_partition(parts: &[Part]) -> bool {
    let covered = parts.iter().fold(SlotSet::NONE, |all, part| all.with(part.slots));
    let count: u32 = parts.iter().map(|part| part.slots.slot_count()).sum();
    covered == SlotSet::ALL && count == u32::from(SLOTS)
}

/// Reads the next events of every part, and advances the cursor past them.
///
/// # Errors
/// A part cannot continue, or none has events and one is unavailable. The cursor is unchanged.
pub fn read(
    replica: &Replica,
    logs: &mut dyn Logs,
    cursor: &mut Cursor,
    query: &Query,
) -> Result<Batch, FeedError> {
    match read_round(replica, logs, cursor, query)? {
        (_, batch, Some(error)) if batch.count == 0 && !batch.has_more => Err(error),
        (next, batch, _) => {
            *cursor = next;
            Ok(batch)
        }
    }
}

/// Checks that every part of a cursor can continue, on any node.
///
/// # Errors
/// One cannot, or is unavailable.
pub fn probe(replica: &Replica, logs: &mut dyn Logs, cursor: &Cursor) -> Result<(), FeedError> {
    // The events are dropped, so their order does not matter.
    let parts = cursor.parts.iter().map(|part| Part { awaits: None, ..part.clone() }).collect();
    let query = Query { count: 1, ..Query::default() };
    let (.., failure) = read_round(replica, logs, &Cursor { parts, ..cursor.clone() }, &query)?;
    failure.map_or(Ok(()), Err)
}

/// Returns the next cursor, the events, and the error of a part that was unavailable.
fn read_round(
    replica: &Replica,
    logs: &mut dyn Logs,
    cursor: &Cursor,
    query: &Query,
) -> Result<(Cursor, Batch, Option<FeedError>), FeedError> {
    let (table, mut parts) = (replica.sharding.table(), cursor.parts.clone());
    check_cluster(replica, cursor)?;
    for shard in table.iter().flat_map(|table| table.leaders.keys()) {
        if parts.iter().all(|part| part.log != shard.0) {
            parts.push(Part::at_start(shard.0, Holdings::initial(*shard).slots));
        }
    }
    let [count, bytes] = [query.count, query.bytes].map(|it| it.div_ceil(parts.len()));
    let query = Query { count, bytes, ..query.clone() };
    let mut round = Round {
        replica,
        logs,
        query,
        copied: cursor.copied,
        batch: Batch { is_caught_up: true, ..Batch::default() },
        failure: None,
    };
    if replica.topology().has_partitions() {
        for part in std::mem::take(&mut parts) {
            round.read_from_replicas(&replica.merging, &part, &mut parts)?;
        }
    } else {
        (0..parts.len()).try_for_each(|at| round.read_shard(table.as_deref(), &mut parts, at))?;
    }
    // A slot that is in no part has moved to a log that this round did not read far enough.
    round.batch.is_caught_up = round.batch.is_caught_up
        && round.failure.is_none()
        && round.copied == SLOTS
        && is_partition(&parts)
        && parts.iter().all(|part| part.awaits.is_none());
    Ok((Cursor { copied: round.copied, parts, slot: cursor.slot }, round.batch, round.failure))
}

struct Round<'r> {
    replica: &'r Replica,
    logs: &'r mut dyn Logs,
    /// The share of one part.
    query: Query,
    copied: u16,
    batch: Batch,
    /// Why a part could not be read this time.
    failure: Option<FeedError>,
}

impl Round<'_> {
    /// Reads a shard, or the only log of a cluster without shards.
    fn read_shard(
        &mut self,
        table: Option<&SlotTable>,
        parts: &mut [Part],
        at: usize,
    ) -> Result<(), FeedError> {
        if let Some((source, end)) = parts[at].awaits {
            match parts.iter().find(|part| part.log == source) {
                Some(part) if part.position >= end => {
                    if part.position.epoch > end.epoch
                        && let Err(error) = self.check_migration(table, &parts[at], source)
                    {
                        return self.defer(error);
                    }
                    parts[at].awaits = None;
                }
                // The source may have advanced in this round, or will report its own error.
                Some(_) => return Ok(()),
                None => return self.defer(FeedError::NoShard(source)),
            }
        }
        let part = &parts[at];
        let others = parts.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, it)| it);
        let is_awaited =
            |it: &Part| it.awaits.is_some_and(|(log, end)| log == part.log && part.position < end);
        let has_slots = |table: &SlotTable| table.data_shards().contains(&ShardId(part.log));
        let is_local = part.causal.is_some() || part.log == self.replica.log_id();
        let node = table.and_then(|table| node_of(table, part.log));
        // While two shards hold a slot, either copy may be stale.
        let sole = others.clone().fold(part.slots, |slots, other| slots.without(other.slots));
        // A member that leaves has sent its clients away, but only its log has their exact events.
        let (former, is_leaving) = former_member(self.replica, part).unzip();
        if is_leaving == Some(true)
            && let Ok(next) = self.fetch(former, part.clone(), sole)
        {
            (parts[at], self.batch.is_caught_up) = (next, false);
            return Ok(());
        }
        let mut result = match is_local || node.is_some() {
            true => self.fetch(node, part.clone(), sole),
            false => Err(FeedError::NoShard(part.log)),
        };
        // A follower can have less log than its leader.
        let leader = self.replica.replication.leader().and_then(|link| link.node);
        let lacks_log =
            |error: &FeedError| matches!(error, FeedError::Gap(_)) || *error == lagging();
        if is_local && leader.is_some() && result.as_ref().is_err_and(lacks_log) {
            result = self.fetch(leader, part.clone(), sole);
        }
        // A member has no log from before it joined.
        if former.is_some() && matches!(result, Err(FeedError::Gap(_))) {
            result = self.fetch(former, part.clone(), sole).or(result);
        }
        let is_needed = || {
            !part.slots.is_empty() || others.clone().any(is_awaited) || table.is_some_and(has_slots)
        };
        match result {
            Ok(next) => {
                let has_advanced = next.position != part.position;
                self.batch.has_more |= has_advanced && others.clone().any(is_awaited);
                parts[at] = next;
                Ok(())
            }
            Err(error) if error.is_transient() && !is_needed() => Ok(()),
            Err(error) => self.defer(error),
        }
    }

    /// Fails if a failover of `source` has lost records whose writes moved to the part's shard.
    fn check_migration(
        &mut self,
        table: Option<&SlotTable>,
        part: &Part,
        source: u32,
    ) -> Result<(), FeedError> {
        let request = Request { part: part.clone(), query: None, copied: self.copied, copy_end: 0 };
        let mut ask = |shard| {
            let leader = table.and_then(|table| table.leaders.get(&ShardId(shard)));
            let node = leader.ok_or(FeedError::NoShard(shard))?.node;
            let is_own = node == self.replica.replication.identity().node;
            self.logs.fetch((!is_own).then_some(node), &request).map(drop)
        };
        match ask(source) {
            Err(FeedError::LostBranch(_)) => ask(part.log),
            result => result,
        }
    }

    /// Reads a part from its replica or, failing that, from others. The results go to `parts`.
    fn read_from_replicas(
        &mut self,
        merging: &Merging,
        part: &Part,
        parts: &mut Vec<Part>,
    ) -> Result<(), FeedError> {
        let (map, last, mut left) = (merging.map(), RegionId(part.log), part.shards());
        let mut members: Vec<RegionId> = map.others().chain([map.own()]).collect();
        let share = |member| merging.served_by(member).among(left).len();
        members.sort_by_key(|&it| (it != last, Reverse(share(it)), it != map.own()));
        let mut failure: Option<FeedError> = None;
        // The last replica's log continues for a while even in the shards that it has given up.
        let has_given_up = members[0] == last && !merging.served_by(last).includes(left);
        let former = has_given_up.then_some((last, left));
        let mut attempts: VecDeque<_> = former
            .into_iter()
            .chain(members.iter().map(|it| (*it, merging.served_by(*it))))
            .collect();
        while let Some((member, served)) = attempts.pop_front() {
            let shards = served.among(left);
            if shards.is_empty() {
                continue;
            }
            let some = part.within(shards);
            let endpoint = merging.endpoint(member).filter(|_| member != map.own());
            let result = match endpoint.filter(|_| merging.link(member).is_up) {
                None if member != map.own() => Err(no_replica()),
                endpoint => {
                    self.fetch(endpoint.map(|endpoint| endpoint.node), some.clone(), some.slots)
                }
            };
            let error = match result {
                Ok(next) => {
                    add_part(parts, next);
                    left = left.without(shards);
                    continue;
                }
                Err(error) => error,
            };
            // At the cursor's time, the member may have had only some of these shards.
            if shards.len() > 1 && matches!(error, FeedError::Gap(_)) {
                let halves = split(shards, merging.served_by(member)).map(|it| (member, it));
                if member != last {
                    attempts.extend(halves);
                } else if error == not_served() {
                    halves.into_iter().for_each(|half| attempts.push_front(half));
                }
            }
            failure = Some(error.after(failure));
        }
        if left.is_empty() {
            return Ok(());
        }
        parts.push(part.within(left));
        self.defer(failure.unwrap_or_else(no_replica))
    }

    /// Adds a part's next events to the batch. The snapshot may continue in `copyable`.
    fn fetch(
        &mut self,
        node: Option<NodeId>,
        part: Part,
        copyable: SlotSet,
    ) -> Result<Part, FeedError> {
        let groups = self.copied / GROUP_SLOTS..SLOTS / GROUP_SLOTS;
        let end = groups.clone().find(|group| !copyable.has_group(*group)).unwrap_or(groups.end);
        let query = Some(self.query.clone());
        let request = Request { part, query, copied: self.copied, copy_end: end * GROUP_SLOTS };
        let Fetched { part, copied, has_more, count, is_caught_up, events } = match node {
            Some(_) => self.logs.fetch(node, &request)?,
            None => fetch_from_any_copy(self.replica, self.logs, &request)?,
        };
        self.batch.events.append(events);
        self.batch.count += count;
        self.batch.has_more |= has_more;
        self.batch.is_caught_up &= is_caught_up;
        self.copied = copied;
        Ok(part)
    }

    /// Lets the other parts continue if this one may recover.
    fn defer(&mut self, error: FeedError) -> Result<(), FeedError> {
        if !error.is_transient() {
            return Err(error);
        }
        self.failure.get_or_insert(error);
        Ok(())
    }
}

/// Divides shards into those that a member serves and the others or, failing that, into halves.
fn split(shards: Shards, served: Shards) -> [Shards; 2] {
    let first = Some(shards.among(served)).filter(|it| !it.is_empty() && *it != shards);
    let first = first.unwrap_or_else(|| shards.iter().take(shards.len() / 2).collect());
    [first, shards.without(first)]
}

/// Adds a part, or joins it with one at the same place of the same replica's log.
fn add_part(parts: &mut Vec<Part>, part: Part) {
    let place = |it: &Part| (it.log, it.position, it.causal.as_ref().map(|it| it.is_syncing));
    let Some(same) = parts.iter_mut().find(|it| place(it) == place(&part)) else {
        return parts.push(part);
    };
    same.slots = same.slots.with(part.slots);
    if let (Some(same), Some(causal)) = (&mut same.causal, &part.causal) {
        same.complete.join(&causal.complete);
        same.seen.join(&causal.seen);
    }
}

/// The leader of the other region or replica that a part is from, and whether that is leaving.
fn former_member(replica: &Replica, part: &Part) -> Option<(NodeId, bool)> {
    let (merging, member) = (&replica.merging, RegionId(part.log));
    let node = merging
        .endpoint(member)
        .filter(|_| member != merging.map().own() && merging.link(member).is_up)?
        .node;
    let view = replica.control_plane.live.view();
    Some((node, view.is_some_and(|view| view.table.state_of(node) == State::Leaving)))
}

/// The leader of another shard.
fn node_of(table: &SlotTable, shard: u32) -> Option<NodeId> {
    table.leaders.get(&ShardId(shard)).filter(|_| shard != table.own.0).map(|leader| leader.node)
}

fn no_replica() -> FeedError {
    FeedError::Unavailable("no replica of some keys is reachable".into())
}
