//! A simulated machine: its disk, its clocks and the process that may be running on it.

use std::sync::Arc;

use trefoil_cluster::control::ControlOptions;
use trefoil_log::{Disk as _, DiskFile as _, FaultDisk, FaultPlan, WriterOptions};
use trefoil_node::node::Node;
use trefoil_replica::peers::driver::Peers;

use super::process::{Booting, Process, Rejoining};
use super::threads::Schedule;
use super::timekeeper::Timekeeper;
use super::{Clock, Micros, Thread};

/// How a node is started.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Command-line flags, as `name value`.
    pub(crate) flags: Vec<String>,
    pub(crate) workers: usize,
    pub(crate) log: WriterOptions,
    /// Whether workers write the log themselves when the log thread is idle.
    pub(crate) writes_inline: bool,
    /// Whether commands on a few elements count as long.
    pub(crate) has_long_commands: bool,
    /// `max-retained-log`, which may be below the flag's minimum.
    pub(crate) retained_bytes_max: u64,
    /// Divides the sizes of replication messages by this power of two.
    pub(crate) transfer_shift: u8,
    /// The control plane's timers and limits.
    pub(crate) control: ControlOptions,
}

/// A machine with one node.
pub(crate) struct Machine {
    pub(crate) config: Config,
    pub(crate) disk: FaultDisk,
    /// The disk's pending faults.
    pub(crate) disk_faults: FaultPlan,
    /// The typical duration of a sync.
    pub(crate) sync_time: Micros,
    /// Until then, no sync completes.
    pub(crate) syncs_hang_until: Micros,
    pub(crate) clock: Clock,
    /// Its processes run the timekeeper.
    pub(crate) keeps_time: bool,
    pub(super) timekeeper: Option<Timekeeper>,
    /// The number of times that the machine has lost power.
    pub(crate) boots: u64,
    /// The number of processes that have started on it.
    pub(crate) starts: u64,
    pub(super) booting: Option<Box<Booting>>,
    pub(super) rejoining: Option<Box<Rejoining>>,
    pub(super) process: Option<Box<Process>>,
    pub(super) schedule: Schedule,
}

impl Machine {
    pub(crate) fn new(config: Config, clock: Clock, sync_time: Micros) -> Machine {
        Machine {
            config,
            disk: FaultDisk::new(),
            disk_faults: FaultPlan::default(),
            sync_time,
            syncs_hang_until: 0,
            clock,
            keeps_time: false,
            timekeeper: None,
            boots: 0,
            starts: 0,
            booting: None,
            rejoining: None,
            process: None,
            schedule: Schedule::default(),
        }
    }

    /// The kernel's name for the current boot.
    pub(crate) fn boot_name(&self) -> String {
        format!("boot-{}", self.boots)
    }

    /// The running node.
    pub(crate) fn node(&self) -> Option<&Arc<Node>> {
        self.process.as_ref().map(|process| &process.node)
    }

    /// The running node's replication driver.
    pub(crate) fn peers(&self) -> Option<&Peers<FaultDisk>> {
        self.process.as_ref()?.peers()
    }

    /// Why a process with damaged files is still waiting, if there is one.
    pub(crate) fn rejoin_problem(&self) -> Option<String> {
        self.rejoining.as_ref().map(|it| it.driver.problem())
    }

    /// Whether the process accepts clients.
    pub(crate) fn is_serving(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_serving())
    }

    /// Keeps threads from running before `until`. A restart ends the stall.
    pub(crate) fn stall(&mut self, threads: &[Thread], until: Micros) {
        threads.iter().for_each(|thread| self.schedule.stall(*thread, until));
    }

    pub(crate) fn is_stalled(&self, thread: Thread, now: Micros) -> bool {
        self.schedule.is_stalled(thread, now)
    }

    /// Changes the disk's pending faults.
    pub(crate) fn plan_disk(&mut self, change: impl FnOnce(&mut FaultPlan)) {
        change(&mut self.disk_faults);
        self.disk.plan(self.disk_faults.clone());
    }

    /// Whether the disk has reached the operation at which the process is to die.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.disk_faults.power_off_after.is_some_and(|last| self.disk.changes_done() >= last)
    }

    /// A durable copy of all files.
    pub(crate) fn copy_disk(&self) -> std::io::Result<FaultDisk> {
        let copy = FaultDisk::new();
        for name in self.disk.list()? {
            let file = copy.create(&name)?;
            file.write_at(&self.disk.contents(&name).unwrap_or_default(), 0)?;
            file.sync_data()?;
        }
        copy.sync_dir()?;
        Ok(copy)
    }
}
