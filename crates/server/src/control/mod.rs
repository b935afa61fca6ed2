//! The control thread: what the cluster agrees upon, gossip, and the connections for both.
//!
//! It moves messages and keeps time; what they mean is `trefoil_cluster`, what follows for this node's
//! data is carried out by the peers thread.
//!
//! Invariants: the thread waits for nothing but its poll; nothing of a stranger is looked at; the lease
//! that workers see is never longer than the one that the core has said.

mod carry_out;
mod gossip;
mod health;
mod mailbox;
mod messages;
mod old_release;
mod policy;
pub(crate) mod start;
pub(crate) mod storage;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{Sender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow};
use mio::{Events, Poll, Token};
use trefoil_clock::ClusterId;
use trefoil_cluster::control::{Action, Control, ControlOptions, ControlStart, Region, RequestId};
use trefoil_cluster::raft::Index;
use trefoil_cluster::state::{Directive, KeyspacePolicy, Member};
use trefoil_node::node::Node;
use trefoil_replica::manifest::ManifestFile;

use crate::clock::uptime_ms;
use crate::threads::{or_exit, spawn};
use crate::transport::{Discovery, LinkKind, Network};
use gossip::Gossiping;
use health::Health;
pub(crate) use mailbox::ControlMailbox;
use old_release::OldReleaseWatch;
pub(crate) use start::ControlPlace;
use storage::Job;
pub(crate) use storage::recorded_regions;

const MAILBOX: Token = Token(1);
const EVENTS_MAX: usize = 256;
/// How often the node's health and wishes are looked at, if nobody rings.
const TICK_MS: u64 = 50;
/// The same of a node that is alone.
const ALONE_TICK_MS: u64 = 1_000;

/// See the module.
pub(crate) struct ControlThread {
    node: Arc<Node>,
    control: Control,
    poll: Poll,
    mailbox: Arc<ControlMailbox>,
    own: Member,
    network: Network,
    discovery: Discovery,
    old_release: Option<OldReleaseWatch>,
    gossiping: Gossiping,
    /// What is to be kept goes here.
    jobs: Sender<Job>,
    health: Health,
    /// What the core has said last of this node's part.
    directive: Option<Directive>,
    /// Until when replies may leave; None: no lease is needed.
    lease_until_ms: Option<u64>,
    /// Requests of this node's clients, by the core's names.
    asked: BTreeMap<RequestId, u64>,
    /// The policy that the settings were set to last.
    policy: Option<KeyspacePolicy>,
    /// The control log entry whose slot map the node routes by.
    slot_map_at: Option<(ClusterId, Index)>,
}

impl ControlThread {
    /// A poll with a mailbox's waker.
    pub(crate) fn poll() -> io::Result<(Poll, ControlMailbox)> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), MAILBOX)?;
        Ok((poll, ControlMailbox::new(waker)))
    }

    /// Starts the control thread and the thread that writes its log.
    pub(crate) fn start(
        node: &Arc<Node>,
        place: ControlPlace,
        wiring: (Poll, Arc<ControlMailbox>),
    ) -> Result<[JoinHandle<()>; 2]> {
        let node = Arc::clone(node);
        let (report, started) = sync_channel(1);
        // The state machine is built on the thread that runs it, so it need not be `Send`.
        let control =
            spawn("control".into(), move || match ControlThread::new(&node, place, wiring) {
                Ok((thread, writer)) => {
                    if report.send(Ok(writer)).is_ok() {
                        or_exit(thread.run());
                    }
                }
                Err(error) => drop(report.send(Err(error))),
            })?;
        Ok([control, started.recv()??])
    }

    fn new(
        node: &Arc<Node>,
        place: ControlPlace,
        (poll, mailbox): (Poll, Arc<ControlMailbox>),
    ) -> Result<(ControlThread, JoinHandle<()>)> {
        let ControlPlace { storage, start, own, connector, belongs, seeds, member_table } = place;
        let gossiping = Gossiping::new(own.clone());
        let options = ControlOptions {
            seed: rand::random(),
            created_ms: node.manifest.get().map_or(0, ManifestFile::created_ms),
            region: node.regions.as_ref().map(|regions| Region {
                id: regions.map().own().0,
                replication_factor: regions.map().copies(),
                member_table,
            }),
            ..start::options(&node.settings)
        };
        let start = ControlStart { raft: Some(start), ..start::control_start(node, own.clone()) };
        let (now_ms, mut out) = (uptime_ms(), Vec::new());
        let mut control = Control::new(options, start, now_ms, &mut out)
            .map_err(|error| anyhow!("cannot use the control log: {error}"))?;
        let old_release = connector.address().and_then(OldReleaseWatch::bind);
        let (registry, waker) = (poll.registry().try_clone()?, Arc::clone(&mailbox));
        let (introduction, wake) = (messages::introduction(&own), Arc::new(move || waker.wake()));
        let mut network = Network::new(connector, LinkKind::Control, introduction, registry, wake);
        network.set_seeds(seeds.clone());
        if !belongs && !seeds.is_empty() {
            control.join(now_ms, seeds, &mut out);
        }
        let discovery = match control.is_joining() {
            true => Discovery::new(&node.settings, &network, own.node, start::rank(node)),
            false => Discovery::default(),
        };
        let (jobs, storage) = storage.split(Arc::clone(&mailbox));
        let writer = spawn("control-log".into(), move || storage.run())?;
        let mut thread = ControlThread {
            node: Arc::clone(node),
            control,
            poll,
            mailbox,
            own,
            network,
            discovery,
            old_release,
            gossiping,
            jobs,
            health: Health::default(),
            directive: None,
            lease_until_ms: None,
            asked: BTreeMap::new(),
            policy: None,
            slot_map_at: None,
        };
        thread.carry_out(out)?;
        Ok((thread, writer))
    }

    /// Runs until it is told to stop.
    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            let wait = self.patience();
            match self.poll.poll(&mut events, Some(wait)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            if self.mailbox.listen() {
                self.gossiping.leave(uptime_ms());
                return self.carry_out_gossip();
            }
            self.network.on_events(&events);
            self.receive()?;
            self.take_persisted()?;
            self.take_wishes()?;
            self.on_timeout()?;
            self.gossip_on()?;
            self.look_at_lease();
            if let Some(watch) = &mut self.old_release {
                watch.check(uptime_ms());
            }
        }
    }

    fn patience(&self) -> Duration {
        let now_ms = uptime_ms();
        let tick_ms = if self.node.control_plane.is_managed() { TICK_MS } else { ALONE_TICK_MS };
        let lease = self.lease_until_ms.filter(|&until_ms| until_ms != u64::MAX);
        let lease = lease.filter(|&at| at > now_ms);
        let deadlines = [self.control.deadline(), self.gossiping.deadline(), lease];
        let times = deadlines.into_iter().chain([Some(now_ms + tick_ms)]);
        let next = times.flatten().min().unwrap_or(now_ms);
        Duration::from_millis(next.saturating_sub(now_ms))
    }

    /// A node that follows by hand, or is followed by hand, leads nothing that others could join.
    fn may_be_joined(&self) -> bool {
        let node = &self.node;
        node.control_plane.is_managed()
            || (node
                .control_plane
                .proposals
                .standing()
                .led
                .is_some_and(|led| led <= self.agreed_epoch())
                && node.replication.members().is_empty())
    }

    fn take_persisted(&mut self) -> io::Result<()> {
        for ticket in self.mailbox.take_persisted() {
            let mut out = Vec::new();
            self.control.on_persisted(uptime_ms(), ticket, &mut out);
            self.carry_out(out)?;
        }
        Ok(())
    }

    fn on_timeout(&mut self) -> io::Result<()> {
        let now_ms = uptime_ms();
        if self.control.deadline().is_none_or(|deadline| deadline > now_ms) {
            return Ok(());
        }
        let mut out: Vec<Action> = Vec::new();
        self.control.on_timeout(now_ms, &mut out);
        self.carry_out(out)
    }

    /// Workers see the lease, and that it has lapsed.
    fn look_at_lease(&mut self) {
        if let Some(until_ms) = self.lease_until_ms {
            self.node.renew_lease(until_ms);
        }
        if self.node.check_lease_expiry() {
            tracing::warn!(
                "leader lease expired: not serving until a majority of the cluster is reachable"
            );
        }
    }
}
