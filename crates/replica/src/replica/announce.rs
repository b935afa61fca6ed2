//! Publishes lag alerts and leader changes to the subscribers on this node.
//!
//! Invariant: a leader change is published only once this node's replies name the new leader.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{Addresses, DEFAULT_KEYSPACE};

use crate::feed::outbox::Kind;
use crate::host::Audience;
use crate::replica::Replica;
use crate::single_leader::replication::{LAG_CHANNEL, LagChange, LagEvent};

/// The channel that Sentinel clients subscribe to.
const CHANNEL: &[u8] = b"+switch-master";

impl Replica {
    /// Logs, counts and publishes alerts.
    pub fn announce_lag(&self, events: &[LagEvent]) {
        for event in events {
            let message = event.message();
            if event.change == LagChange::Raised {
                tracing::warn!("lag alert {message}");
                self.replication.lag_alerts.fetch_add(1, Relaxed);
            } else {
                tracing::info!("lag alert {message}");
            }
            let message = (LAG_CHANNEL.as_bytes(), message.as_bytes());
            self.host.publish(Kind::Plain, message, Lsn::ZERO);
        }
    }

    /// Publishes the latest committed cluster state, and announces any leader change. Called by the
    /// control thread.
    pub fn publish_view(&self, view: Arc<ControlView>) {
        let leader = |view: &ControlView| view.state.shards.get(&view.shard).map(|it| it.leader);
        let before = self.control_plane.view().as_deref().and_then(leader);
        let now = leader(&view);
        self.control_plane.set_view(view);
        if let (Some(from), Some(to)) = (before, now)
            && from != to
        {
            self.announce_leader(from, to);
        }
    }

    /// Publishes `+switch-master` to this node's subscribers, once for each service name.
    pub fn announce_leader(&self, from: NodeId, to: NodeId) {
        match self.settings.tls_port.load(Relaxed) as u16 {
            0 => self.announce_to(Audience::All, from, to, |it| it.client_port),
            tls => {
                self.announce_to(Audience::OtherPorts(tls), from, to, |it| it.client_port);
                self.announce_to(Audience::Port(tls), from, to, Addresses::port_for_tls_clients);
            }
        }
    }

    fn announce_to(
        &self,
        audience: Audience,
        from: NodeId,
        to: NodeId,
        port: fn(&Addresses) -> u16,
    ) {
        let Some(view) = self.control_plane.view() else { return };
        let place = |node: NodeId| {
            let addresses = &view.state.members.get(&node)?.addresses;
            Some(format!("{} {}", addresses.client_host, port(addresses)))
        };
        let (Some(from), Some(to)) = (place(from), place(to)) else { return };
        let mut names = self.settings.replication.sentinel_names();
        if names.iter().all(|name| name != DEFAULT_KEYSPACE) {
            names.push(DEFAULT_KEYSPACE.to_owned());
        }
        for name in names {
            let text = format!("{name} {from} {to}");
            self.host.publish_sentinel_event(audience, (CHANNEL, text.as_bytes()));
        }
    }
}
