//! P1 and P2: a node recovers every record that it had written, or after a power failure every
//! record that it had synced. Its Raft votes survive both.

use trefoil_node::node::Node;
use trefoil_replica::control::storage;

use super::Checker;
use super::observe::ends;
use crate::world::{Host, Thread, World};

impl Checker {
    /// Ends a process, and notes what its next start must recover.
    pub(crate) fn kill(&mut self, world: &mut World, host: Host) {
        self.note_owed(world, host, |node| node.replica.log.appended());
        world.kill(host);
    }

    /// Cuts a machine's power, and notes what its next start must recover.
    pub(crate) fn power_off(&mut self, world: &mut World, host: Host) {
        let machine = &world.machines[host];
        let Some(node) = machine.node().cloned() else { return };
        let own = node.replica.replication.identity().node;
        let durable = node.replica.log.durable();
        // All copies of those records lose their power.
        self.promises.keeps_commits &=
            self.nodes.get(host).is_none_or(|it| it.committed_alone <= durable);
        // An election does not wait long for the copies on nodes that are not electable.
        self.promises.keeps_commits &=
            !self.is_only_electable(host) || node.replica.replication.commit() <= durable;
        for (epoch, last) in
            ends(&node.replica.replication.epochs(), node.replica.keyspace.sequencer().last_lsn())
        {
            if epoch.1 == own && last > durable {
                self.epochs.entry(epoch).or_default().lost_after = Some(durable);
            }
        }
        // A write that failed may or may not have reached the disk.
        let has_failed = machine.is_cut_off() || machine.disk_faults.fail_sync.is_some();
        let votes = |world: &World| storage::read(&world.machines[host].disk, own).ok();
        let before = votes(world);
        self.note_owed(world, host, |node| node.replica.log.durable());
        world.power_off(host);
        if votes(world) != before && !has_failed {
            self.fail("control log", format!("n{host} has lost Raft state with its power"));
        }
    }

    /// Gives up on a machine's data.
    pub(crate) fn on_disk_lost(&mut self, host: Host) {
        self.injected.remove(&host);
        self.nodes.get_mut(host).into_iter().for_each(|observed| observed.owed = None);
    }

    fn note_owed(&mut self, world: &World, host: Host, owed: fn(&Node) -> trefoil_clock::Lsn) {
        let machine = &world.machines[host];
        if let (Some(node), Some(observed)) = (machine.node(), self.nodes.get_mut(host)) {
            // A transition may be truncating or replacing the log.
            let is_steady = machine.peers().is_some_and(|peers| !peers.is_in_transition());
            (observed.owed, observed.leading) = (is_steady.then(|| owed(node)), None);
        }
    }

    pub(super) fn check_recovered(&mut self, host: Host, node: &Node) {
        let end = node.replica.log.appended();
        if let Some(owed) = self.nodes[host].owed.filter(|owed| *owed > end) {
            self.fail(
                "P1/P2",
                format!("n{host} had logged record {owed}, but recovered only {end}"),
            );
        }
    }

    /// Safety rule 13: a snapshot is valid only when the log is durable up to it.
    pub(super) fn check_snapshot(&mut self, host: Host, node: &Node, thread: Thread) {
        let (covered, durable) = (node.replica.snapshots.covered(), node.replica.log.durable());
        if thread == Thread::Snapshots && covered > durable {
            self.fail(
                "rule 13",
                format!("n{host} has a snapshot at {covered}, and has synced {durable}"),
            );
        }
    }
}
