//! A simulated node with its process, disk and clock.

use std::collections::VecDeque;

use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId};
use trefoil_replication::single_leader::{AckPolicy, Acks};

use super::defect::Defect;
use super::replica::Replica;
use crate::control::{
    Action, Control, ControlOptions, ControlStart, ControlWrite, LocalReport, Ticket,
};
use crate::controller::ControllerOptions;
use crate::raft::Start;
use crate::state::{Addresses, KeyspacePolicy, Location, Member, MemberKind, PeerAddress};

pub(super) const SHARD: ShardId = ShardId(0);
const FIRST_PORT: u16 = 7_000;

/// One simulated node.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) node: NodeId,
    generation: u64,
    /// `None` while the node is down.
    pub(super) control: Option<Control>,
    disk: Start,
    unsynced: VecDeque<(Ticket, ControlWrite)>,
    /// The sync in progress: its end time and the last write that it covers.
    pub(super) sync: Option<(u64, Ticket)>,
    /// The clock's value at time 0. `pace` is its rate in thousandths of true time.
    offset_ms: u64,
    pace: u64,
    pub(super) paused_until_ms: u64,
    pub(super) next_tick_ms: u64,
    /// On the node's own clock.
    pub(super) lease_until_ms: u64,
    pub(super) replica: Replica,
    /// The health that the node reports.
    pub(super) healthy: bool,
    /// The true time of each follower's last acknowledgement.
    pub(super) heard_ms: std::collections::BTreeMap<NodeId, u64>,
}

pub(super) fn address(node: NodeId) -> PeerAddress {
    ([127, 0, 0, 1], FIRST_PORT + u16::try_from(node.0).expect("few nodes")).into()
}

pub(super) fn node_at(address: &PeerAddress) -> NodeId {
    NodeId(u128::from(address.port() - FIRST_PORT))
}

impl Machine {
    pub(super) fn new(node: NodeId, offset_ms: u64, pace: u64) -> Machine {
        Machine {
            node,
            generation: 0,
            control: None,
            disk: Start::default(),
            unsynced: VecDeque::new(),
            sync: None,
            offset_ms,
            pace,
            paused_until_ms: 0,
            next_tick_ms: 0,
            lease_until_ms: 0,
            replica: Replica::default(),
            healthy: true,
            heard_ms: std::collections::BTreeMap::new(),
        }
    }

    /// The node's clock at a true time.
    pub(super) fn clock_ms(&self, now_ms: u64) -> u64 {
        self.offset_ms + now_ms * self.pace / 1_000
    }

    /// The true time at which the node's clock shows `clock_ms`.
    fn time_of(&self, clock_ms: u64) -> u64 {
        (clock_ms.saturating_sub(self.offset_ms) * 1_000).div_ceil(self.pace)
    }

    /// The true time of the node's next timer, sync or tick.
    pub(super) fn next_ms(&self) -> Option<u64> {
        let control = self.control.as_ref()?;
        let timer_ms = control.deadline().map(|at_ms| self.time_of(at_ms));
        let sync_ms = self.sync.map(|(at_ms, _)| at_ms);
        let soonest = timer_ms.into_iter().chain(sync_ms).chain([self.next_tick_ms]).min();
        soonest.map(|at_ms| at_ms.max(self.paused_until_ms))
    }

    pub(super) fn holds_lease(&self, now_ms: u64) -> bool {
        self.control.is_some() && self.clock_ms(now_ms) < self.lease_until_ms
    }

    pub(super) fn start(
        &mut self,
        now_ms: u64,
        seed: u64,
        acks: Acks,
        controller: ControllerOptions,
        defect: Defect,
    ) -> Vec<Action> {
        self.generation += 1;
        let mut options = ControlOptions { seed, controller, ..ControlOptions::default() };
        options.compact_entries = 8 + seed % 32;
        let policy = KeyspacePolicy::alone();
        let policy = KeyspacePolicy { acks: AckPolicy { acks, ..policy.acks }, ..policy };
        let own = Member {
            node: self.node,
            generation: self.generation,
            kind: MemberKind::Data,
            addresses: Addresses {
                peers: address(self.node),
                client_host: "127.0.0.1".into(),
                client_port: 1,
                client_tls_port: 0,
            },
            location: Location::default(),
        };
        let start = ControlStart {
            own,
            raft: Some(self.disk.clone()),
            cluster: ClusterId(self.node.0),
            shard: SHARD,
            epoch: Epoch(1),
            policy,
        };
        let (mut out, clock_ms) = (Vec::new(), self.clock_ms(now_ms));
        let mut control =
            Control::new(options, start, clock_ms, &mut out).expect("a disk holds a log");
        // All nodes except the founder ask for admission.
        if self.node != NodeId(1) {
            control.join(clock_ms, vec![address(NodeId(1)), address(NodeId(2))], &mut out);
        }
        if defect == Defect::GrantWithoutWait {
            (control.options.lease_ms, control.options.controller.drift_ms) = (0, 0);
        }
        self.control = Some(control);
        self.next_tick_ms = now_ms;
        out
    }

    /// Kills the process. The first `survive` unsynced writes still reach the disk.
    pub(super) fn crash(&mut self, survive: usize) {
        let survive: Vec<_> = self.unsynced.drain(..).take(survive).collect();
        survive.into_iter().for_each(|(_, write)| self.apply(write));
        (self.control, self.sync, self.lease_until_ms, self.paused_until_ms) = (None, None, 0, 0);
        self.heard_ms.clear();
        self.replica.crash();
    }

    /// A copy of the synced control log.
    pub(super) fn copy_of_disk(&self) -> Start {
        self.disk.clone()
    }

    /// Kills the process, and restores its control log from `copy`.
    pub(super) fn restore(&mut self, copy: Start) {
        self.crash(0);
        self.disk = copy;
    }

    pub(super) fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    pub(super) fn write(&mut self, ticket: Ticket, write: ControlWrite) {
        self.unsynced.push_back((ticket, write));
    }

    /// The newest unsynced write.
    pub(super) fn last_write(&self) -> Option<Ticket> {
        self.unsynced.back().map(|(ticket, _)| *ticket)
    }

    pub(super) fn on_synced(&mut self, ticket: Ticket) {
        while let Some((_, write)) = self.unsynced.pop_front_if(|(of, _)| *of <= ticket) {
            self.apply(write);
        }
    }

    fn apply(&mut self, write: ControlWrite) {
        match write {
            ControlWrite::Reset => self.disk = Start::default(),
            ControlWrite::Raft(write) => self.disk.apply(write),
        }
    }

    pub(super) fn report(&self) -> LocalReport {
        LocalReport {
            led: self.replica.led(),
            fenced: self.replica.fenced,
            end: self.replica.end(),
            applied: self.replica.end().lsn,
            whole: true,
            intact: true,
            healthy: self.healthy,
            caught_up: self
                .replica
                .leader
                .as_ref()
                .map_or_else(Default::default, |leader| leader.rule.members.clone()),
        }
    }
}
