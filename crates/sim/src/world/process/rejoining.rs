//! A process whose node has damaged files, until it may rejoin.

use std::error::Error;

use trefoil_clock::NodeId;
use trefoil_log::FaultDisk;
use trefoil_node::startup::{StartupError, join_addresses};
use trefoil_replica::control::network::Received;
use trefoil_replica::repair::rejoin::Rejoin;

use crate::world::clock::{uptime_ms, wall_ms};
use crate::world::control_network::Datagrams;
use crate::world::network::Plane;
use crate::world::{Host, World};

/// The driver and its network.
pub(in crate::world) struct Rejoining {
    pub(in crate::world) driver: Rejoin<FaultDisk>,
    pub(in crate::world) messages: Vec<Received>,
    datagrams: Datagrams,
}

impl World {
    /// Runs a step of a start, or of the rejoin that follows a failed one.
    pub(in crate::world) fn boot_or_rejoin(
        &mut self,
        host: Host,
    ) -> Result<Option<u64>, Box<dyn Error>> {
        if let Some(mut rejoining) = self.machines[host].rejoining.take() {
            let Rejoining { driver, messages, datagrams } = &mut *rejoining;
            if !driver.step(uptime_ms(), wall_ms(), datagrams, &std::mem::take(messages)) {
                let next_ms = driver.deadline();
                self.machines[host].rejoining = Some(rejoining);
                return Ok(Some(next_ms));
            }
            self.coverage.note("rejoins after damage");
        }
        self.try_boot(host).or_else(|error| {
            let Some(StartupError::DamagedMember(member)) = error.downcast_ref() else {
                return Err(error);
            };
            let (node, machine) = (NodeId(self.rng.roll().into()), &mut self.machines[host]);
            machine.stop_timekeeper();
            let seeds = join_addresses(&member.settings)?;
            let driver = Rejoin::new(machine.disk.clone(), member.damage.clone(), seeds);
            self.directory.borrow_mut().insert(host, node);
            let datagrams = Datagrams {
                network: self.network.clone(),
                directory: self.directory.clone(),
                plane: Plane::Control,
                host,
                node,
                generation: 0,
                members: Default::default(),
            };
            machine.rejoining =
                Some(Box::new(Rejoining { driver, messages: Vec::new(), datagrams }));
            Ok(Some(uptime_ms()))
        })
    }
}
