//! The simulated network of a local cluster: its faults, and what they do to each connection.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use trefoil_clock::{SortedMap, SortedSet};

/// A throttled node passes this many slices a second, so that its connections take turns.
const SLICES_PER_SECOND: u64 = 100;
/// A relay thread that wakes up this late still reaches the full rate.
const CATCH_UP: Duration = Duration::from_millis(20);

/// One connection between two peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Link {
    /// `None` for a process that this cluster did not start, and under peer TLS.
    pub(super) dialer: Option<u16>,
    pub(super) listener: u16,
    /// It carries the log, as opposed to votes, forwarded commands or reports.
    pub(super) is_replication: bool,
    /// The one-way delay that `--round-trip` gives it.
    pub(super) distance: Duration,
}

/// The faults in force. They are not stored, so a cluster starts without any.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Faults {
    /// The one-way delay of each node's links. Never zero.
    pub(super) delays: SortedMap<u16, Duration>,
    /// The bytes per second that each node's links share in each direction. Never zero.
    pub(super) rates: SortedMap<u16, u64>,
    /// Disjoint groups that reach only their own nodes. The remaining nodes form one more group.
    pub(super) partitions: Vec<SortedSet<u16>>,
    /// The nodes whose replication links are held.
    pub(super) paused: SortedSet<u16>,
}

impl Faults {
    /// Moves the nodes into a group of their own.
    pub(super) fn partition(&mut self, nodes: &SortedSet<u16>) {
        self.partitions.iter_mut().for_each(|group| group.retain(|node| !nodes.contains(node)));
        self.partitions.retain(|group| !group.is_empty());
        self.partitions.push(nodes.clone());
    }

    /// The one-way delay of a link, or `None` if its bytes are held.
    fn delay(&self, link: Link) -> Option<Duration> {
        let group = |node: Option<u16>| {
            self.partitions.iter().position(|group| node.is_some_and(|it| group.contains(&it)))
        };
        let ends = || link.dialer.into_iter().chain([link.listener]);
        let is_paused = link.is_replication && ends().any(|node| self.paused.contains(&node));
        if is_paused || group(link.dialer) != group(Some(link.listener)) {
            return None;
        }
        Some(link.distance + ends().filter_map(|node| self.delays.get(&node)).sum::<Duration>())
    }
}

/// The state that the supervisor shares with all relays.
#[derive(Default)]
pub(super) struct Network {
    faults: Mutex<Faults>,
    changed: Condvar,
    /// When the bytes so far have passed a throttled node, outbound (`true`) or inbound.
    busy_until: Mutex<SortedMap<(u16, bool), Instant>>,
    has_tls: AtomicBool,
}

impl Network {
    pub(super) fn faults(&self) -> Faults {
        self.lock().clone()
    }

    /// Changes the faults, also for bytes that are already in flight.
    pub(super) fn change(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    pub(super) fn holds(&self, link: Link) -> bool {
        self.lock().delay(link).is_none()
    }

    /// Blocks until bytes that entered the link at `sent` may leave it.
    pub(super) fn wait(&self, link: Link, sent: Instant) {
        let mut faults = self.lock();
        loop {
            faults = match faults.delay(link).map(|delay| delay.saturating_sub(sent.elapsed())) {
                None => self.changed.wait(faults).unwrap_or_else(PoisonError::into_inner),
                Some(Duration::ZERO) => return,
                Some(left) => {
                    let woken = self.changed.wait_timeout(faults, left);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
    }

    /// Reserves bandwidth for up to `len` bytes. Returns their number, and when they have passed.
    pub(super) fn reserve(
        &self,
        link: Link,
        is_reply: bool,
        len: usize,
        now: Instant,
    ) -> (usize, Instant) {
        let faults = self.lock();
        let ends =
            link.dialer.map(|it| (it, !is_reply)).into_iter().chain([(link.listener, is_reply)]);
        let limits = ends.filter_map(|end| Some((end, *faults.rates.get(&end.0)?)));
        let slices = limits.clone().map(|(_, rate)| rate.div_ceil(SLICES_PER_SECOND));
        let len = slices.fold(len as u64, u64::min);
        let mut busy_until = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        let passed = limits.map(|(end, rate)| {
            let until = busy_until.entry(end).or_insert(now);
            *until += now.saturating_duration_since(*until + CATCH_UP);
            *until += Duration::from_nanos(len * 1_000_000_000 / rate);
            *until
        });
        (len as usize, passed.fold(now, Instant::max))
    }

    /// Records that the peers use TLS, which hides who has dialed a link.
    pub(super) fn note_tls(&self) {
        self.has_tls.store(true, Relaxed);
    }

    pub(super) fn has_tls(&self) -> bool {
        self.has_tls.load(Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(dialer: u16, listener: u16) -> Link {
        Link { dialer: Some(dialer), listener, is_replication: false, distance: Duration::ZERO }
    }

    #[test]
    fn only_nodes_of_one_group_reach_each_other() {
        let mut faults = Faults::default();
        faults.partition(&[0, 1, 2].into());
        faults.partition(&[2].into());
        let reaches = |(from, to)| faults.delay(link(from, to)).is_some();
        assert_eq!([(0, 1), (1, 0), (3, 4)].map(reaches), [true; 3]);
        assert_eq!([(0, 2), (2, 1), (2, 3), (3, 0)].map(reaches), [false; 4]);
        let outsider = |to| faults.delay(Link { dialer: None, ..link(0, to) }).is_some();
        assert_eq!([0, 3].map(outsider), [false, true]);
    }

    #[test]
    fn the_links_of_a_throttled_node_share_its_rate_in_each_direction() {
        let (network, now) = (Network::default(), Instant::now());
        network.change(|faults| faults.rates = [(1, 100_000)].into());
        let after = |ms| now + Duration::from_millis(ms);
        assert_eq!(network.reserve(link(0, 1), false, 5_000, now), (1_000, after(10)));
        assert_eq!(network.reserve(link(1, 2), true, 500, now), (500, after(15)));
        assert_eq!(network.reserve(link(1, 2), false, 500, now), (500, after(5)));
        assert_eq!(network.reserve(link(0, 2), false, 5_000, now), (5_000, now));
    }

    #[test]
    fn a_pause_holds_only_replication_links() {
        let faults = Faults { paused: [1].into(), ..Faults::default() };
        let holds = |(from, to)| faults.delay(Link { is_replication: true, ..link(from, to) });
        assert_eq!([(1, 0), (0, 1), (2, 0)].map(holds), [None, None, Some(Duration::ZERO)]);
        assert_eq!(faults.delay(link(1, 0)), Some(Duration::ZERO));
    }

    #[test]
    fn the_delays_of_both_ends_add_to_the_distance() {
        let ms = Duration::from_millis;
        let faults = Faults { delays: [(0, ms(100)), (1, ms(20))].into(), ..Faults::default() };
        assert_eq!(faults.delay(Link { distance: ms(3), ..link(0, 1) }), Some(ms(123)));
        assert_eq!(faults.delay(link(2, 1)), Some(ms(20)));
    }
}
