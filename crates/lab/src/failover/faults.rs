//! Injects a fault into one node, usually the leader, and repairs it.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;
use rustix::process::Signal;

use crate::cluster::{Cluster, views};
use crate::hosts::{isolating, one_way};

/// What happens to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Fault {
    /// kill -9
    Kill,
    /// SIGSTOP
    Pause,
    /// Cut off from all nodes, not from clients
    Isolate,
    /// One-way partition: the leader's outgoing packets are dropped
    Mute,
    /// One-way partition: the leader's incoming packets are dropped
    Deaf,
    /// FAILOVER, as one does before maintenance
    Graceful,
    /// A rolling restart of all nodes with SIGTERM
    Restart,
    /// SIGSTOP of a follower, which must not cause a failover
    PauseFollower,
    /// Partition of a follower, which must not cause a failover
    IsolateFollower,
}

/// How the cluster is expected to respond to a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Demand {
    /// Another node soon becomes the leader.
    AnotherLeader,
    /// Clients see no failed write.
    NoFailure,
    /// The leader does not change, and clients of the other nodes see no failed write.
    NoNotice,
}

impl Fault {
    pub(crate) fn demand(self) -> Demand {
        match self {
            Fault::Kill | Fault::Pause | Fault::Isolate | Fault::Mute | Fault::Deaf => {
                Demand::AnotherLeader
            }
            Fault::Graceful | Fault::Restart => Demand::NoFailure,
            Fault::PauseFollower | Fault::IsolateFollower => Demand::NoNotice,
        }
    }

    /// Whether the fault partitions the network, and so needs a namespace for each node.
    pub(crate) fn needs_hosts(self) -> bool {
        matches!(self, Fault::Isolate | Fault::Mute | Fault::Deaf | Fault::IsolateFollower)
    }

    /// Whether the fault is held for a set time, instead of being repaired as soon as clients can
    /// write again.
    pub(crate) fn lasts(self) -> bool {
        self.needs_hosts() || matches!(self, Fault::Pause | Fault::PauseFollower)
    }

    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned())
    }
}

/// Injects an unplanned fault into `victim`.
pub(crate) fn strike(cluster: &mut Cluster, fault: Fault, victim: usize) -> Result<()> {
    let count = cluster.count();
    let others: Vec<usize> = (0..count).filter(|node| *node != victim).collect();
    match fault {
        Fault::Kill => cluster.kill(victim)?,
        Fault::Pause | Fault::PauseFollower => cluster.signal(victim, Signal::STOP)?,
        Fault::Isolate | Fault::IsolateFollower => {
            cluster.hosts()?.cut(isolating(victim, count))?;
        }
        Fault::Mute => cluster.hosts()?.cut(one_way(&[victim], &others))?,
        Fault::Deaf => cluster.hosts()?.cut(one_way(&others, &[victim]))?,
        Fault::Graceful | Fault::Restart => bail!("{} is no strike", fault.name()),
    }
    Ok(())
}

/// Repairs the fault. `join` is the member that a restarted node must contact, if any.
pub(crate) fn repair(
    cluster: &mut Cluster,
    fault: Fault,
    victim: usize,
    join: Option<usize>,
) -> Result<()> {
    match fault {
        Fault::Kill => cluster.start(victim, join)?,
        Fault::Pause | Fault::PauseFollower => cluster.signal(victim, Signal::CONT)?,
        Fault::Isolate | Fault::Mute | Fault::Deaf | Fault::IsolateFollower => {
            cluster.hosts()?.heal()?;
        }
        Fault::Graceful | Fault::Restart => {}
    }
    Ok(())
}

/// Fails over as an operator's script would: promotes the most advanced survivor, and points the
/// others at it. Returns the new leader.
pub(crate) fn promote_by_hand(cluster: &Cluster, victim: usize) -> Result<usize> {
    let survivors = || (0..cluster.count()).filter(|node| *node != victim);
    let mut best = None;
    for node in survivors() {
        let view = views::view(cluster.address(node))?;
        best = best.max(Some((view.epoch, view.end, node)));
    }
    let Some((.., new)) = best else { bail!("there is no follower to promote") };
    cluster.ask(new, &["REPLICAOF", "NO", "ONE"])?;
    for node in survivors().filter(|node| *node != new) {
        cluster.follow(node, new)?;
    }
    Ok(new)
}

/// The longest wait for an outage to end before a round gives up.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(30);
