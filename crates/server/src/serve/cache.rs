//! Cache mode (`persistence no`): a lone node with workers, but no files, log thread or peers.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result, bail};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use trefoil_clock::{Epoch, EpochEntry, EpochTable, FeatureLevel, Hlc, Lsn, NodeId};
use trefoil_config::settings::{Fsync, Settings};
use trefoil_log::{ClusterId, Identity};
use trefoil_node::cache_mode::conflicting_parameter;
use trefoil_node::node::{Node, load_users};
use trefoil_replica::wal::LogQueue;
use trefoil_replica::watchdog::Watchdog;
use trefoil_store::{KeyHasher, Keyspace, Sequencer};
use trefoil_transport::Connector;

use super::{open, wait_for_stop, worker_count};
use crate::clock::uptime_ms;
use crate::clock_sync::ClockThread;
use crate::front::Listener;
use crate::http::Http;
use crate::spawn::{join, spawn};
use crate::threads::{Wiring, run_long_calls, start_workers};

/// Runs the node until it is told to stop.
pub(crate) fn run(settings: Settings, listeners: Vec<Listener>) -> Result<()> {
    if let Some(name) = conflicting_parameter(&settings) {
        bail!("--{name} needs the write-ahead log, so it cannot be combined with --persistence no");
    }
    let (http, workers) = (Http::start(&settings)?, worker_count(&settings));
    let _pidfile = crate::supervision::pidfile(&settings.process);
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(KeyHasher::new(rand::random()), sequencer, workers + 1);
    let identity = Identity { node: NodeId(rand::random()), cluster: ClusterId(rand::random()) };
    let first = EpochEntry { epoch: Epoch(1), leader: identity.node, first_lsn: Lsn(1) };
    let epochs = EpochTable::from_entries(vec![first]).expect("a single epoch is in order");
    let wiring = Wiring::new(workers)?;
    let (log, post) =
        (Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO)), Arc::clone(&wiring.mailboxes));
    let node = Arc::new(Node::new(keyspace, log, (identity, epochs), workers, settings, post));
    node.lead_alone();
    crate::logging::identify(&node);
    load_users(&node).map_err(Error::msg)?;
    node.control_plane.lease.set_clock(uptime_ms);
    tracing::info!("trefoil {} is a cache: nothing is written to disk", env!("CARGO_PKG_VERSION"));

    let shared = Arc::clone(&node);
    let long_calls = spawn("long-calls".into(), move || run_long_calls(&shared))?;
    let connector =
        Connector::new(&node.settings, identity, Some(FeatureLevel::SUPPORTED), None, None);
    let clock = ClockThread::start(None, &connector, Vec::new())?;
    clock.attach(&node.replica);
    let workers = start_workers(&node, wiring.polls, &wiring.mailboxes, &connector, None)?;
    let watched = Arc::clone(&node);
    spawn("watchdog".into(), move || watch(&watched))?;
    http.share_status(&node, &connector)?;
    let signals = Signals::new([SIGINT, SIGTERM])?;
    let accepting = open(&node, listeners, &http, &wiring.mailboxes)?;
    wait_for_stop(&node, signals)?;

    http.on_stopping();
    accepting.stop()?;
    wiring.mailboxes.stop_all();
    workers.into_iter().try_for_each(join)?;
    node.long_calls.stop();
    join(long_calls)?;
    tracing::info!("stopped");
    Ok(())
}

/// Runs the watchdog until the process ends. On other nodes, the control thread does that.
fn watch(node: &Node) {
    let mut watchdog = Watchdog::default();
    loop {
        watchdog.sample(node, uptime_ms(), Vec::new());
        std::thread::sleep(Duration::from_millis(Watchdog::INTERVAL_MS));
    }
}
