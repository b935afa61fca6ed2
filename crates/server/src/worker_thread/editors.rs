//! Gives a worker's WebSocket hub the real sockets and clocks. The hub starts with its first
//! client.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use trefoil_node::event_loop::{EventLoop, Socket};
use trefoil_node::node::Node;
use trefoil_replica::sync::lock;
use trefoil_websocket::{Hub, Network, Now};

use super::poller::{EDITOR, Poller};

/// The WebSocket clients of a worker thread.
pub(super) struct Editors {
    hub: Option<Hub>,
    node: Arc<Node>,
    worker: usize,
    poller: Arc<Mutex<Poller>>,
    started: Instant,
}

struct SystemNetwork(Arc<Mutex<Poller>>);

impl Editors {
    pub(super) fn new(node: Arc<Node>, worker: usize, poller: Arc<Mutex<Poller>>) -> Editors {
        Editors { hub: None, node, worker, poller, started: Instant::now() }
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        self.hub.as_ref()?.timeout()
    }

    /// Gives the hub its new clients and its events, and runs it.
    pub(super) fn run(&mut self, event_loop: &mut EventLoop) {
        let now = || Now {
            wall_ms: crate::clock::wall_ms(),
            ms: self.started.elapsed().as_millis() as u64,
        };
        while let Some((socket, ends)) = event_loop.take_websocket() {
            let hub = self.hub.get_or_insert_with(|| {
                let network = Box::new(SystemNetwork(Arc::clone(&self.poller)));
                Hub::new(Arc::clone(&self.node), self.worker, rand::random(), network)
            });
            hub.accept(socket, &ends, now());
        }
        let Some(hub) = &mut self.hub else { return };
        for (id, readiness) in lock(&self.poller).editor_events.drain(..) {
            hub.on_ready(id, readiness);
        }
        hub.run(event_loop, now());
    }

    pub(super) fn stop(self) {
        self.hub.into_iter().for_each(Hub::stop);
    }
}

impl Network for SystemNetwork {
    fn register(&mut self, id: usize, socket: &mut dyn Socket) -> io::Result<()> {
        lock(&self.0).register(id | EDITOR, socket)
    }

    fn close(&mut self, socket: Box<dyn Socket>) {
        if let Some(mut transport) = lock(&self.0).deregister(socket) {
            transport.send_tls_close();
        }
    }
}
