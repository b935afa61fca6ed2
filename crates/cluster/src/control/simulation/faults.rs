//! Fault injection.

use trefoil_clock::NodeId;

use super::rng::SeededRng;
use super::world::World;
use crate::control::{Force, Request};
use crate::controller::ControllerOptions;
use crate::state::ResignReason;

/// The fault rates and timeouts of one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultProfile {
    pub(super) gap_max_ms: u64,
    pub(super) loss_percent: u64,
    pub(super) doubled_percent: u64,
    late_percent: u64,
    slow_sync_percent: u64,
    pub(super) controller: ControllerOptions,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    Restart,
    Cut,
    CutLeader,
    Heal,
    Pause,
    Failover,
    StepDown,
}

const FAULTS: [Fault; 11] = [
    Fault::Crash,
    Fault::Restart,
    Fault::Restart,
    Fault::Cut,
    Fault::CutLeader,
    Fault::Heal,
    Fault::Heal,
    Fault::Pause,
    Fault::Pause,
    Fault::Failover,
    Fault::StepDown,
];

impl FaultProfile {
    pub(super) fn new(rng: &mut SeededRng) -> FaultProfile {
        FaultProfile {
            gap_max_ms: rng.pick(&[400, 1_000, 2_500]).expect("some"),
            loss_percent: rng.pick(&[0, 1, 5, 15]).expect("some"),
            doubled_percent: rng.pick(&[0, 2, 20]).expect("some"),
            late_percent: rng.pick(&[0, 2, 20]).expect("some"),
            slow_sync_percent: rng.pick(&[0, 5, 30]).expect("some"),
            controller: ControllerOptions {
                failover_ms: rng.pick(&[100, 300, 300]).expect("some"),
                settle_ms: rng.pick(&[0, 100]).expect("some"),
                // Failover damping has its own tests.
                flaps_free: 0,
                ..ControllerOptions::default()
            },
        }
    }

    /// No faults and no long delays.
    pub(super) fn quiet() -> FaultProfile {
        FaultProfile {
            gap_max_ms: 1,
            loss_percent: 0,
            doubled_percent: 0,
            late_percent: 0,
            slow_sync_percent: 0,
            controller: ControllerOptions::default(),
        }
    }

    pub(super) fn heal(&mut self) {
        (self.loss_percent, self.doubled_percent, self.late_percent) = (0, 0, 0);
    }

    pub(super) fn delay_ms(&self, rng: &mut SeededRng) -> u64 {
        if rng.percent(self.late_percent) { rng.between(20, 330) } else { rng.between(0, 6) }
    }

    pub(super) fn sync_ms(&self, rng: &mut SeededRng) -> u64 {
        if rng.percent(self.slow_sync_percent) { rng.between(20, 150) } else { rng.between(0, 4) }
    }
}

impl World {
    /// Injects one random fault.
    pub(super) fn inject_fault(&mut self) -> Result<(), String> {
        let fault = self.rng.pick(&FAULTS).expect("some");
        let all = self.nodes();
        let node = self.rng.pick(&all).expect("some");
        match fault {
            Fault::Crash => {
                let machine = self.machines.get_mut(&node).expect("it exists");
                if machine.control.is_some() {
                    let waiting = u64::try_from(machine.unsynced()).expect("few");
                    let survive = usize::try_from(self.rng.between(0, waiting)).expect("few");
                    machine.crash(survive);
                    self.coverage.crashes += 1;
                    if self.rng.percent(50) {
                        self.start(node)?;
                    }
                }
            }
            Fault::Restart => {
                if self.machines[&node].control.is_none() {
                    self.start(node)?;
                }
            }
            Fault::Cut => self.cut(|rng, _| rng.percent(50)),
            Fault::CutLeader => {
                let leads = |node: &NodeId| self.machines[node].replica.leader.is_some();
                let leaders: Vec<NodeId> = all.iter().copied().filter(leads).collect();
                // Isolate the leader alone, or together with some other nodes.
                let company = self.rng.percent(40);
                self.cut(|rng, node| leaders.contains(&node) || company && rng.percent(30));
            }
            Fault::Heal => self.cuts.clear(),
            Fault::Pause => {
                let until_ms = self.now_ms + self.rng.between(20, 900);
                let machine = self.machines.get_mut(&node).expect("it exists");
                machine.paused_until_ms = until_ms;
            }
            Fault::Failover => {
                let request = Request::Failover { to: None, force: Force::No, within_ms: None };
                self.with(node, |control, clock_ms, out| {
                    control.request(clock_ms, request, out);
                })?;
            }
            Fault::StepDown => {
                if let Some(epoch) = self.machines[&node].replica.led()
                    && self.machines[&node].paused_until_ms <= self.now_ms
                {
                    self.resign(node, epoch, None, ResignReason::SickDisk)?;
                }
            }
        }
        Ok(())
    }

    fn cut(&mut self, is_left: impl Fn(&mut SeededRng, NodeId) -> bool) {
        let one_way = self.rng.percent(25);
        let nodes = self.nodes();
        let (left, right): (Vec<NodeId>, Vec<NodeId>) =
            nodes.into_iter().partition(|&node| is_left(&mut self.rng, node));
        for &a in &left {
            for &b in &right {
                self.cuts.insert((a, b));
                if !one_way {
                    self.cuts.insert((b, a));
                }
            }
        }
    }
}
