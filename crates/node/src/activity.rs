//! Counts commands by key and by client while somebody asks, for HOTKEYS and INSPECT ACTIVITY
//! (ADR 93).
//!
//! Each worker counts in tables of its own, one set for each recording, so workers share nothing
//! and one operator's recording does not disturb another's. Without a recording, a command costs
//! one relaxed load.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_status::top::{Cost, HeavyHitters, Metric, NAME_BYTES_MAX};

/// Each recording slows all commands, so their number is limited.
pub const RECORDINGS_MAX: usize = 8;
/// The names for each metric that a worker contributes to a result.
const NAMES_PER_WORKER: usize = 128;
const CLIENT_NAME_BYTES_MAX: usize = 256;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Says whether a key of a database is counted.
pub type KeyFilter = Box<dyn Fn(u8, &[u8]) -> bool + Send + Sync>;

/// What a recording counts.
pub struct Selection {
    /// The keys.
    pub keys: KeyFilter,
    /// The clients.
    pub clients: ClientFilter,
    /// Keys of one name count as one, under database 0.
    pub merges_databases: bool,
    /// Only one in this many commands is counted for its keys, at random.
    pub one_in: u64,
    /// When it ends, in Unix milliseconds.
    pub until_ms: u64,
}

/// The commands that count for their client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientFilter {
    /// None do.
    Off,
    /// Those that name a selected key.
    WithSelectedKey,
    /// All do.
    All,
}

/// The result of a recording.
#[derive(Clone, Default)]
pub struct Counts {
    /// A name is the database's number as a byte, and then the key. A key that is longer than
    /// [`NAME_BYTES_MAX`] is cut one byte after that.
    pub keys: HeavyHitters,
    /// A name is the address, the user and the client's name, with spaces in between.
    pub clients: HeavyHitters,
    /// The cost of all commands that name a key.
    pub total: Cost,
    /// The part of it for selected keys.
    pub selected: Cost,
    /// The part of that which was sampled.
    pub sampled: Cost,
}

fn add(total: &mut Cost, cost: Cost) {
    total.iter_mut().zip(cost).for_each(|(total, amount)| *total += amount);
}

/// A command, or a part of its cost.
pub(crate) struct Event<'a, Keys> {
    pub(crate) now_ms: u64,
    pub(crate) db: u8,
    /// Returns an iterator over its keys.
    pub(crate) keys: Keys,
    pub(crate) cost: Cost,
    pub(crate) peer: SocketAddr,
    pub(crate) user: &'a [u8],
    pub(crate) client_name: &'a [u8],
}

/// One worker's counters. The alignment keeps them out of other workers' cache lines.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WorkerActivity {
    /// Whether there are any recordings. It is written under the lock.
    is_on: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    recordings: Vec<(Arc<Selection>, Counts)>,
    /// The state of the generator that samples commands.
    random: u64,
    /// Buffers for the names in the tables.
    key: Vec<u8>,
    client: Vec<u8>,
    /// The address that `client` starts with, and its length. A client's commands come in runs.
    peer: Option<(SocketAddr, usize)>,
}

impl WorkerActivity {
    #[inline(always)]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Adds an event to each recording. As in Redis, a command's keys share its cost equally.
    pub(crate) fn count<'k, I>(&self, event: &Event<'_, impl Fn() -> I>)
    where
        I: Iterator<Item = &'k [u8]>,
    {
        let State { recordings, random, key: name, client, peer } = &mut *lock(&self.state);
        let key_count = (event.keys)().count() as u64;
        let mut share = event.cost.map(|amount| amount / key_count.max(1));
        share[Metric::Commands as usize] = event.cost[Metric::Commands as usize];
        // Knuth's linear congruential generator, whose upper bits are the random ones.
        *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        for (selection, counts) in recordings.iter_mut().filter(|it| event.now_ms < it.0.until_ms) {
            let is_sampled = (*random >> 32).is_multiple_of(selection.one_in);
            let mut is_selected = false;
            for key in (event.keys)().filter(|key| (selection.keys)(event.db, key)) {
                is_selected = true;
                if is_sampled {
                    name.clear();
                    name.push(if selection.merges_databases { 0 } else { event.db });
                    name.extend_from_slice(&key[..key.len().min(NAME_BYTES_MAX + 1)]);
                    counts.keys.add(name, share);
                }
            }
            for (total, applies) in [
                (&mut counts.total, key_count > 0),
                (&mut counts.selected, is_selected),
                (&mut counts.sampled, is_selected && is_sampled),
            ] {
                if applies {
                    add(total, event.cost);
                }
            }
            if selection.clients == ClientFilter::All
                || (selection.clients == ClientFilter::WithSelectedKey && is_selected)
            {
                match *peer {
                    Some((last, len)) if last == event.peer => client.truncate(len),
                    _ => {
                        *client = event.peer.to_string().into_bytes();
                        *peer = Some((event.peer, client.len()));
                    }
                }
                for word in [event.user, event.client_name] {
                    client.push(b' ');
                    client.extend_from_slice(&word[..word.len().min(CLIENT_NAME_BYTES_MAX)]);
                }
                counts.clients.add(client, event.cost);
            }
        }
    }
}

/// The counters of all workers.
pub struct Activity {
    workers: Arc<[Arc<WorkerActivity>]>,
    hotkeys: Mutex<Option<HotKeys>>,
}

impl Activity {
    pub(crate) fn new(workers: usize) -> Activity {
        let workers = (0..workers).map(|_| Arc::default()).collect();
        Activity { workers, hotkeys: Mutex::default() }
    }

    pub(crate) fn of_worker(&self, worker: usize) -> Arc<WorkerActivity> {
        Arc::clone(&self.workers[worker])
    }

    /// The number of recordings.
    #[must_use]
    pub fn recordings(&self) -> usize {
        lock(&self.workers[0].state).recordings.len()
    }

    /// Starts to count on all workers.
    #[must_use]
    pub fn record(&self, selection: Selection) -> Recording {
        let selection = Arc::new(selection);
        for worker in &*self.workers {
            let mut state = lock(&worker.state);
            state.recordings.push((Arc::clone(&selection), Counts::default()));
            worker.is_on.store(true, Relaxed);
        }
        Recording { selection, workers: Arc::clone(&self.workers) }
    }

    /// The node's one session of HOTKEYS. It has been stopped if its duration is over.
    pub fn hotkeys(&self, now_ms: u64) -> MutexGuard<'_, Option<HotKeys>> {
        let mut hotkeys = lock(&self.hotkeys);
        if let Some(session) = hotkeys.as_mut()
            && let Tracking::Active(recording) = &session.tracking
            && now_ms >= recording.until_ms()
        {
            session.stop(recording.until_ms());
        }
        hotkeys
    }
}

/// Counts commands until it is dropped.
pub struct Recording {
    selection: Arc<Selection>,
    workers: Arc<[Arc<WorkerActivity>]>,
}

impl Recording {
    /// See [`Selection::until_ms`].
    #[must_use]
    pub fn until_ms(&self) -> u64 {
        self.selection.until_ms
    }

    /// The sum of the workers' counts so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let mut sum = Counts::default();
        for worker in &*self.workers {
            let state = lock(&worker.state);
            let own = state.recordings.iter().find(|(it, _)| Arc::ptr_eq(it, &self.selection));
            let counts = own.map(|(_, counts)| counts.clone()).unwrap_or_default();
            drop(state);
            for (sum, mut table) in
                [(&mut sum.keys, counts.keys), (&mut sum.clients, counts.clients)]
            {
                table.shrink(NAMES_PER_WORKER);
                sum.merge(table);
            }
            add(&mut sum.total, counts.total);
            add(&mut sum.selected, counts.selected);
            add(&mut sum.sampled, counts.sampled);
        }
        sum
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        for worker in &*self.workers {
            let mut state = lock(&worker.state);
            state.recordings.retain(|(it, _)| !Arc::ptr_eq(it, &self.selection));
            worker.is_on.store(!state.recordings.is_empty(), Relaxed);
        }
    }
}

/// The options of HOTKEYS START.
#[derive(Clone, Default)]
pub struct HotKeysOptions {
    /// METRICS has CPU.
    pub by_cpu: bool,
    /// METRICS has NET.
    pub by_net: bool,
    /// COUNT.
    pub count: usize,
    /// DURATION.
    pub seconds: Option<u64>,
    /// SAMPLE.
    pub one_in: u64,
    /// SLOTS, in order. Empty for all slots.
    pub slots: Vec<u16>,
}

/// A session of HOTKEYS, from START to RESET.
pub struct HotKeys {
    /// Its options.
    pub options: HotKeysOptions,
    /// When it started, in Unix milliseconds.
    pub started_ms: u64,
    /// Reads the process's user and system time, in milliseconds.
    cpu_ms: fn() -> [u64; 2],
    started_cpu_ms: [u64; 2],
    tracking: Tracking,
}

enum Tracking {
    Active(Recording),
    Stopped(Box<HotKeysResult>),
}

/// What a session of HOTKEYS has measured.
#[derive(Clone)]
pub struct HotKeysResult {
    /// The commands.
    pub counts: Counts,
    /// How long it has counted.
    pub duration_ms: u64,
    /// The process's user and system time in that period.
    pub cpu_ms: [u64; 2],
}

impl HotKeys {
    /// Starts a session. `cpu_ms` reads the process's user and system time.
    #[must_use]
    pub fn start(
        activity: &Activity,
        options: HotKeysOptions,
        now_ms: u64,
        cpu_ms: fn() -> [u64; 2],
    ) -> HotKeys {
        let slots = options.slots.clone();
        let has_slot = move |_, key: &[u8]| {
            slots.is_empty() || slots.binary_search(&trefoil_store::slot::slot_of(key)).is_ok()
        };
        let tracking = Tracking::Active(activity.record(Selection {
            keys: Box::new(has_slot),
            clients: ClientFilter::Off,
            merges_databases: true,
            one_in: options.one_in,
            until_ms: options.seconds.map_or(u64::MAX, |seconds| now_ms + seconds * 1_000),
        }));
        HotKeys { options, started_ms: now_ms, cpu_ms, started_cpu_ms: cpu_ms(), tracking }
    }

    /// Whether it is still counting.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self.tracking, Tracking::Active(_))
    }

    /// Ends the counting, and keeps the result.
    pub fn stop(&mut self, now_ms: u64) {
        self.tracking = Tracking::Stopped(Box::new(self.result(now_ms)));
    }

    /// The result so far.
    #[must_use]
    pub fn result(&self, now_ms: u64) -> HotKeysResult {
        match &self.tracking {
            Tracking::Stopped(result) => (**result).clone(),
            Tracking::Active(recording) => {
                let now = (self.cpu_ms)();
                HotKeysResult {
                    counts: recording.counts(),
                    duration_ms: now_ms.saturating_sub(self.started_ms),
                    cpu_ms: [0, 1].map(|at| now[at].saturating_sub(self.started_cpu_ms[at])),
                }
            }
        }
    }
}
