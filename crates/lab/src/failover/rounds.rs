//! One round of the experiment: load a healthy cluster, inject the fault, wait until clients can
//! write again, repair the fault, and wait until the cluster is healthy.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use serde::Serialize;

use super::faults::{self, Demand, Fault, OUTAGE_MAX};
use super::figures::{Strike, longest};
use super::ledger::{Counts, Outcome, Sample};
use super::load::Load;
use crate::cluster::{Cluster, views};
use crate::wait::{rest, wait_until};

/// How long the cluster may take to become healthy again.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the clients write before a round's fault, in milliseconds, and after its repair.
pub(super) const LEAD_IN_MS: std::ops::Range<u64> = 500..1_500;
const LEAD_OUT: Duration = Duration::from_millis(500);

/// The measurements of one round.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Round {
    pub(crate) fault: String,
    pub(crate) victim: usize,
    /// The leader and its epoch before the fault.
    pub(crate) leader_before: usize,
    pub(crate) epoch_before: u64,
    /// The leader and its epoch at the end of the round.
    pub(crate) leader: usize,
    pub(crate) epoch: u64,
    /// The times from the fault to the first acknowledged write, and until every client has had
    /// one.
    pub(crate) first_ms: Option<f64>,
    pub(crate) all_ms: Option<f64>,
    /// The time from the repair of the fault until the cluster was healthy.
    pub(crate) whole_ms: f64,
    /// The highest latency of any write. If the victim was a follower, this and the following
    /// fields exclude the writes sent to it.
    pub(crate) longest_ms: f64,
    /// The node that finally answered that write, and how long after the fault the write was first
    /// sent. The time is negative if it was sent before the fault.
    pub(crate) longest_node: usize,
    pub(crate) longest_after_ms: f64,
    pub(crate) acked: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
    /// The number of writes that were tried more than once.
    pub(crate) retried: u64,
}

/// The settings that apply to every round.
pub(crate) struct Rules {
    pub(crate) fault: Fault,
    /// The duration of a pause or a partition.
    pub(crate) hold: Duration,
    /// Whether the harness promotes the next leader with REPLICAOF.
    pub(crate) by_hand: bool,
}

/// Runs one round. The clients are paused before and after it.
pub(crate) fn play(
    cluster: &mut Cluster,
    load: &Load,
    rules: &Rules,
    rng: &mut SmallRng,
) -> Result<Round> {
    let (leader, epoch_before) = wait_until_healthy(cluster)?;
    load.clear_samples();
    load.go();
    rest(Duration::from_millis(rng.random_range(LEAD_IN_MS)))?;
    let demand = rules.fault.demand();
    let struck_us = load.now_us();
    let mut round = match (demand, rules.fault) {
        (Demand::AnotherLeader, _) => take_away(cluster, load, rules, leader)?,
        (Demand::NoNotice, _) => {
            let step = rng.random_range(1..cluster.count());
            disturb(cluster, load, rules, (leader + step) % cluster.count())?
        }
        (Demand::NoFailure, Fault::Restart) => restart_all(cluster, load, leader)?,
        (Demand::NoFailure, _) => hand_over(cluster, load, leader)?,
    };
    rest(LEAD_OUT)?;
    load.rest();
    if demand != Demand::AnotherLeader {
        // Let the writes in flight finish too.
        rest(LEAD_OUT)?;
    }
    let mut samples = load.samples();
    if demand == Demand::NoNotice {
        samples.retain(|sample| sample.node != round.victim);
    }
    sum_up(&samples, struck_us, &mut round);
    round.fault = rules.fault.name();
    (round.leader_before, round.epoch_before) = (leader, epoch_before);
    (round.leader, round.epoch) = wait_until_healthy(cluster)?;
    Ok(round)
}

/// Waits until all nodes are running, follow one leader and are electable. Returns the leader and
/// its epoch.
pub(crate) fn wait_until_healthy(cluster: &Cluster) -> Result<(usize, u64)> {
    let addresses = cluster.addresses();
    let found =
        wait_until("all nodes follow one leader and are electable", RECOVERY_TIMEOUT, || {
            views::healthy_leader(&addresses)
        });
    cluster.check_alive()?;
    found
}

/// Injects a fault into the leader, measures the outage, and repairs the fault.
fn take_away(cluster: &mut Cluster, load: &Load, rules: &Rules, victim: usize) -> Result<Round> {
    let fault = rules.fault;
    let at_us = load.now_us();
    faults::strike(cluster, fault, victim)?;
    let strike = Strike { at_us, struck_us: load.now_us(), victim };
    let promoted = match rules.by_hand {
        true => Some(faults::promote_by_hand(cluster, victim)?),
        false => None,
    };
    let clients = load.clients();
    // An outage that does not end is recorded as a result, and is not an error.
    let end_us = strike.at_us + millis(OUTAGE_MAX) * 1_000;
    wait_until("an end of the wait for writes", OUTAGE_MAX * 2, || {
        let all = strike.all_write_us(&load.samples(), clients);
        Ok((all.is_some() || load.now_us() > end_us).then_some(()))
    })?;
    if fault.lasts() {
        let passed_ms = (load.now_us() - strike.at_us) / 1_000;
        rest(Duration::from_millis(millis(rules.hold).saturating_sub(passed_ms)))?;
    }
    let samples = load.samples();
    let repaired_us = load.now_us();
    if let Some(new) = promoted {
        follow_by_hand(cluster, fault, victim, new)?;
    } else {
        faults::repair(cluster, fault, victim, None)?;
    }
    wait_until_healthy(cluster)?;
    Ok(Round {
        victim,
        first_ms: strike.first_write_us(&samples).map(to_ms),
        all_ms: strike.all_write_us(&samples, clients).map(to_ms),
        whole_ms: to_ms(load.now_us() - repaired_us),
        ..Round::default()
    })
}

/// Injects a fault into a follower, holds it, and repairs it.
fn disturb(cluster: &mut Cluster, load: &Load, rules: &Rules, victim: usize) -> Result<Round> {
    faults::strike(cluster, rules.fault, victim)?;
    rest(rules.hold)?;
    let repaired_us = load.now_us();
    faults::repair(cluster, rules.fault, victim, None)?;
    wait_until_healthy(cluster)?;
    let whole_ms = to_ms(load.now_us() - repaired_us);
    Ok(Round { victim, whole_ms, ..Round::default() })
}

/// Brings the old leader back as a follower of the promoted node.
fn follow_by_hand(cluster: &mut Cluster, fault: Fault, victim: usize, new: usize) -> Result<()> {
    if fault == Fault::Kill {
        cluster.forget_role(victim)?;
        return faults::repair(cluster, fault, victim, Some(new));
    }
    faults::repair(cluster, fault, victim, None)?;
    cluster.follow(victim, new)
}

/// Runs a planned failover with FAILOVER.
fn hand_over(cluster: &Cluster, load: &Load, leader: usize) -> Result<Round> {
    let addresses = cluster.addresses();
    let asked_us = load.now_us();
    cluster.ask(leader, &["FAILOVER"])?;
    wait_until("another node leads after FAILOVER", OUTAGE_MAX, || {
        Ok(views::leader(&addresses).filter(|(now, _)| *now != leader))
    })?;
    wait_until_healthy(cluster)?;
    let whole_ms = to_ms(load.now_us() - asked_us);
    Ok(Round { victim: leader, whole_ms, ..Round::default() })
}

/// Restarts all nodes one at a time, the leader last.
fn restart_all(cluster: &Cluster, load: &Load, leader: usize) -> Result<Round> {
    let begun_us = load.now_us();
    let mut order: Vec<usize> = (0..cluster.count()).filter(|node| *node != leader).collect();
    order.push(leader);
    for node in order {
        cluster.stop(node)?;
        cluster.start(node, None)?;
        wait_until_healthy(cluster)?;
    }
    let whole_ms = to_ms(load.now_us() - begun_us);
    Ok(Round { victim: leader, whole_ms, ..Round::default() })
}

fn sum_up(samples: &[Sample], struck_us: u64, round: &mut Round) {
    let outcomes: Vec<Outcome> = samples.iter().map(|sample| sample.outcome).collect();
    let counts = Counts::of(&outcomes);
    (round.acked, round.refused, round.unknown) = (counts.acked, counts.refused, counts.unknown);
    if let Some(longest) = longest(samples) {
        round.longest_ms = to_ms(longest.took_us());
        round.longest_node = longest.node;
        round.longest_after_ms = to_ms(longest.invoked_us) - to_ms(struck_us);
    }
    let retried = samples.iter().filter(|sample| sample.tries > 1).count();
    round.retried = u64::try_from(retried).expect("they were counted in memory");
}

/// Rejects `--by-hand` before the first round, unless the fault requires a new leader.
pub(crate) fn check_by_hand(fault: Fault) -> Result<()> {
    if fault.demand() != Demand::AnotherLeader {
        bail!("--by-hand is for faults that take the leader away");
    }
    Ok(())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("the duration fits the integer type")
}

pub(crate) fn to_ms(us: u64) -> f64 {
    us as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::ledger::Write;

    #[test]
    fn a_round_sums_up_what_its_clients_saw() {
        let sample = |number, answered_us, outcome, tries| Sample {
            write: Write { client: 0, number },
            node: 0,
            invoked_us: 0,
            answered_us,
            outcome,
            tries,
        };
        let samples = [
            sample(0, 700, Outcome::Acked, 1),
            sample(1, 2_500, Outcome::Acked, 3),
            sample(2, 100, Outcome::Refused, 1),
        ];
        let mut round = Round::default();
        sum_up(&samples, 1_000, &mut round);
        assert_eq!((round.acked, round.refused, round.unknown, round.retried), (2, 1, 0, 1));
        assert!((round.longest_ms - 2.5).abs() < f64::EPSILON);
        assert!((round.longest_after_ms + 1.0).abs() < f64::EPSILON);
    }
}
