//! The threads and connections of the drivers in [`trefoil_replica::single_leader::slots`].

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use trefoil_log::FsDisk;
use trefoil_node::node::Node;
use trefoil_replica::peers::link::{Dial, LinkDriver};
use trefoil_replica::single_leader::slots::{CatalogSender, Exporter, Importer, SlotContext};
use trefoil_transport::forward::dial_for;
use trefoil_transport::{Connector, LinkKind};

use crate::carrier::{Connection, Signal, carry};
use crate::spawn::{or_exit, spawn};

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Above one link from each shard. Every link's thread holds a reference to the context.
const LINKS_MAX: usize = 256;

#[derive(Clone)]
struct Carrier {
    node: Arc<Node>,
    connector: Connector,
    signal: Arc<Signal>,
}

impl Carrier {
    fn run(&self, mut driver: impl LinkDriver, accepted: Option<Connection>) {
        let traffic = &self.node.replica.traffic;
        let counts = if accepted.is_some() { &traffic.slot_import } else { &traffic.slot_export };
        carry(&mut driver, accepted, &self.signal, counts, |target| {
            let Dial::Shard(to) = target else { return Err(ErrorKind::Unsupported.into()) };
            let stream = dial_for(LinkKind::Shard, &self.connector, &self.node, to, DIAL_TIMEOUT);
            Connection::authenticated(stream.map_err(io::Error::other)?)
        });
    }
}

/// Starts the threads that send slots and the catalog, and accepts links from other shards.
pub(crate) fn start(
    node: &Arc<Node>,
    disk: FsDisk,
    connector: &Connector,
) -> Result<Arc<SlotContext>> {
    let signal = Arc::new(Signal::default());
    let carrier = Carrier { node: Arc::clone(node), connector: connector.clone(), signal };
    let signal = Arc::clone(&carrier.signal);
    node.replica.sharding.on_change.set(move || signal.wake());
    let context = SlotContext::new(Arc::clone(&node.replica));
    accept_links(carrier.clone(), Arc::clone(&context));
    let (exporter, catalog) =
        (Exporter::new(Arc::clone(&context), disk), CatalogSender::new(Arc::clone(&context)));
    spawn("sharding".into(), move || {
        // An unsharded node has no use for a second thread or for timers.
        carrier.signal.sleep(u64::MAX, || carrier.node.topology().is_sharded());
        let second = carrier.clone();
        let spawned = spawn("shard-catalog".into(), move || second.run(catalog, None));
        or_exit(spawned.map(drop).map_err(io::Error::other));
        carrier.run(exporter, None);
    })?;
    Ok(context)
}

fn accept_links(carrier: Carrier, context: Arc<SlotContext>) {
    let connector = carrier.connector.clone();
    connector.on_accept(LinkKind::Shard, move |stream| {
        if Arc::strong_count(&context) > LINKS_MAX {
            return;
        }
        let (carrier, from) = (carrier.clone(), stream.peer.node);
        let importer = Importer::accept(Arc::clone(&context), from);
        let started =
            Connection::authenticated(stream).map_err(Into::into).and_then(|connection| {
                spawn("shard-link".into(), move || carrier.run(importer, Some(connection)))
            });
        if let Err(error) = started {
            tracing::warn!("cannot accept the shard link from node {from}: {error}");
        }
    });
}
