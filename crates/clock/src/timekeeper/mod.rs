//! Decides a node's time, which stamps its records and expires its keys. See docs/clocks.md.
//!
//! The time is the monotonic clock plus an offset, so a step of the system clock has no effect
//! until this state machine moves the offset. Every clock is kept as such an offset, in
//! microseconds.
//!
//! Invariant: with peers, the time moves by more than [`FOLLOW_US`] only to a value that a peer
//! reported, that a majority of the system clocks show, or that an operator accepted. An unchecked
//! time can also move back to the node's own system clock.

mod samples;
#[cfg(test)]
mod tests;

use crate::NodeId;
use crate::defect::{Defect, is_planted};
use crate::hlc::paced_ms;
pub use samples::ClockReport;
use samples::{Reading, Sample, Samples};

const SECOND_US: i64 = 1_000_000;
/// Smaller differences between two readings of the system clock are measurement noise.
const NOISE_US: i64 = 500;
/// The time follows a system clock that is this close without asking anyone.
const FOLLOW_US: i64 = 200_000;
/// How long a step must last before it is adopted.
const SETTLE_US: i64 = 5 * SECOND_US;
/// Larger errors are corrected only by an operator, because the effects are hard to undo.
const AUTOMATIC_MS_MAX: u64 = 24 * 3_600_000;
/// A node keeps expired keys for at most this long while its time is in doubt, to bound its memory.
const HOLD_US_MAX: i64 = 3_600 * SECOND_US;
/// A time that leads a rival's by less than this is no reason to keep expired keys.
const HOLD_LEAD_US_MIN: i64 = 2 * SECOND_US;
/// Stamps can lead by this much while all clocks are within their tolerance.
const STAMP_LEAD_MS_MAX: u64 = 1_000;
/// Commands that read the time before it moved get this long to take their stamps.
const IN_FLIGHT_US: i64 = 300_000;
/// The start of 2025. A clock that shows less was never set.
const EARLIEST_MS: u64 = 1_735_689_600_000;

/// What the node knows about itself and its cluster at one step.
#[derive(Clone, Copy, Default, Debug)]
pub struct ClockInputs {
    /// The other nodes that should report their clocks. At least 1 until they are known.
    pub peers: usize,
    /// The node follows a leader.
    pub follows: bool,
    /// The newest stamp in the log, in multi-leader and leaderless modes.
    pub newest_stamp_ms: Option<u64>,
}

/// The state that survives a restart.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SavedClock {
    /// The time's offset from the monotonic clock. `None` after the machine has restarted.
    pub offset_us: Option<i64>,
    /// The time at which this was saved.
    pub time_ms: u64,
    /// See [`ClockReport::generation`].
    pub generation: u64,
    /// See [`paced_ms`].
    pub paced_until_ms: u64,
}

impl SavedClock {
    /// Whether this differs enough from `older` to be written.
    #[must_use]
    pub fn supersedes(&self, older: &SavedClock) -> bool {
        let moved_us = self.offset_us.zip(older.offset_us).map(|(new, old)| (new - old).abs());
        moved_us.is_none_or(|us| us > FOLLOW_US / 2)
            || (self.generation, self.paced_until_ms) != (older.generation, older.paced_until_ms)
    }
}

/// The most serious known problem with a node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ClockState {
    /// Nothing is wrong.
    #[default]
    Ok,
    /// The system clock differs from the node's time and is being ignored.
    SystemClockOff,
    /// Too few peers have confirmed the time since the machine started.
    Unchecked,
    /// A peer runs on another time, and no majority decides between them.
    Disputed,
    /// The log's stamps are in the future, so peers would not merge new writes.
    StampsAhead,
}

impl ClockState {
    /// The name in INFO and in replies.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ClockState::Ok => "ok",
            ClockState::SystemClockOff => "system-clock-off",
            ClockState::Unchecked => "unchecked",
            ClockState::Disputed => "disputed",
            ClockState::StampsAhead => "stamps-ahead",
        }
    }
}

/// The result of the last step.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ClockStatus {
    /// The state to show to operators.
    pub state: ClockState,
    /// The time's offset from the monotonic clock.
    pub offset_us: i64,
    /// The system clock's lead over the time; negative if it is slow.
    pub system_ahead_ms: i64,
    /// The newest stamp's lead over the time, or 0 while that is within the tolerance.
    pub stamps_ahead_ms: u64,
    /// See [`paced_ms`].
    pub paced_until_ms: u64,
    /// Expired keys must be hidden instead of deleted.
    pub holds_expiry: bool,
    /// The peers that have reported recently.
    pub peers_heard: usize,
    /// Those of them that run on this node's time.
    pub peers_agreeing: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trust {
    Unchecked {
        since_us: i64,
    },
    /// There is no peer to ask.
    Alone,
    Checked,
}

/// One node's time. `now_us` is always the monotonic clock, and `system_us` the system clock.
#[derive(Debug)]
pub struct Timekeeper {
    offset_us: i64,
    system_offset_us: i64,
    trust: Trust,
    samples: Samples,
    /// The nodes that have a vote, including this one.
    members: usize,
    generation: u64,
    paced_until_ms: u64,
    /// An earlier time contradicts what this node has seen before.
    floor_ms: u64,
    /// A node that had peers before it restarted waits until then for them to return.
    alone_from_us: i64,
    stepped_at_us: i64,
    moved_at_us: i64,
    undisputed_at_us: i64,
    /// Since when all system clocks have shown the same time.
    unanimous_since_us: Option<i64>,
    /// The system clock was wrong by the cluster's standard. Losing the peers does not make it
    /// right.
    is_system_refuted: bool,
    /// An operator has allowed the next pacing, however far the stamps are ahead.
    accepts_stamps: bool,
    status: ClockStatus,
}

impl Timekeeper {
    /// Continues the saved time if there is one, and otherwise starts with the system clock.
    #[must_use]
    pub fn new(now_us: i64, system_us: i64, saved: Option<SavedClock>) -> Timekeeper {
        let SavedClock { offset_us, time_ms, generation, paced_until_ms } =
            saved.unwrap_or_default();
        Timekeeper {
            offset_us: offset_us.unwrap_or(system_us - now_us),
            system_offset_us: system_us - now_us,
            trust: offset_us.map_or(Trust::Unchecked { since_us: now_us }, |_| Trust::Checked),
            samples: Samples::default(),
            members: 1,
            generation,
            paced_until_ms,
            floor_ms: time_ms.max(EARLIEST_MS),
            alone_from_us: now_us + if saved.is_some() { SETTLE_US } else { 0 },
            stepped_at_us: now_us,
            moved_at_us: now_us - IN_FLIGHT_US,
            undisputed_at_us: now_us,
            unanimous_since_us: None,
            is_system_refuted: offset_us.is_some(),
            accepts_stamps: false,
            status: ClockStatus::default(),
        }
    }

    /// The report for a peer.
    #[must_use]
    pub fn report(&self, now_us: i64) -> ClockReport {
        ClockReport {
            time_us: now_us + self.offset_us,
            system_us: now_us + self.system_offset_us,
            is_checked: self.is_checked(),
            generation: self.generation,
            paced_until_ms: self.paced_until_ms,
        }
    }

    /// Takes a report that `peer` made between `asked_us` and `now_us`.
    pub fn on_report(&mut self, now_us: i64, asked_us: i64, peer: NodeId, report: ClockReport) {
        self.samples.add(now_us, asked_us, peer, report);
    }

    /// An operator has declared this node's system clock to be right. The peers take its time, and
    /// all nodes pace their stamps if those are in the future.
    pub fn accept(&mut self, now_us: i64, system_us: i64) {
        self.read_system_clock(now_us, system_us);
        self.move_to(now_us, self.system_offset_us);
        self.accepts_stamps = true;
        if self.trust != Trust::Alone {
            let known = self.samples.iter().map(|peer| peer.generation).max().unwrap_or(0);
            (self.generation, self.trust) = (self.generation.max(known) + 1, Trust::Checked);
        }
    }

    /// Evaluates the clocks. Call it several times a second.
    pub fn step(&mut self, now_us: i64, system_us: i64, inputs: ClockInputs) -> ClockStatus {
        self.samples.expire(now_us);
        self.members = 1 + inputs.peers.max(self.samples.iter().count());
        self.read_system_clock(now_us, system_us);
        self.update_trust(now_us, inputs.follows);
        self.follow_operator(now_us);
        if self.is_checked() {
            self.follow_system_clocks(now_us, inputs.follows);
            self.follow_majority(now_us);
        } else {
            self.check(now_us);
        }
        let are_stamps_ahead = self.pace(now_us, inputs);
        self.status = self.evaluate(now_us, inputs, are_stamps_ahead);
        if self.status.state != ClockState::Disputed {
            self.undisputed_at_us = now_us;
        }
        self.status
    }

    /// The result of the last step.
    #[must_use]
    pub fn status(&self) -> ClockStatus {
        self.status
    }

    /// Whether peers or an operator have confirmed the time, or there is no peer to ask.
    #[must_use]
    pub fn is_checked(&self) -> bool {
        !matches!(self.trust, Trust::Unchecked { .. })
    }

    /// The state to store once the time is checked. `None` for a lone node on its system clock.
    #[must_use]
    pub fn saved(&self, now_us: i64) -> Option<SavedClock> {
        let Timekeeper { generation, paced_until_ms, .. } = *self;
        let time_ms = millis(now_us + self.offset_us);
        let is_plain = self.trust == Trust::Alone
            && !(self.is_system_off() && self.is_system_refuted)
            && paced_until_ms <= time_ms;
        let offset_us = Some(self.offset_us);
        (!is_plain).then_some(SavedClock { offset_us, time_ms, generation, paced_until_ms })
    }

    fn read_system_clock(&mut self, now_us: i64, system_us: i64) {
        let before_us = std::mem::replace(&mut self.system_offset_us, system_us - now_us);
        if (self.system_offset_us - before_us).abs() > FOLLOW_US {
            (self.stepped_at_us, self.unanimous_since_us) = (now_us, None);
            self.is_system_refuted = self.trust == Trust::Checked;
        }
        if self.samples.iter().any(|peer| !peer.system.agrees_with(self.system_offset_us)) {
            self.is_system_refuted = true;
        }
        let is_near =
            (NOISE_US..=FOLLOW_US).contains(&(self.system_offset_us - self.offset_us).abs());
        if is_near || is_planted(Defect::ClockStepFollowed) {
            self.offset_us = self.system_offset_us;
        }
    }

    fn update_trust(&mut self, now_us: i64, follows: bool) {
        self.trust = match self.trust {
            Trust::Unchecked { .. } if now_us < self.alone_from_us => return,
            _ if self.members == 1 => {
                // Its old cluster's generation must not outrank that of a cluster which it joins.
                self.generation = 0;
                Trust::Alone
            }
            Trust::Alone if follows => Trust::Unchecked { since_us: now_us },
            Trust::Alone => Trust::Checked,
            other => other,
        };
    }

    /// Takes the time of a peer that knows of a newer [`Timekeeper::accept`].
    fn follow_operator(&mut self, now_us: i64) {
        let checked = self.samples.iter().filter(|peer| peer.is_checked);
        let newest = checked.max_by_key(|peer| peer.generation).copied();
        if let Some(peer) = newest.filter(|peer| peer.generation > self.generation) {
            self.adopt(now_us, peer.time);
            (self.generation, self.accepts_stamps) = (peer.generation, true);
        }
    }

    /// Adopts a lasting step that every reachable system clock has made.
    fn follow_system_clocks(&mut self, now_us: i64, follows: bool) {
        let system_us = self.system_offset_us;
        if !self.is_system_off() || !self.are_system_clocks_at(system_us) {
            self.unanimous_since_us = None;
            return;
        }
        let has_lasted = now_us - *self.unanimous_since_us.get_or_insert(now_us) >= SETTLE_US;
        let is_due = if self.trust == Trust::Alone {
            has_lasted && !self.is_system_refuted
        } else {
            let is_small = millis((system_us - self.offset_us).abs()) <= AUTOMATIC_MS_MAX;
            let is_there = |peer: &Sample| peer.is_checked && peer.time.agrees_with(system_us);
            // A peer that has already moved is followed at once, to keep the two times close.
            let has_moved =
                |peer: &Sample| is_there(peer) && !peer.time.agrees_with(self.offset_us);
            // A follower may receive readings only from its leader, so it lets the leader decide.
            // After a short step, the leader's time can agree with both the old and the new one.
            let may_decide = !follows || self.same_generation().any(is_there);
            (has_lasted && is_small && may_decide) || self.same_generation().any(has_moved)
        };
        if is_due {
            self.move_to(now_us, system_us);
        }
    }

    /// Takes the time on which a majority runs, unless that majority is about to take this node's.
    fn follow_majority(&mut self, now_us: i64) {
        let checked =
            || self.same_generation().filter(|peer| peer.is_checked).map(|peer| peer.time);
        let others = || checked().filter(|it| !it.agrees_with(self.offset_us));
        if let Some((time, count)) = samples::most_common(others)
            && count * 2 > self.members
            && (self.is_system_off() || !self.are_system_clocks_at(self.offset_us))
        {
            self.adopt(now_us, time);
        }
    }

    /// Looks for the cluster's time after a start.
    fn check(&mut self, now_us: i64) {
        let peers = || self.samples.iter();
        let checked = || peers().filter(|peer| peer.is_checked).map(|peer| peer.time);
        let own = Reading::exact(self.system_offset_us);
        let system_clocks = || peers().map(|peer| peer.system).chain([own]);
        let majority = samples::most_common(system_clocks)
            .filter(|(_, count)| *count > 1 && count * 2 > self.members);
        if let Some((time, _)) = samples::most_common(checked).or(majority) {
            return self.adopt(now_us, time);
        }
        // Nothing says which clock is right. The earliest one hides no live key.
        let settled = (now_us - self.stepped_at_us >= SETTLE_US).then_some(own);
        let others = peers().map(|peer| peer.time).chain(settled);
        let rank = |offset_us: i64| (millis(now_us + offset_us) < self.floor_ms, offset_us);
        let best = others.min_by_key(|time| rank(time.offset_us));
        if let Some(time) = best.filter(|time| rank(time.offset_us) < rank(self.offset_us)) {
            self.move_near(now_us, time);
        }
    }

    /// Paces the stamps if they are in the future. Returns true if that is needed but not allowed.
    fn pace(&mut self, now_us: i64, inputs: ClockInputs) -> bool {
        let Some(newest_ms) = inputs.newest_stamp_ms else { return false };
        let agreeing = self.samples.iter().filter(|peer| peer.time.agrees_with(self.offset_us));
        let theirs_ms = agreeing.map(|peer| peer.paced_until_ms).max();
        // Without a second opinion, the stamps may be right and this node's time slow.
        let is_confirmed = theirs_ms.is_some() || self.trust == Trust::Alone;
        if !is_confirmed || now_us - self.moved_at_us < IN_FLIGHT_US {
            return false;
        }
        self.paced_until_ms = self.paced_until_ms.max(theirs_ms.unwrap_or(0));
        let time_ms = millis(now_us + self.offset_us);
        let excess_ms = newest_ms.saturating_sub(paced_ms(time_ms, self.paced_until_ms));
        let is_accepted = std::mem::take(&mut self.accepts_stamps);
        if excess_ms <= STAMP_LEAD_MS_MAX {
            return false;
        }
        if is_accepted || excess_ms <= AUTOMATIC_MS_MAX {
            self.paced_until_ms = newest_ms + (newest_ms - time_ms);
            return false;
        }
        self.trust != Trust::Alone
    }

    fn evaluate(&self, now_us: i64, inputs: ClockInputs, are_stamps_ahead: bool) -> ClockStatus {
        let agrees = |peer: &&Sample| peer.time.agrees_with(self.offset_us);
        let peers_agreeing = self.samples.iter().filter(agrees).count();
        let has_majority = (1 + peers_agreeing) * 2 > self.members;
        let rivals =
            || self.same_generation().filter(|it| it.is_checked && !agrees(it) && !has_majority);
        let (state, holds_expiry) = match self.trust {
            Trust::Unchecked { since_us } => {
                (ClockState::Unchecked, now_us - since_us < HOLD_US_MAX)
            }
            _ if rivals().next().is_some() => {
                let is_later =
                    rivals().any(|it| self.offset_us - it.time.offset_us > HOLD_LEAD_US_MIN);
                (ClockState::Disputed, is_later && now_us - self.undisputed_at_us < HOLD_US_MAX)
            }
            _ if self.is_system_off() => (ClockState::SystemClockOff, false),
            _ => (ClockState::Ok, false),
        };
        let time_ms = millis(now_us + self.offset_us);
        let lead_ms = inputs.newest_stamp_ms.unwrap_or(0).saturating_sub(time_ms);
        ClockStatus {
            state: if are_stamps_ahead { ClockState::StampsAhead } else { state },
            offset_us: self.offset_us,
            system_ahead_ms: (self.system_offset_us - self.offset_us) / 1_000,
            stamps_ahead_ms: if lead_ms > STAMP_LEAD_MS_MAX { lead_ms } else { 0 },
            paced_until_ms: self.paced_until_ms,
            holds_expiry,
            peers_heard: self.samples.iter().count(),
            peers_agreeing,
        }
    }

    /// The peers that know the same `ACCEPT-CLOCK` generation. The others will soon converge on
    /// one.
    fn same_generation(&self) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(|peer| peer.generation == self.generation)
    }

    fn is_system_off(&self) -> bool {
        (self.system_offset_us - self.offset_us).abs() > FOLLOW_US
    }

    /// Whether a majority is reachable, and all reachable peers' system clocks show this time.
    fn are_system_clocks_at(&self, offset_us: i64) -> bool {
        (1 + self.samples.iter().count()) * 2 > self.members
            && self.samples.iter().all(|peer| peer.system.agrees_with(offset_us))
    }

    fn adopt(&mut self, now_us: i64, time: Reading) {
        self.move_near(now_us, time);
        self.trust = Trust::Checked;
        // The peers that confirm this time may be ignoring system clocks with the same error.
        self.is_system_refuted |= self.is_system_off();
    }

    /// Prefers the local clocks to a reading of a peer's, which includes network delay.
    fn move_near(&mut self, now_us: i64, time: Reading) {
        if time.agrees_with(self.system_offset_us) {
            self.move_to(now_us, self.system_offset_us);
        } else if !time.agrees_with(self.offset_us) {
            self.move_to(now_us, time.offset_us);
        }
    }

    fn move_to(&mut self, now_us: i64, offset_us: i64) {
        if (offset_us - self.offset_us).abs() > FOLLOW_US {
            (self.offset_us, self.moved_at_us) = (offset_us, now_us);
        }
    }
}

fn millis(us: i64) -> u64 {
    u64::try_from(us / 1_000).unwrap_or(0)
}
