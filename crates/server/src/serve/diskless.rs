//! The threads of a process without a data directory: a cache or a proxy.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result};
use trefoil_clock::EpochTable;
use trefoil_config::settings::Settings;
use trefoil_log::Identity;
use trefoil_node::node::Node;
use trefoil_node::startup::diskless_node;
use trefoil_replica::health::watchdog::Watchdog;
use trefoil_transport::Connector;

use super::{open, worker_count};
use crate::clock::uptime_ms;
use crate::front::Listener;
use crate::http::Http;
use crate::spawn::{join, spawn};
use crate::threads::{Wiring, run_long_calls, start_workers};
use crate::{stop, systemd};

/// An empty node that has no role and no workers yet.
pub(super) struct Diskless {
    pub(super) node: Arc<Node>,
    pub(super) http: Http,
    wiring: Wiring,
}

impl Diskless {
    pub(super) fn new(settings: Settings, history: (Identity, EpochTable)) -> Result<Diskless> {
        let workers = worker_count(&settings);
        let (wiring, http) = (Wiring::new(workers)?, Http::start(&settings)?);
        let post = Arc::clone(&wiring.mailboxes);
        let node =
            diskless_node(settings, history, workers, rand::random(), post).map_err(Error::msg)?;
        crate::logging::identify(&node);
        node.replica.control_plane.lease.set_clock(uptime_ms);
        Ok(Diskless { node, http, wiring })
    }

    /// Serves clients until a signal arrives.
    pub(super) fn run(self, listeners: Vec<Listener>, connector: &Connector) -> Result<()> {
        let Diskless { node, http, wiring } = self;
        systemd::report_phases(&http)?;
        let _pidfile = crate::supervision::pidfile(&node.replica.settings.process);
        let shared = Arc::clone(&node);
        let long_calls = spawn("long-calls".into(), move || run_long_calls(&shared))?;
        let workers = start_workers(&node, wiring.polls, &wiring.mailboxes, connector, None)?;
        if !node.topology().is_proxy() {
            let watched = Arc::clone(&node);
            spawn("watchdog".into(), move || watch(&watched))?;
        }
        http.share_status(&node, connector)?;
        stop::defer();
        let accepting = open(&node, listeners, &http, &wiring.mailboxes)?;
        stop::wait();

        http.on_stopping();
        accepting.stop()?;
        wiring.mailboxes.stop_all();
        workers.into_iter().try_for_each(join)?;
        node.long_calls.stop();
        join(long_calls)?;
        tracing::info!("stopped");
        Ok(())
    }
}

/// Runs a cache's watchdog. Elsewhere, the control driver or the proxy's watcher does that.
fn watch(node: &Node) {
    let mut watchdog = Watchdog::default();
    loop {
        watchdog.sample(&node.replica, uptime_ms(), Vec::new());
        std::thread::sleep(Duration::from_millis(Watchdog::INTERVAL_MS));
    }
}
