//! HTTP: metrics, health checks, the cluster status and the web console. No route changes anything.
//!
//! The server has its own thread with a small async runtime, and a failure there does not stop the
//! node. It runs from before the data is loaded until the process ends.
//!
//! Invariants: the number of connections and the lifetime of each are bounded. At the limit, a new
//! connection displaces the one that has been idle longest.

mod access;
mod answers;
mod balancer;
mod check;
mod console;
mod data;
mod exposure;
mod listener;
mod message;
mod probe;
mod serving;
mod tls;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::Result;
use trefoil_config::settings::Settings;
use trefoil_node::node::Node;
use trefoil_transport::Connector;

use crate::spawn::spawn;
use crate::status::Collector;
use answers::{Answers, Stage};
use serving::{Serving, Tls};

pub(crate) use answers::Phase;
pub use check::HealthCheck;

/// The handle through which the rest of the process controls the HTTP server.
pub(crate) struct Http {
    answers: Arc<Answers>,
    /// `None` if HTTP is off, or its default port is in use.
    serving: Option<Serving>,
    /// The client listeners share it, so that the certificates are watched once.
    pub(crate) tls: Tls,
}

impl Http {
    /// Starts serving on the address in the `http` parameter, if there is one.
    pub(crate) fn start(settings: &Settings) -> Result<Http> {
        let answers = Arc::new(Answers::new(settings.is_tls_only()));
        let has_tls = settings.tls_port.load(Relaxed) != 0;
        let tls = has_tls.then(|| crate::front::server_config(settings)).transpose()?;
        let serving = match listener::bind(settings)? {
            Some(listener) => Some(Serving::start(listener, tls.clone(), Arc::clone(&answers))?),
            None => None,
        };
        Ok(Http { answers, serving, tls })
    }

    /// The listening address, or `None` if HTTP is not being served.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.serving.as_ref().map(|serving| serving.address)
    }

    /// Starts to exchange status reports with other nodes. Call it once, before clients are let in.
    pub(crate) fn share_status(&self, node: &Arc<Node>, connector: &Connector) -> Result<()> {
        if let Some(address) = self.address() {
            node.set_http_address(address);
        }
        crate::credentials::probe_members(node, connector)?;
        let collector = Collector::start(node, connector)?;
        self.answers.collector.get_or_init(|| Arc::new(collector));
        Ok(())
    }

    /// Starts the thread that reports failed forwarding. It runs even if HTTP is off.
    pub(crate) fn watch_forwarding(&self, node: &Arc<Node>) -> Result<()> {
        let (answers, node) = (Arc::clone(&self.answers), Arc::clone(node));
        spawn("probe".into(), move || answers.probe.watch(&node))?;
        Ok(())
    }

    /// A function that returns the current phase, also if HTTP is off.
    pub(crate) fn phase_source(&self) -> impl Fn() -> Phase + Send + use<> {
        let answers = Arc::clone(&self.answers);
        move || answers.phase()
    }

    /// Runs a step that may wait for as long as this node's name does not resolve.
    pub(crate) fn while_resolving<T>(&self, step: impl FnOnce() -> T) -> T {
        let reason = "waiting for this node's peer name to resolve to this host";
        self.on_waiting(Some(reason.into()));
        let result = step();
        self.on_waiting(None);
        result
    }

    /// Sets the reason why the node is not a member yet. `None` means that it is loading its data.
    pub(crate) fn on_waiting(&self, reason: Option<String>) {
        self.answers.set_stage(reason.map_or(Stage::Loading, Stage::Waiting));
    }

    /// Records that the node has started to accept clients.
    pub(crate) fn on_serving(&self, node: &Arc<Node>) {
        self.answers.set_stage(Stage::Serving(Arc::clone(node)));
    }

    /// Records that the node is shutting down and accepts no more clients.
    pub(crate) fn on_stopping(&self) {
        self.answers.set_stage(Stage::Stopping);
    }
}
