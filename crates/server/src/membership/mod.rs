//! The thread and the sockets of the drivers in [`trefoil_replica::merging::membership`].

mod probe;

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use mio::{Events, Poll, Token, Waker};
use trefoil_clock::{ClusterId, NodeId};
use trefoil_cluster::state::{Addresses, PeerAddress};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_node::node::Node;
use trefoil_replica::merging::membership::{
    self, Admission, AdmissionOptions, MembershipDriver, MembershipInput, Need,
};
use trefoil_replica::storage::manifest::Manifest;
use trefoil_transport::{Connector, Introduction, LinkKind, Network, announce};

use crate::clock::{uptime_ms, wall_ms};
use crate::spawn::{join, or_exit, spawn};

/// The longest time between two turns of the network, which has timers of its own.
const TURN_MS: u64 = 50;

/// A node that has its replica id, before it has loaded its data.
pub(crate) struct Admitted {
    sockets: Sockets,
    disk: FsDisk,
    member: membership::Admitted,
}

/// The running thread.
pub(crate) struct MembershipThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// Blocks until the node is a member, and completes the settings and the manifest. Returns None
/// for a node without live membership.
pub(crate) fn admit(
    settings: &Settings,
    disk: &FsDisk,
    manifest: &mut Manifest,
    connector: &Connector,
    addresses: &Addresses,
    on_waiting: impl Fn(Option<String>),
) -> Result<Option<Admitted>> {
    let (need, seeds) = (Need::of(settings, disk, manifest)?, announce::seeds(settings)?);
    if !is_live(need, connector, &seeds) {
        return Ok(None);
    }
    let options = admission_options(connector, addresses, seeds.clone());
    let mut admission = Admission::new(settings, disk.clone(), options, uptime_ms())?;
    let mut sockets =
        Sockets::open(connector, LinkKind::Membership, admission.introduction(), seeds)?;
    // A node that is already a member must not take messages before its agent runs.
    let mut input = MembershipInput::default();
    loop {
        let network = &mut sockets.network;
        if let Some(member) = admission.step(uptime_ms(), settings, manifest, network, input)? {
            on_waiting(None);
            return Ok(Some(Admitted { sockets, disk: disk.clone(), member }));
        }
        on_waiting(Some(admission.problem(network).to_string()));
        input = sockets.receive(admission.deadline())?;
    }
}

/// Whether the node has live membership. It may have to ask its seeds.
pub(crate) fn is_live(need: Need, connector: &Connector, seeds: &[PeerAddress]) -> bool {
    if need == Need::Yes {
        return true;
    }
    // Closing the connection tells a probing node that there is no member table here.
    connector.on_accept(LinkKind::Membership, drop);
    need != Need::No && probe::has_live_membership(connector, seeds)
}

pub(crate) fn admission_options(
    connector: &Connector,
    addresses: &Addresses,
    seeds: Vec<PeerAddress>,
) -> AdmissionOptions {
    AdmissionOptions {
        node: connector.node(),
        addresses: addresses.clone(),
        has_peer_listener: connector.address().is_some(),
        seeds,
        new_cluster: ClusterId::tagged(rand::random()),
        wall_ms: wall_ms(),
    }
}

impl Admitted {
    /// The id of the member table's cluster.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.member.cluster()
    }

    /// The nodes through which `node` joins its region.
    pub(crate) fn region_seeds(&self, node: NodeId) -> Vec<PeerAddress> {
        self.member.region_seeds(node)
    }

    pub(crate) fn start(self, node: &Arc<Node>) -> Result<MembershipThread> {
        let Admitted { mut sockets, disk, member } = self;
        let (replica, (created, is_created)) = (Arc::clone(&node.replica), mpsc::channel::<()>());
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let thread = spawn("membership".into(), move || {
            // The driver cannot move between threads.
            let mut driver = MembershipDriver::new(replica, disk, member, uptime_ms());
            drop(created);
            while !is_stopped.load(Relaxed) {
                or_exit(sockets.receive(driver.deadline()).and_then(|input| {
                    driver.step(uptime_ms(), &mut sockets.network, input).map_err(io::Error::other)
                }));
            }
        })?;
        // Clients and the feature level need the view that the driver publishes.
        _ = is_created.recv();
        Ok(MembershipThread { stop, thread })
    }
}

impl MembershipThread {
    pub(crate) fn stop(self) -> Result<()> {
        self.stop.store(true, Relaxed);
        join(self.thread)
    }
}

/// The links of one kind, with a poll of their own.
pub(crate) struct Sockets {
    poll: Poll,
    events: Events,
    pub(crate) network: Network,
}

impl Sockets {
    pub(crate) fn open(
        connector: &Connector,
        kind: LinkKind,
        own: Introduction,
        seeds: Vec<PeerAddress>,
    ) -> io::Result<Sockets> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), Token(0))?;
        let (wake, registry) = (Arc::new(move || _ = waker.wake()), poll.registry().try_clone()?);
        let mut network = Network::new(connector.clone(), kind, own, registry, wake);
        network.set_seeds(seeds);
        Ok(Sockets { poll, events: Events::with_capacity(64), network })
    }

    /// Waits for messages, at most until `deadline_ms`.
    pub(crate) fn receive(&mut self, deadline_ms: u64) -> io::Result<MembershipInput> {
        let timeout_ms = deadline_ms.saturating_sub(uptime_ms()).min(TURN_MS);
        match self.poll.poll(&mut self.events, Some(Duration::from_millis(timeout_ms))) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            other => other?,
        }
        self.network.on_events(&self.events);
        let messages = self.network.turn();
        Ok(MembershipInput { messages, rejection: self.network.take_rejection() })
    }
}
