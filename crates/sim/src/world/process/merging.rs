//! The threads of the merging modes: the WAL receivers and live membership.

use std::sync::Arc;

use trefoil_log::FaultDisk;
use trefoil_node::node::Node;
use trefoil_replica::merging::membership::{Admitted, MembershipDriver, MembershipInput};
use trefoil_replica::merging::multi_leader::{ReceiverHost, ReceiverSet, WalReceiver};
use trefoil_replica::peers::link::Dial;

use super::{Exit, failed};
use crate::world::address::{CLIENT_PORT, host_of};
use crate::world::carrier::{Carrier, now};
use crate::world::control_network::Datagrams;
use crate::world::{Service, Thread};

/// The drivers that a member of a multi-leader or leaderless cluster has in addition.
pub(super) struct Merging {
    disk: FaultDisk,
    /// Taken when the membership driver is created. A static member list needs none.
    admitted: Option<Admitted>,
    membership: Option<MembershipDriver<FaultDisk>>,
    datagrams: Datagrams,
    pub(super) input: MembershipInput,
    receiver_set: ReceiverSet,
    receivers: Vec<Carrier>,
}

struct Host;

impl ReceiverHost for Host {
    fn nonce(&mut self) -> [u8; 32] {
        [0; 32]
    }
}

impl Merging {
    /// `None` in single-leader mode.
    pub(super) fn of(
        node: &Node,
        disk: FaultDisk,
        admitted: Option<Admitted>,
        datagrams: Datagrams,
    ) -> Option<Merging> {
        node.topology().merges().then(|| Merging {
            disk,
            admitted,
            membership: None,
            datagrams,
            input: MembershipInput::default(),
            receiver_set: ReceiverSet::default(),
            receivers: Vec::new(),
        })
    }

    pub(super) fn run_membership(&mut self, node: &Node, now_ms: u64) -> Result<Option<u64>, Exit> {
        if let Some(admitted) = self.admitted.take() {
            let replica = Arc::clone(&node.replica);
            self.membership =
                Some(MembershipDriver::new(replica, self.disk.clone(), admitted, now_ms));
        }
        let Some(driver) = &mut self.membership else { return Ok(None) };
        driver
            .step(now_ms, &mut self.datagrams, std::mem::take(&mut self.input))
            .map_err(failed)?;
        Ok(Some(driver.deadline()))
    }

    pub(super) fn run_receivers(&mut self, node: &Arc<Node>) -> Option<u64> {
        for peer in self.receiver_set.step(&node.replica, now()) {
            let receiver = WalReceiver::new(Arc::clone(&node.replica), peer, CLIENT_PORT, Host);
            self.receivers.push(Carrier::new(receiver, Thread::Receivers, None));
        }
        let Datagrams { network, host: own, .. } = &self.datagrams;
        let next_ms = Carrier::step_all(&mut self.receivers, |target| {
            let Dial::Replication { host, .. } = target else { return None };
            Some(network.connect(*own, host_of(&host)?, Service::Replication))
        });
        next_ms
            .into_iter()
            .chain(self.receiver_set.deadline_us().map(|us| us.div_ceil(1_000)))
            .min()
    }
}
