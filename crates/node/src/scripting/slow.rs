//! Scripts that have been running for a while: BUSY, SCRIPT KILL and FUNCTION STATS.
//!
//! A script registers here only once it is slow, so short scripts touch no shared state.
//! [`Replica::BUSY`] is set exactly while a registered script is busy, and changes under the lock.

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use trefoil_clock::SortedMap;
use trefoil_replica::Replica;
use trefoil_replica::exclusive::Wake;
use trefoil_replica::sync::lock;

const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";
const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the \
    dataset. You can either wait the script termination or kill the server in a hard way using \
    the SHUTDOWN NOSAVE command.";

/// Whether code was started by EVAL or by FCALL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    /// Started by EVAL or EVALSHA.
    Script,
    /// Started by FCALL.
    Function,
}

impl Flavor {
    fn busy_error(self) -> &'static str {
        match self {
            Flavor::Script => {
                "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
            }
            Flavor::Function => {
                "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
            }
        }
    }

    pub(crate) fn killed_error(self) -> &'static str {
        match self {
            Flavor::Script => "ERR Script killed by user with SCRIPT KILL.",
            Flavor::Function => "ERR Script killed by user with FUNCTION KILL.",
        }
    }
}

/// A script that has run past the busy threshold.
#[derive(Clone)]
pub struct SlowScript {
    /// Whether it is a script or a function.
    pub flavor: Flavor,
    /// The command that started it.
    pub command: Vec<Vec<u8>>,
    /// When it started.
    pub started: Instant,
    pub(crate) has_written: bool,
    pub(crate) is_killed: bool,
    /// It has exceeded `busy-reply-threshold`.
    pub(crate) is_busy: bool,
}

/// The slow scripts by worker.
#[derive(Default)]
pub struct SlowScripts(Mutex<SortedMap<usize, SlowScript>>);

impl SlowScripts {
    pub(crate) fn register(&self, worker: usize, script: SlowScript) {
        lock(&self.0).insert(worker, script);
    }

    pub(crate) fn unregister(&self, node: &Replica, worker: usize) {
        let mut scripts = lock(&self.0);
        scripts.remove(&worker);
        if !scripts.values().any(|script| script.is_busy) {
            node.special.fetch_and(!Replica::BUSY, SeqCst);
        }
    }

    pub(crate) fn mark_busy(&self, node: &Replica, worker: usize) {
        if let Some(script) = lock(&self.0).get_mut(&worker) {
            script.is_busy = true;
            node.special.fetch_or(Replica::BUSY, SeqCst);
        }
        node.wake(Wake::All);
    }

    /// Makes the script unkillable, unless it has been killed already.
    pub(crate) fn mark_written(&self, worker: usize) {
        if let Some(script) = lock(&self.0).get_mut(&worker) {
            script.has_written = !script.is_killed;
        }
    }

    pub(crate) fn is_killed(&self, worker: usize) -> bool {
        lock(&self.0).get(&worker).is_some_and(|script| script.is_killed)
    }

    /// The script that has been running longest.
    pub fn oldest(&self) -> Option<SlowScript> {
        lock(&self.0).values().min_by_key(|script| script.started).cloned()
    }

    /// The error for commands that arrive while a script is busy.
    pub fn busy_error(&self) -> Option<&'static str> {
        lock(&self.0)
            .values()
            .find(|script| script.is_busy)
            .map(|script| script.flavor.busy_error())
    }

    /// Kills the oldest script, or returns the error reply.
    pub fn kill(&self, flavor: Flavor) -> Result<(), &'static str> {
        let mut scripts = lock(&self.0);
        let script = scripts.values_mut().min_by_key(|script| script.started).ok_or(NOT_BUSY)?;
        if script.has_written {
            return Err(UNKILLABLE);
        }
        if script.flavor != flavor {
            return Err(script.flavor.busy_error());
        }
        script.is_killed = true;
        Ok(())
    }
}
