//! Reads a slot's events from other nodes, if this node's log no longer has them.
//!
//! Every node keeps the log that the slots need, but a repair discards it up to the damage. The
//! leader then has its followers answer, or the other members in the merging modes. A slot is lost
//! only once all of them have reported a gap, which a periodic probe finds out without a consumer.
//!
//! A request is passed on a bounded number of times: a follower answers it by itself, and a member
//! asks other members only about a position in its own log.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId};

use super::feed::Logs;
use super::{FeedError, Fetched, Request};
use crate::Replica;
use crate::feed::change_slots::{Finding, Reach, Slot};
use crate::single_leader::replication::FollowerState;
use crate::sync::lock;

/// The ticks between two probes, which is 5 seconds, or 1 while a node is unavailable.
const PROBE_TICKS: u32 = 50;
const RETRY_TICKS: u32 = 10;

/// Answers a request from this node's log or, if a slot needs what that lacks, from another copy.
///
/// # Errors
/// The gap, if all other copies have one too. Otherwise the reason why one did not answer.
pub fn fetch_from_any_copy(
    replica: &Replica,
    logs: &mut (impl Logs + ?Sized),
    request: &Request,
) -> Result<Fetched, FeedError> {
    let mut failure = match logs.fetch(None, request) {
        Err(gap @ FeedError::Gap(_)) if replica.lacks_retained_log() => gap,
        result => return result,
    };
    let mut copies = replica.followers_with_log();
    // With partitions, the reader chooses among the replicas of each.
    if request.part.log == replica.log_id() && !replica.topology().has_partitions() {
        copies.extend(replica.other_members());
    }
    for node in copies {
        let down = || FeedError::Unavailable("it is not connected".into());
        match node.ok_or_else(down).and_then(|node| logs.fetch(Some(node), request)) {
            Ok(fetched) => return Ok(fetched),
            Err(FeedError::Unavailable(cause)) => {
                failure = FeedError::Unavailable(format!(
                    "this node's log lacks the changes, and a node that may have them is \
                     unavailable ({cause}); bring it back, or read from it directly"
                ));
            }
            Err(_) => {}
        }
    }
    Err(failure)
}

impl Replica {
    /// Whether this node's log starts too late for a slot, and nothing else is wrong with the slot.
    #[must_use]
    pub fn lacks_log_of(&self, slot: &Slot) -> bool {
        self.need(&slot.cursor).is_short
    }

    /// Whether it is time to find out if another node has the log of a slot.
    #[must_use]
    pub fn should_probe(&self, slot: &Slot) -> bool {
        matches!(self.finding(slot), None | Some(Finding::Probed(_, 0)))
            && self.lacks_log_of(slot)
            && self.has_other_copies()
    }

    /// Records the result of [`super::feed::probe`].
    pub fn on_probed(&self, slot: &Slot, result: Result<(), FeedError>) {
        let finding = match result {
            Ok(()) => Finding::Probed(Reach::Readable, PROBE_TICKS),
            Err(FeedError::Unavailable(cause)) => Finding::Probed(in_doubt(cause), RETRY_TICKS),
            Err(_) => Finding::Probed(Reach::Lost, PROBE_TICKS),
        };
        lock(&self.change_slots.findings).insert(slot.id, finding);
    }

    pub(crate) fn reach(&self, slot: &Slot) -> Reach {
        let need = self.need(&slot.cursor);
        if !need.is_lost {
            return Reach::Readable;
        }
        match self.finding(slot) {
            _ if !need.is_short || !self.has_other_copies() => Reach::Lost,
            Some(Finding::Probed(reach, _)) => reach,
            Some(Finding::Overrun) => Reach::Lost,
            None => {
                in_doubt("this node's log lacks the changes, and it is asking the others".into())
            }
        }
    }

    /// Notes the slots that are beyond their limit while the log can still tell, and counts a tick.
    pub(crate) fn review_other_copies(&self) {
        let bytes_max = self.settings.replication.changes_max_retained_log.load(Relaxed);
        let slots = self.change_slots();
        let needs = Vec::from_iter(slots.iter().map(|slot| {
            let need = self.need(&slot.cursor);
            (slot.id, need.is_short, !need.is_lost && self.log.bytes_after(need.after) > bytes_max)
        }));
        let mut findings = lock(&self.change_slots.findings);
        findings.retain(|id, finding| {
            if let Finding::Probed(_, ticks) = finding {
                *ticks = ticks.saturating_sub(1);
            }
            needs.iter().any(|(slot, is_short, _)| slot == id && *is_short)
        });
        for (id, ..) in needs.into_iter().filter(|(.., is_overrun)| *is_overrun) {
            findings.insert(id, Finding::Overrun);
        }
    }

    fn finding(&self, slot: &Slot) -> Option<Finding> {
        lock(&self.change_slots.findings).get(&slot.id).cloned()
    }

    /// Whether other nodes keep log for a slot that this node lacks. For a slot in another member's
    /// log, this node knows only that it needs all the log that there is.
    fn lacks_retained_log(&self) -> bool {
        let (floor, merges) = (self.changes_floor(), self.topology().merges());
        self.change_slots().iter().any(|slot| {
            let need = self.need(&slot.cursor);
            (need.is_short || (merges && need.after == floor && floor > Lsn::ZERO))
                && !matches!(self.finding(slot), Some(Finding::Overrun))
        })
    }

    fn has_other_copies(&self) -> bool {
        self.replication.leader().is_some()
            || !self.followers_with_log().is_empty()
            || !self.other_members().is_empty()
    }

    /// A leader's followers, each as `None` if it is away. One that needs a full sync does not
    /// count, because that replaces its log.
    fn followers_with_log(&self) -> Vec<Option<NodeId>> {
        if !self.replication.is_leading() {
            return Vec::new();
        }
        let (rows, own) = (self.replication.followers(), self.replication.identity().node);
        let known = rows.iter().filter_map(|row| match row.state {
            FollowerState::CatchingUp | FollowerState::Streaming => Some(Some(row.node)),
            FollowerState::Detached => Some(None),
            FollowerState::Snapshot { .. } | FollowerState::Lost => None,
        });
        let members = self.replication.members().into_iter();
        let unseen = members.filter(|it| *it != own && rows.iter().all(|row| row.node != *it));
        known.chain(unseen.map(|_| None)).collect()
    }

    /// The other regions' leaders or the other leaderless nodes, each as `None` if it is away.
    fn other_members(&self) -> Vec<Option<NodeId>> {
        if !self.topology().merges() || !self.replication.is_leading() {
            return Vec::new();
        }
        let merging = &self.merging;
        let node = |it| merging.endpoint(it).filter(|_| merging.link(it).is_up).map(|it| it.node);
        merging.map().others().map(node).collect()
    }
}

fn in_doubt(cause: String) -> Reach {
    Reach::InDoubt(FeedError::Unavailable(cause).to_string())
}
