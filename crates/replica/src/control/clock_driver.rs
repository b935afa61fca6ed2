//! Steps the node's clock, chooses the peers to poll, and logs clock problems.
//!
//! The caller exchanges the reports: it passes [`NodeClock::report`] to each polled peer every
//! [`ClockDriver::POLL_MS`], and the answers to [`NodeClock::on_report`].

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use trefoil_clock::{ClockInputs, ClockState};

use crate::control::clock::{NodeClock, problem};
use crate::replica::Replica;

/// In a larger cluster, each node polls a random choice of this many peers.
const POLLED_MAX: usize = 8;
/// How long a starting node waits for its peers' clocks.
const FIRST_CHECK_US_MAX: i64 = 1_500_000;
/// An unchecked time is normal for a moment after a start, so it is logged only after this long.
const UNCHECKED_GRACE_US: i64 = 3_000_000;

/// The links over which a process polls its peers' clocks.
pub trait ClockLinks {
    /// The peer address at which the replication link has reached the leader.
    fn leader_address(&self) -> Option<String>;

    /// Starts polling these peer addresses, and stops polling all others.
    fn poll_only(&mut self, addresses: &[String]);

    /// Whether every polled peer has answered or failed at least once.
    fn have_all_been_tried(&self) -> bool;
}

/// The driver of the clock thread.
pub struct ClockDriver<L> {
    clock: Arc<NodeClock>,
    /// The links that it controls.
    pub links: L,
    seeds: Vec<String>,
    /// Decides which peers of a large cluster are polled.
    salt: u64,
    /// `None` while the data is being loaded.
    replica: Option<Arc<Replica>>,
    polled: usize,
    logged: ClockState,
    /// The last step in which the time was checked, or the end of loading.
    checked_at_us: i64,
    /// When the node first waited for the check. Later waits share its time limit.
    first_check_us: Option<i64>,
    has_failed: bool,
}

impl<L: ClockLinks> ClockDriver<L> {
    /// The time between two calls of [`ClockDriver::step`].
    pub const TICK_MS: u64 = 100;
    /// The time between two calls of [`ClockDriver::step_first_check`].
    pub const FIRST_CHECK_TICK_MS: u64 = 5;
    /// The pause between two exchanges with a peer, and between attempts to connect.
    pub const POLL_MS: u64 = 500;

    /// Takes the first step. Until the node knows its peers, `seeds` are polled. `salt` is random.
    pub fn new(clock: Arc<NodeClock>, links: L, seeds: Vec<String>, salt: u64) -> ClockDriver<L> {
        let mut driver = ClockDriver {
            checked_at_us: clock.uptime_us(),
            clock,
            links,
            seeds,
            salt,
            replica: None,
            polled: 0,
            logged: ClockState::Ok,
            first_check_us: None,
            has_failed: false,
        };
        driver.step();
        driver
    }

    /// Connects the clock to the loaded replica.
    pub fn attach(&mut self, replica: &Arc<Replica>) {
        replica.clock.get_or_init(|| Arc::clone(&self.clock));
        self.replica = Some(Arc::clone(replica));
        self.checked_at_us = self.clock.uptime_us();
        self.step();
    }

    /// Takes a step for a node that waits to serve. Returns whether the wait is over: the time is
    /// checked, every peer has been asked, or the time limit has passed.
    pub fn step_first_check(&mut self) -> bool {
        let begun_us = *self.first_check_us.get_or_insert(self.clock.uptime_us());
        let had_tried = self.has_tried_all();
        self.step();
        self.clock.is_checked()
            || (had_tried && self.has_tried_all())
            || self.clock.uptime_us() - begun_us > FIRST_CHECK_US_MAX
    }

    /// Evaluates the clocks, and stores the result.
    pub fn step(&mut self) {
        self.choose_peers();
        let Some(replica) = self.replica.clone() else {
            self.clock.step(ClockInputs { peers: self.polled.max(1), ..ClockInputs::default() });
            return;
        };
        replica.step_clock(self.polled);
        self.log_changes();
        let saved = self.clock.save();
        if let (Err(error), false) = (&saved, self.has_failed) {
            tracing::error!("cannot write the file `node.clock`, retrying: {error}");
        }
        self.has_failed = saved.is_err();
    }

    fn choose_peers(&mut self) {
        let mut addresses = Vec::new();
        if let Some(replica) = &self.replica {
            addresses = replica.member_peer_addresses();
            if replica.topology().follows_by_hand() {
                addresses.extend(self.links.leader_address());
            }
        }
        if addresses.is_empty() && self.replica.as_ref().is_none_or(|it| it.awaits_members()) {
            addresses.clone_from(&self.seeds);
        }
        let order = BuildHasherDefault::<DefaultHasher>::default();
        addresses.sort_by_cached_key(|address| order.hash_one((self.salt, address)));
        addresses.truncate(POLLED_MAX);
        self.links.poll_only(&addresses);
        self.polled = addresses.len();
    }

    fn has_tried_all(&self) -> bool {
        let awaits_peers = |replica: &Arc<Replica>| {
            self.polled == 0 && (replica.topology().is_managed() || replica.awaits_followers())
        };
        !self.replica.iter().any(awaits_peers) && self.links.have_all_been_tried()
    }

    fn log_changes(&mut self) {
        let (status, now_us) = (self.clock.status(), self.clock.uptime_us());
        if status.state != ClockState::Unchecked {
            self.checked_at_us = now_us;
        } else if now_us - self.checked_at_us < UNCHECKED_GRACE_US {
            return;
        }
        if std::mem::replace(&mut self.logged, status.state) == status.state {
            return;
        }
        match problem(status) {
            Some((text, advice)) => tracing::warn!("{text}; {advice} (see docs/clocks.md)"),
            None => tracing::info!("the clock problem has ended"),
        }
    }
}
