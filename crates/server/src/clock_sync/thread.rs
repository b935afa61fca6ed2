//! The thread that steps the node's clock, chooses the peers to poll, and logs clock problems.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_clock::{ClockInputs, ClockState};
use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::clock::{NodeClock, problem};
use trefoil_transport::{Connector, status as link};

use super::links::{self, Poller};
use crate::spawn::{join, spawn};

const TICK: Duration = Duration::from_millis(100);
/// In a larger cluster, each node polls a random choice of this many peers.
const POLLED_MAX: usize = 8;
/// How long a starting node waits for its peers' clocks, and how often it looks.
const FIRST_CHECK_MAX: Duration = Duration::from_millis(1_500);
const FIRST_CHECK_POLL: Duration = Duration::from_millis(5);
/// An unchecked time is normal for a moment after a start, so it is logged only after this long.
const UNCHECKED_GRACE: Duration = Duration::from_secs(3);

/// Stops when it is dropped.
pub(crate) struct ClockThread {
    driver: Arc<Mutex<Driver>>,
    running: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
    /// When the node first waited for the check. Later waits share its time limit.
    first_check: OnceLock<Instant>,
}

impl ClockThread {
    /// Takes over the process's time. Until the node knows its peers, `seeds` are polled.
    pub(crate) fn start(
        disk: Option<&FsDisk>,
        connector: &Connector,
        seeds: Vec<String>,
    ) -> Result<ClockThread> {
        let clock = NodeClock::open(disk.cloned());
        let clock = Arc::new(clock);
        links::answer(&clock, connector);
        let mut driver = Driver {
            clock,
            connector: connector.clone(),
            seeds,
            replica: None,
            pollers: BTreeMap::new(),
            order: RandomState::new(),
            logged: ClockState::Ok,
            checked_at: Instant::now(),
            has_failed: false,
        };
        driver.turn();
        let driver = Arc::new(Mutex::new(driver));
        let ((stop, stopped), shared) = (mpsc::channel(), Arc::clone(&driver));
        let thread = spawn("clock".into(), move || {
            while stopped.recv_timeout(TICK) == Err(mpsc::RecvTimeoutError::Timeout) {
                lock(&shared).turn();
            }
        })?;
        Ok(ClockThread { driver, running: Some((stop, thread)), first_check: OnceLock::new() })
    }

    /// Connects the clock to the loaded replica.
    pub(crate) fn attach(&self, replica: &Arc<Replica>) {
        let mut driver = lock(&self.driver);
        replica.clock.get_or_init(|| Arc::clone(&driver.clock));
        (driver.replica, driver.checked_at) = (Some(Arc::clone(replica)), Instant::now());
        driver.turn();
    }

    /// Waits until the time is checked, or every peer has been asked, for a bounded time.
    pub(crate) fn await_first_check(&self) {
        let begun = *self.first_check.get_or_init(Instant::now);
        loop {
            let mut driver = lock(&self.driver);
            let had_tried = driver.has_tried_all();
            driver.turn();
            let is_done = driver.clock.is_checked() || (had_tried && driver.has_tried_all());
            drop(driver);
            if is_done || begun.elapsed() > FIRST_CHECK_MAX {
                return;
            }
            thread::sleep(FIRST_CHECK_POLL);
        }
    }
}

impl Drop for ClockThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            _ = join(thread);
        }
    }
}

fn lock(driver: &Mutex<Driver>) -> MutexGuard<'_, Driver> {
    driver.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Driver {
    clock: Arc<NodeClock>,
    connector: Connector,
    seeds: Vec<String>,
    /// `None` while the data is being loaded.
    replica: Option<Arc<Replica>>,
    pollers: BTreeMap<String, Poller>,
    order: RandomState,
    logged: ClockState,
    /// The last turn in which the time was checked, or the end of loading.
    checked_at: Instant,
    has_failed: bool,
}

impl Driver {
    fn turn(&mut self) {
        let polled = self.choose_peers();
        let Some(replica) = self.replica.clone() else {
            self.clock.step(ClockInputs { peers: polled.max(1), ..ClockInputs::default() });
            return;
        };
        replica.step_clock(polled);
        self.log_changes(&replica);
        let saved = self.clock.save();
        if let (Err(error), false) = (&saved, self.has_failed) {
            tracing::error!("cannot write the file `node.clock`, retrying: {error}");
        }
        self.has_failed = saved.is_err();
    }

    /// Starts and stops pollers, and returns the number of peers that should answer them.
    fn choose_peers(&mut self) -> usize {
        let mut addresses = Vec::new();
        if let Some(replica) = &self.replica {
            addresses = replica.member_peer_addresses();
            if !replica.control_plane.is_managed() && replica.replication.leader().is_some() {
                addresses.extend(link::leader_address(&self.connector));
            }
        }
        if addresses.is_empty() && self.replica.as_ref().is_none_or(|it| it.awaits_members()) {
            addresses.clone_from(&self.seeds);
        }
        addresses.sort_by_cached_key(|address| self.order.hash_one(address));
        addresses.truncate(POLLED_MAX);
        self.pollers.retain(|address, _| addresses.contains(address));
        for address in &addresses {
            if !self.pollers.contains_key(address)
                && let Some(poller) = Poller::start(&self.clock, &self.connector, address)
            {
                self.pollers.insert(address.clone(), poller);
            }
        }
        addresses.len()
    }

    fn has_tried_all(&self) -> bool {
        let awaits_peers = |replica: &Arc<Replica>| {
            self.pollers.is_empty()
                && (replica.control_plane.is_managed() || replica.awaits_followers())
        };
        !self.replica.iter().any(awaits_peers) && self.pollers.values().all(Poller::has_tried)
    }

    fn log_changes(&mut self, replica: &Replica) {
        let status = self.clock.status();
        if status.state != ClockState::Unchecked {
            self.checked_at = Instant::now();
        } else if self.checked_at.elapsed() < UNCHECKED_GRACE {
            return;
        }
        if std::mem::replace(&mut self.logged, status.state) == status.state {
            return;
        }
        match problem(status, replica.feature_level.agreed()) {
            Some((text, advice)) => tracing::warn!("{text}; {advice} (see docs/clocks.md)"),
            None => tracing::info!("the clock problem has ended"),
        }
    }
}
