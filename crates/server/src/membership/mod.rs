//! The membership thread of a multi-leader or leaderless node: sockets, files and time for
//! [`trefoil_membership::Agent`].
//!
//! Invariant: a table is on disk before it is put in force, and in force before that is reported.

mod admission;
mod link;
mod phases;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use trefoil_log::FsDisk;
use trefoil_membership::table::{Endpoints, State};
use trefoil_membership::{Agent, Liveness, Stored, View};
use trefoil_node::node::Node;
use trefoil_replica::control::network::ControlNetwork as _;
use trefoil_replica::manifest::{ManifestFile, map_of, write_members};

use crate::clock::uptime_ms;
use crate::threads::{join, or_exit, spawn};
pub(crate) use admission::admit;
use link::Link;
use phases::Phases;

const WRITE_RETRY: Duration = Duration::from_secs(1);
const SECOND_CLUSTER: &str = "this node has created a new cluster, but an existing cluster has a member at \
    its peer address. If that member lost its disk, remove it with `trefoil cluster replace` or `remove`, \
    then start this node with --join and an empty data directory. Otherwise give it another --peer";

/// A node that has its replica id, before it has loaded its data.
pub(crate) struct Admitted {
    link: Link,
    disk: FsDisk,
    stored: Stored,
    endpoints: Endpoints,
    generation: u64,
}

/// The running thread.
pub(crate) struct MembershipThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Admitted {
    pub(crate) fn start(self, node: &Arc<Node>) -> Result<MembershipThread> {
        let Admitted { link, disk, stored, endpoints, generation } = self;
        node.control_plane.live.set_view(View::at_start(stored.table.clone()));
        let stop = Arc::new(AtomicBool::new(false));
        let (node, is_stopped) = (Arc::clone(node), Arc::clone(&stop));
        let thread = spawn("membership".into(), move || {
            let own = node.replication.identity().node;
            let agent = Agent::new(uptime_ms(), own, endpoints, generation, stored);
            let mut driver =
                Driver { node, agent, link, disk, phases: Phases::default(), stop: is_stopped };
            while !driver.stop.load(Relaxed) {
                or_exit(driver.turn());
            }
        })?;
        Ok(MembershipThread { stop, thread })
    }
}

impl MembershipThread {
    pub(crate) fn stop(self) -> Result<()> {
        self.stop.store(true, Relaxed);
        join(self.thread)
    }
}

struct Driver {
    node: Arc<Node>,
    agent: Agent,
    link: Link,
    disk: FsDisk,
    phases: Phases,
    stop: Arc<AtomicBool>,
}

impl Driver {
    fn turn(&mut self) -> io::Result<()> {
        let received = self.link.receive()?;
        let now_ms = uptime_ms();
        for (from, message) in received {
            if !from.is_outdated {
                self.agent.on_message(now_ms, from.node, message);
            } else if let Some(reply) = self.agent.on_outdated_message(from.node, message) {
                self.link.network.reply(&from, &reply.encode());
            }
        }
        let requests = &self.node.control_plane.live.requests;
        while let Some(queued) = requests.take() {
            self.agent.request(now_ms, queued.id, queued.request);
        }
        self.agent.on_tick(now_ms);
        let output = self.agent.take_output();
        let created_ms = self.node.manifest.get().map_or(0, ManifestFile::created_ms);
        // A directory that is older than the member's last start belongs to an unrelated node.
        if output.missing_member_started_ms.is_some_and(|started_ms| started_ms <= created_ms) {
            return Err(io::Error::other(SECOND_CLUSTER));
        }
        if output.file.is_some_and(|bytes| !self.persist(&bytes)) {
            return Ok(());
        }
        self.publish();
        for (to, message) in &output.messages {
            self.link.send(*to, self.agent.address_of(*to), message);
        }
        for (id, answer) in output.answers {
            requests.answer(id, answer);
            self.node.note_answer();
        }
        if let Some(step) = self.phases.poll(&self.node, self.agent.table(), now_ms) {
            self.agent.on_phase_done(step);
        }
        Ok(())
    }

    /// Retries until the file is written, so that a full disk suspends membership but does not end
    /// the process. Returns false if the node is stopping.
    fn persist(&self, bytes: &[u8]) -> bool {
        let Err(error) = write_members(&self.disk, bytes) else { return true };
        tracing::error!("cannot write the file `members`, retrying: {error}");
        while !self.stop.load(Relaxed) {
            std::thread::sleep(WRITE_RETRY);
            if write_members(&self.disk, bytes).is_ok() {
                return true;
            }
        }
        false
    }

    fn publish(&self) {
        let (node, view) = (&self.node, self.agent.view());
        let before = node.control_plane.live.view().filter(|before| **before != view);
        let Some((before, regions)) = before.zip(node.regions.as_ref()) else { return };
        let own = node.replication.identity().node;
        if before.table != view.table {
            regions.set_map(node, map_of(&view.table, regions.map().own(), own));
            if let Some(placement) = &view.table.placement {
                node.settings.replication.copies.store(placement.n - 1, Relaxed);
            }
            if view.table.state_of(own) == State::Removed {
                tracing::warn!("this node was removed from the cluster and can be stopped");
            }
        }
        log_changes(&before, &view);
        node.control_plane.live.set_view(view);
    }
}

fn log_changes(before: &View, view: &View) {
    for (id, member) in view.table.members.iter().enumerate() {
        let (name, state) = (&member.name, member.state.name());
        if before.table.members.get(id).is_none_or(|old| old.state.name() != state) {
            tracing::info!("member {name} (replica id {id}) is {state}");
        }
        for node in member.nodes.keys().filter(|_| member.state >= State::Active) {
            match [before, view].map(|it| it.liveness.get(node) == Some(&Liveness::Down)) {
                [false, true] => tracing::warn!("node {node} of member {name} is unreachable"),
                [true, false] => tracing::info!("node {node} of member {name} is reachable"),
                _ => {}
            }
        }
    }
    if before.table.round.is_some() && view.table.round.is_none() {
        tracing::info!("the membership change is complete");
    }
}
