//! The fault injector. It injects random faults one at a time, and repairs each before the next.
//!
//! The seed determines the faults, their targets and their durations. How the processes react
//! depends on the machine's timing, so a seed reproduces a schedule but not a history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use super::failover::{self, Plan};
use super::nodes::Nodes;
use super::proxy::Condition;
use super::terms::Terms;
use super::topology::Topology;
use crate::cluster::Acks;
use crate::wait::wait_until;

/// How long a node may take to answer after a start, which replays the log of the whole run.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    KillFollower,
    KillLeader,
    RestartFollower,
    RestartLeader,
    PauseFollower,
    PauseLeader,
    CutLink,
    StallLink,
    OneWayLink,
    SlowLink,
    Failover,
    AlterAcks,
    /// These three hit any node of a cluster with several groups.
    Kill,
    Restart,
    Pause,
    SlowDisk,
    HungDisk,
    StuckWorker,
    ClockStep,
}

impl Fault {
    /// Each kind of fault, with its relative frequency.
    const WEIGHTS: [(Fault, u32); 19] = [
        (Fault::KillFollower, 4),
        (Fault::KillLeader, 3),
        (Fault::RestartFollower, 1),
        (Fault::RestartLeader, 2),
        (Fault::PauseFollower, 3),
        (Fault::PauseLeader, 2),
        (Fault::CutLink, 3),
        (Fault::StallLink, 2),
        (Fault::OneWayLink, 2),
        (Fault::SlowLink, 2),
        (Fault::Failover, 4),
        (Fault::AlterAcks, 2),
        (Fault::Kill, 3),
        (Fault::Restart, 1),
        (Fault::Pause, 2),
        (Fault::SlowDisk, 2),
        (Fault::HungDisk, 2),
        (Fault::StuckWorker, 2),
        (Fault::ClockStep, 2),
    ];

    pub(super) fn is_partial(self) -> bool {
        self >= Fault::SlowDisk
    }

    fn is_for_groups(self) -> bool {
        matches!(self, Fault::Kill | Fault::Restart | Fault::Pause)
    }

    /// Whether the fault is impossible in a cluster of one node.
    fn needs_followers(self) -> bool {
        !matches!(self, Fault::KillLeader | Fault::RestartLeader | Fault::PauseLeader)
            && !self.is_partial()
    }

    /// Whether the fault needs the harness's proxies. With automatic failover, the nodes exchange
    /// their real addresses and so bypass the proxies.
    fn needs_links(self) -> bool {
        matches!(self, Fault::CutLink | Fault::StallLink | Fault::OneWayLink | Fault::SlowLink)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Fault::KillFollower => "kill -9 of a follower",
            Fault::KillLeader => "kill -9 of the leader, which comes back",
            Fault::RestartFollower => "clean restart of a follower",
            Fault::RestartLeader => "clean restart of the leader",
            Fault::PauseFollower => "SIGSTOP of a follower",
            Fault::PauseLeader => "SIGSTOP of the leader",
            Fault::CutLink => "cut link",
            Fault::StallLink => "stalled link",
            Fault::OneWayLink => "link stalled in one direction",
            Fault::SlowLink => "slow link",
            Fault::Failover => "failover requested by an operator",
            Fault::AlterAcks => "other acks for a while",
            Fault::Kill => "kill -9",
            Fault::Restart => "clean restart",
            Fault::Pause => "SIGSTOP",
            Fault::SlowDisk => "slow disk",
            Fault::HungDisk => "hung disk",
            Fault::StuckWorker => "stuck worker",
            Fault::ClockStep => "clock step",
        }
    }
}

/// Chooses and injects faults, and records their counts and the leaders' terms.
pub(super) struct Nemesis {
    pub(super) nodes: Arc<Nodes>,
    pub(super) rng: SmallRng,
    pub(super) acks: Acks,
    pub(super) faults: BTreeMap<Fault, u64>,
    pub(super) terms: Terms,
}

impl Nemesis {
    pub(super) fn new(nodes: Arc<Nodes>, seed: u64, acks: Acks, terms: Terms) -> Nemesis {
        let rng = SmallRng::seed_from_u64(seed);
        Nemesis { nodes, rng, acks, faults: BTreeMap::new(), terms }
    }

    /// Injects faults for `duration`. Every fault has been repaired when this returns successfully.
    pub(super) fn inject_faults(
        &mut self,
        duration: Duration,
        on_fault: impl Fn(&str),
    ) -> Result<()> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.wait(100..800);
            let fault = self.draw();
            on_fault(fault.name());
            self.strike(fault).with_context(|| format!("during: {}", fault.name()))?;
            *self.faults.entry(fault).or_default() += 1;
        }
        Ok(())
    }

    fn draw(&mut self) -> Fault {
        let (alone, by_hand) = (self.nodes.count() == 1, self.nodes.by_hand());
        let weight = |(fault, weight): &(Fault, u32)| {
            let never = alone && fault.needs_followers() || !by_hand && fault.needs_links();
            let has_groups = self.nodes.topology() != Topology::SingleLeader;
            let fits = fault.is_partial() || fault.is_for_groups() == has_groups;
            if never || !fits { 0 } else { *weight }
        };
        let drawn = Fault::WEIGHTS.choose_weighted(&mut self.rng, weight);
        drawn.expect("some faults need no followers").0
    }

    pub(super) fn wait(&mut self, millis: std::ops::Range<u64>) {
        let millis = self.rng.random_range(millis);
        thread::sleep(Duration::from_millis(millis));
    }

    pub(super) fn a_follower(&mut self) -> usize {
        *self.nodes.followers().choose(&mut self.rng).expect("a cluster has followers")
    }

    fn strike(&mut self, fault: Fault) -> Result<()> {
        let leader = self.nodes.leader();
        if self.nodes.topology() != Topology::SingleLeader {
            return self.strike_any_node(fault);
        }
        let victim = self.rng.random_range(0..self.nodes.count());
        if !self.nodes.by_hand() {
            return self.inject_with_auto_failover(fault, leader, victim);
        }
        match fault {
            Fault::KillFollower | Fault::RestartFollower => self.restart_follower(fault),
            Fault::KillLeader | Fault::RestartLeader => self.restart_leader(leader, fault),
            Fault::PauseFollower => {
                let follower = self.a_follower();
                self.pause(follower)
            }
            Fault::PauseLeader => self.pause(leader),
            Fault::CutLink => self.disturb(Condition::Cut),
            Fault::StallLink => self.disturb(Condition::Stalled),
            Fault::OneWayLink => {
                let to_leader = self.rng.random_bool(0.5);
                self.disturb(if to_leader {
                    Condition::StalledToLeader
                } else {
                    Condition::StalledToFollower
                })
            }
            Fault::SlowLink => {
                let delay_ms = self.rng.random_range(5..100);
                self.disturb(Condition::Slow { delay_ms })
            }
            Fault::Failover => self.fail_over(leader),
            Fault::AlterAcks => self.alter(leader),
            _ => self.fail_in_part(fault, victim),
        }
    }

    pub(super) fn restart_follower(&mut self, fault: Fault) -> Result<()> {
        let follower = self.a_follower();
        match fault {
            Fault::RestartFollower => self.nodes.cluster.stop(follower)?,
            _ => self.nodes.cluster.kill(follower)?,
        }
        self.wait(0..1_500);
        self.nodes.start(follower, None)?;
        self.wait_for_answers(follower)
    }

    /// Restarts the leader, which then leads again. A clean stop must lose nothing in any mode, but
    /// the leader's clients cannot know that the stop was clean.
    fn restart_leader(&mut self, leader: usize, fault: Fault) -> Result<()> {
        self.terms.end(&self.nodes, false);
        match fault {
            Fault::RestartLeader => self.nodes.cluster.stop(leader)?,
            _ => self.nodes.cluster.kill(leader)?,
        }
        self.wait(0..500);
        self.nodes.start(leader, None)?;
        failover::wait_until_leads(&self.nodes, leader)?;
        self.terms.begin(&self.nodes);
        Ok(())
    }

    pub(super) fn wait_for_answers(&self, node: usize) -> Result<()> {
        let nodes = &self.nodes;
        wait_until(&format!("node {node} answers"), START_TIMEOUT, || {
            nodes.cluster.ask(node, &["PING"]).map(|_| Some(()))
        })
    }

    pub(super) fn pause(&mut self, node: usize) -> Result<()> {
        self.nodes.cluster.signal(node, Signal::STOP)?;
        self.wait(50..2_500);
        self.nodes.cluster.signal(node, Signal::CONT)
    }

    /// Applies a network fault for a while to the link of one follower, or of all followers.
    fn disturb(&mut self, condition: Condition) -> Result<()> {
        let leader = self.nodes.leader();
        let mut hit = self.nodes.followers();
        if self.rng.random_bool(0.7) {
            hit = vec![self.a_follower()];
        }
        for follower in &hit {
            self.nodes.link(*follower, leader).set(condition);
        }
        self.wait(100..3_000);
        self.nodes.clear_links();
        Ok(())
    }

    /// Kills the leader and as many followers as the acknowledgement policy tolerates. Then
    /// promotes the most advanced survivor, and restarts the dead nodes as its followers.
    fn fail_over(&mut self, old: usize) -> Result<()> {
        let (members, followers) = (failover::members(&self.nodes)?, self.nodes.followers());
        let plan = Plan::draw(self.acks, &followers, &members, &mut self.rng);
        self.terms.end(&self.nodes, true);
        self.nodes.cluster.kill(old)?;
        plan.lost.iter().try_for_each(|lost| self.nodes.cluster.kill(*lost))?;
        self.wait(0..300);
        let new = failover::promote_best(&self.nodes, &plan.candidates)?;
        let through_proxy = self.rng.random_bool(0.5);
        let mut dead = plan.lost;
        dead.push(old);
        let left_out: Vec<usize> = dead.iter().copied().chain([new]).collect();
        failover::follow(&self.nodes, &left_out, new, through_proxy)?;
        // Under `sync`, writes wait for the dead nodes until they return or are forgotten.
        let left = self.nodes.count() - left_out.len();
        let needs_dead = match self.acks {
            Acks::Async => false,
            Acks::SemiSync(count) => left < count,
            Acks::Sync => true,
        };
        if !needs_dead {
            failover::wait_until_leads(&self.nodes, new)?;
            self.terms.begin(&self.nodes);
        }
        self.wait(0..1_500);
        for node in dead {
            self.bring_back(node, new)?;
        }
        if needs_dead {
            failover::wait_until_leads(&self.nodes, new)?;
            self.terms.begin(&self.nodes);
        }
        Ok(())
    }

    /// Starts a dead node as a follower of the new leader.
    fn bring_back(&mut self, old: usize, new: usize) -> Result<()> {
        if self.rng.random_bool(0.5) {
            self.nodes.start(old, Some(new))?;
            return self.wait_for_answers(old);
        }
        // The node restarts in its old role. If it was the leader, it must not act as one.
        self.nodes.start(old, None)?;
        self.wait_for_answers(old)?;
        self.wait(0..1_000);
        failover::follow(&self.nodes, &self.others(old), new, false)
    }

    fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.count()).filter(|other| *other != node).collect()
    }

    pub(super) fn other_acks(&self) -> Acks {
        match self.acks {
            Acks::Sync => Acks::SemiSync(1),
            Acks::Async | Acks::SemiSync(_) => Acks::Sync,
        }
    }

    /// Changes the acknowledgement policy for a while. The temporary policy may be weaker than the
    /// one that the checkers assume, so a write is committed under the original one before this
    /// returns.
    fn alter(&mut self, leader: usize) -> Result<()> {
        let other = self.other_acks();
        self.nodes.cluster.ask(leader, &["CONFIG", "SET", "acks", &other.to_string()])?;
        self.wait(200..2_000);
        self.nodes.cluster.ask(leader, &["CONFIG", "SET", "acks", &self.acks.to_string()])?;
        failover::wait_until_leads(&self.nodes, leader)
    }
}
