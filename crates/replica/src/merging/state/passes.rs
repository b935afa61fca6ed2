//! Schedules the comparison with the other members ([`Check::Members`]) and reports its results.
//!
//! A pass compares every stripe with every peer that shares it, and is spread over
//! `scrub-interval`. Each peer has its own cursor. A peer that is unavailable is retried until the
//! pass is overdue, so a short outage does not make the pass unverified.
//!
//! After a mismatch, one differing key is rechecked often. Once it agrees, all stripes that had a
//! mismatch are compared again, and the fault clears if they agree too.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Weak;

use trefoil_clock::{RegionId, SortedMap};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::Table;

use super::RequestedPass;
use crate::repair::scrub::state::{Check, ScrubStatus};

/// How long a comparison waits for a peer, a lock or a key that keeps changing.
pub(crate) const TIMEOUT_MS: u64 = 5_000;
const RETRY_MS_MIN: u64 = 500;
const RETRY_MS_MAX: u64 = 60_000;
const END: u16 = STRIPES as u16;

/// A key's table and name.
pub(crate) type KeyName = (Table, Box<[u8]>);

/// The next thing to compare with a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Task {
    Stripes(Range<u16>),
    Key(KeyName),
}

/// The result of a [`Task`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Same,
    /// Both members have applied the same writes to this key, but store different values.
    Differs(KeyName),
    /// All keys agree except for some that kept changing, such as one in this hash slot.
    Busy(u16),
    /// The task may succeed later. The text says why it did not.
    Failed(&'static str),
}

/// The schedule. Times are monotonic unless they are named `wall_ms`.
#[derive(Default)]
pub(crate) struct Passes {
    peers: SortedMap<RegionId, PeerState>,
    /// The current pass, or else the last one.
    pass: Option<Pass>,
    interval_ms: u64,
    /// The passes that commands wait for, oldest first. Their tasks precede all others.
    pub(crate) requested: Vec<Weak<RequestedPass>>,
}

#[derive(Clone, Copy)]
struct Pass {
    started_ms: u64,
    /// The first stripe. It is 0 unless the pass continues one from before a restart.
    from: u16,
    request: Option<u64>,
    has_ended: bool,
}

impl Pass {
    fn due_ms(self, stripe: u16, interval_ms: u64) -> u64 {
        let stripes = u64::from(stripe.saturating_sub(self.from));
        self.started_ms + interval_ms.saturating_mul(stripes) / u64::from(END)
    }
}

#[derive(Default)]
struct PeerState {
    name: String,
    /// The first stripe that the pass has not reached.
    next: u16,
    /// The first stripe that the pass could not compare, and the reason.
    gap: Option<(u16, String)>,
    running: Option<Running>,
    /// The last time at which the link could carry a comparison.
    available_ms: u64,
    failing_since_ms: Option<u64>,
    retry_at_ms: u64,
    /// The stripes of the tasks that found a mismatch. The peer has a fault unless this is empty.
    suspect_stripes: BTreeSet<u16>,
    differing_key: Option<KeyName>,
    recheck_at_ms: u64,
}

struct Running {
    task: Task,
    started_ms: u64,
    /// The task belongs to the current pass.
    advances: bool,
}

impl Passes {
    /// Sets the members that share data with this one. A follower has none.
    pub(crate) fn set_peers(
        &mut self,
        status: &ScrubStatus,
        peers: &[(RegionId, &str)],
        now_ms: u64,
    ) {
        self.peers.retain(|id, peer| {
            let stays = peers.iter().any(|(other, _)| other == id);
            if !stays {
                status.update(Check::Members, |it| it.faults.remove(&peer.name));
            }
            stays
        });
        for &(id, name) in peers {
            let new =
                || PeerState { name: name.into(), available_ms: now_ms, ..Default::default() };
            self.peers.entry(id).or_insert_with(new);
        }
    }

    /// Starts and ends passes, and publishes their progress.
    pub(crate) fn tick(
        &mut self,
        status: &ScrubStatus,
        interval_ms: u64,
        now_ms: u64,
        wall_ms: u64,
    ) {
        self.interval_ms = interval_ms;
        let requested = status.requested();
        let (answered, position) = status.update(Check::Members, |it| {
            it.applies = !self.peers.is_empty();
            it.total = END.into();
            (it.answered, it.position)
        });
        if self.peers.is_empty() {
            self.pass = None;
            return status.decline(Check::Members, requested);
        }
        let is_next_due = |it: Pass| it.has_ended && now_ms >= it.due_ms(END, interval_ms);
        if requested > answered && self.pass.is_none_or(|it| it.has_ended || it.request.is_none()) {
            self.start(0, Some(requested), now_ms);
        } else if interval_ms > 0 && self.pass.is_none_or(is_next_due) {
            self.start(
                u16::try_from(position).ok().filter(|it| *it < END).unwrap_or(0),
                None,
                now_ms,
            );
        }
        if self.is_due(END, now_ms) {
            self.peers.values_mut().for_each(|peer| peer.skip_if_unavailable(now_ms));
        }
        self.publish(status, wall_ms);
    }

    fn start(&mut self, from: u16, request: Option<u64>, now_ms: u64) {
        self.pass = Some(Pass { started_ms: now_ms, from, request, has_ended: false });
        for peer in self.peers.values_mut() {
            peer.next = from;
            peer.gap = None;
            peer.failing_since_ms = None;
            peer.retry_at_ms = 0;
            peer.recheck_at_ms = 0;
            peer.running.iter_mut().for_each(|running| running.advances = false);
        }
    }

    /// Whether a pass is running and should have reached `stripe`.
    fn is_due(&self, stripe: u16, now_ms: u64) -> bool {
        self.pass.filter(|pass| !pass.has_ended).is_some_and(|pass| {
            pass.request.is_some()
                || (self.interval_ms > 0 && now_ms >= pass.due_ms(stripe, self.interval_ms))
        })
    }

    fn publish(&mut self, status: &ScrubStatus, wall_ms: u64) {
        let Some(pass) = self.pass.as_mut().filter(|pass| !pass.has_ended) else { return };
        pass.has_ended = self.peers.values().all(|peer| peer.next == END);
        // Gaps and faults are not stored, so a restart must resume before the first of them.
        let verified = self.peers.values().map(PeerState::verified_until).min().unwrap_or(0);
        if !pass.has_ended {
            // A task that makes no progress times out, so a running one counts as activity.
            let is_active = self.peers.values().any(|peer| peer.running.is_some());
            return status.update(Check::Members, |it| {
                it.position = verified.into();
                it.activity += u64::from(is_active);
            });
        }
        let gaps = self.peers.values().filter_map(|peer| {
            Some(format!("not fully compared with \"{}\": {}", peer.name, peer.gap.as_ref()?.1))
        });
        let gaps: Vec<String> = gaps.collect();
        debug_assert!(verified < END || gaps.is_empty(), "a pass with a gap is not verified");
        status.update(Check::Members, |it| {
            it.position = 0;
            it.answered = pass.request.unwrap_or(it.answered);
            it.unverified = (!gaps.is_empty()).then(|| gaps.join("; "));
            if verified == END {
                it.verified_ms = wall_ms;
            }
        });
    }

    /// The link from a peer is up and has no records waiting.
    pub(crate) fn on_link_ready(&mut self, peer: RegionId, now_ms: u64) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.available_ms = now_ms;
        }
    }

    /// Whether the link from a peer has recently been able to carry a comparison.
    pub(crate) fn is_available(&self, peer: RegionId, now_ms: u64) -> bool {
        self.peers.get(&peer).is_some_and(|peer| now_ms < peer.available_ms + TIMEOUT_MS)
    }

    /// Raises or clears a peer's fault after a task of a [`RequestedPass`].
    pub(crate) fn on_requested_outcome(
        &mut self,
        status: &ScrubStatus,
        id: RegionId,
        stripes: Range<u16>,
        outcome: Outcome,
    ) {
        // The scheduled pass is waiting, and must not look stuck.
        status.update(Check::Members, |it| it.activity += 1);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.update_fault(status, stripes, outcome);
        }
    }

    /// Starts the task that is due for a link without one. `width` is its number of stripes.
    pub(crate) fn next_task(
        &mut self,
        status: &ScrubStatus,
        id: RegionId,
        width: impl Fn() -> u16,
        now_ms: u64,
    ) -> Option<Task> {
        // A task that still counts as running was lost with the previous connection.
        self.on_outcome(status, id, Outcome::Failed("the link keeps reconnecting"), now_ms);
        let is_due = self.is_due(self.peers.get(&id)?.next, now_ms);
        let peer = self.peers.get_mut(&id)?;
        let stripes = |first: u16| Task::Stripes(first..END.min(first + width()));
        let (task, advances) = match peer.suspect_stripes.first() {
            Some(&first) if now_ms >= peer.recheck_at_ms => {
                (peer.differing_key.clone().map_or_else(|| stripes(first), Task::Key), false)
            }
            _ if is_due && peer.next < END && now_ms >= peer.retry_at_ms => {
                (stripes(peer.next), true)
            }
            _ => return None,
        };
        peer.running = Some(Running { task: task.clone(), started_ms: now_ms, advances });
        Some(task)
    }

    /// Ends a peer's running task.
    pub(crate) fn on_outcome(
        &mut self,
        status: &ScrubStatus,
        id: RegionId,
        outcome: Outcome,
        now_ms: u64,
    ) {
        let is_overdue = self.is_due(END, now_ms);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let Some(Running { task, started_ms, advances }) = peer.running.take() else { return };
        if !advances && outcome != Outcome::Same {
            // Rechecks take at most a third of the time, however large the key is.
            peer.recheck_at_ms = now_ms + RETRY_MS_MIN + 2 * now_ms.saturating_sub(started_ms);
        }
        let Task::Stripes(stripes) = task else {
            peer.differing_key.take_if(|_| outcome == Outcome::Same);
            return;
        };
        if let Outcome::Failed(reason) = outcome {
            if advances {
                let since_ms = *peer.failing_since_ms.get_or_insert(started_ms);
                let failed_ms = now_ms.saturating_sub(since_ms);
                if is_overdue && failed_ms >= TIMEOUT_MS {
                    peer.skip(stripes.end, reason);
                } else {
                    peer.retry_at_ms = now_ms + (failed_ms / 2).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
                }
            }
            return;
        }
        let had_mismatch = peer.suspect_stripes.contains(&stripes.start);
        if let (Outcome::Busy(slot), true) = (&outcome, advances || had_mismatch) {
            let reason = format!("a key in hash slot {slot} is written too often to be compared");
            peer.gap.get_or_insert((stripes.start, reason));
        }
        if advances {
            status.update(Check::Members, |it| it.activity += 1);
            peer.next = peer.next.max(stripes.end);
            peer.failing_since_ms = None;
        }
        peer.update_fault(status, stripes, outcome);
    }
}

impl PeerState {
    /// The end of the stripes in which this pass has found the peer to agree.
    fn verified_until(&self) -> u16 {
        let gap = self.gap.iter().map(|(stripe, _)| stripe);
        gap.chain(self.suspect_stripes.first()).copied().fold(self.next, u16::min)
    }

    fn skip(&mut self, until: u16, reason: &str) {
        if self.next < until {
            self.gap.get_or_insert((self.next, reason.into()));
            self.next = until;
        }
    }

    fn skip_if_unavailable(&mut self, now_ms: u64) {
        if now_ms >= self.available_ms + TIMEOUT_MS {
            self.skip(END, "the link is down or its records are not being merged");
        }
    }

    fn update_fault(&mut self, status: &ScrubStatus, stripes: Range<u16>, outcome: Outcome) {
        match outcome {
            Outcome::Differs(key) => {
                self.suspect_stripes.extend(stripes);
                self.differing_key = Some(key);
                // The text names no key, because the status is readable without access to keys.
                let text = format!(
                    "data mismatch with \"{}\": a key differs although both members have applied \
                     the same writes to it; run `trefoil repair`",
                    self.name
                );
                if status.on_fault(Check::Members, &self.name, text.clone()) {
                    tracing::error!("{text}");
                }
            }
            Outcome::Failed(_) => {}
            // The differing key may be one of the busy ones.
            Outcome::Busy(_) if self.differing_key.is_some() => {}
            _ if self.suspect_stripes.is_empty() => {}
            _ => {
                self.suspect_stripes.retain(|stripe| !stripes.contains(stripe));
                if self.suspect_stripes.is_empty() {
                    self.differing_key = None;
                    status.on_repaired(Check::Members, &self.name);
                    tracing::info!("the data agrees with that of \"{}\" again", self.name);
                }
            }
        }
    }
}
