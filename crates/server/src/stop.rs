//! SIGTERM and SIGINT, from the first step of start-up to the last step of shutdown.
//!
//! Until [`defer`] is called, a signal ends the process at once. That needs no help from the step
//! that is running, and is safe because every step can be repeated after a crash. The log still
//! ends as the previous process left it, so a clean-stop marker is neither lost nor added.
//!
//! After [`defer`], a signal is only recorded, and the main thread shuts the node down in order.
//! A second signal always ends the process.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use trefoil_node::node::Node;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replica::sync::lock;

use crate::spawn::spawn;
use crate::{runtime_file, systemd};

/// How long a shutdown waits for a node that is replacing its data.
const RELOAD_WAIT: Duration = Duration::from_secs(2);

struct State {
    is_deferred: bool,
    is_requested: bool,
}

static STATE: Mutex<State> = Mutex::new(State { is_deferred: false, is_requested: false });
static REQUESTED: Condvar = Condvar::new();

/// Installs the handlers. Without them, the first process of a container would ignore both signals.
pub(crate) fn handle_signals() -> Result<()> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    // Handlers run in this order, so the first signal can't be taken for the second.
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&is_stopping))?;
        signal_hook::flag::register(signal, Arc::clone(&is_stopping))?;
    }
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    spawn("signals".into(), move || {
        if !is_stopping.load(SeqCst) {
            signals.forever().next();
        }
        // Holding the lock keeps start-up from passing `defer` while the process exits.
        let mut state = lock(&STATE);
        systemd::notify("STOPPING=1\nSTATUS=stopping");
        if !state.is_deferred {
            exit("stopped during start-up");
        }
        tracing::info!("stopping; a second signal forces an immediate exit");
        state.is_requested = true;
        REQUESTED.notify_all();
    })?;
    Ok(())
}

/// Makes a signal wait for an orderly shutdown. Call it before the node supersedes a clean-stop
/// marker or starts its threads, and after every step that can take long.
pub(crate) fn defer() {
    lock(&STATE).is_deferred = true;
}

/// Whether a signal has arrived since [`defer`].
pub(crate) fn is_requested() -> bool {
    lock(&STATE).is_requested
}

/// Blocks until a signal has arrived.
pub(crate) fn wait() {
    let waited = REQUESTED.wait_while(lock(&STATE), |state| !state.is_requested);
    drop(waited.unwrap_or_else(PoisonError::into_inner));
}

/// Ends a shutdown that would otherwise wait until the snapshot of a full sync is loaded. A node in
/// the loading role writes no clean-stop marker, so the next start finds the same either way.
pub(crate) fn abandon_reload(node: &Arc<Node>) -> Result<()> {
    let node = Arc::clone(node);
    spawn("stop-watch".into(), move || {
        let mut was_loading = false;
        loop {
            let is_loading = node.replica.replication.role() == Role::Loading;
            if is_loading && was_loading {
                exit("stopped while loading");
            }
            was_loading = is_loading;
            std::thread::sleep(RELOAD_WAIT);
        }
    })?;
    Ok(())
}

fn exit(message: &str) -> ! {
    tracing::info!("{message}");
    crate::logging::flush_log();
    runtime_file::remove_all_and_exit()
}
