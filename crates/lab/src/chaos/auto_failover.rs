//! Faults for a cluster with automatic failover. The harness never promotes a node; it only finds
//! out which one leads.

use std::time::Duration;

use anyhow::{Result, bail};

use super::nemesis::{Fault, Nemesis};
use super::nodes::Nodes;
use crate::wait::wait_until;

/// How long the cluster may take to have a leader that accepts writes.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

impl Nemesis {
    /// Injects one fault and waits for a leader. `victim` is the target of a partial failure.
    pub(super) fn inject_with_auto_failover(
        &mut self,
        fault: Fault,
        leader: usize,
        victim: usize,
    ) -> Result<()> {
        match fault {
            Fault::KillFollower | Fault::RestartFollower => self.restart_follower(fault)?,
            Fault::PauseFollower => {
                let follower = self.a_follower();
                self.pause(follower)?;
            }
            Fault::AlterAcks => self.alter_acks_by_consensus()?,
            _ if fault.is_partial() && victim != leader => self.fail_in_part(fault, victim)?,
            _ => return self.take_away(leader, fault),
        }
        find_leader(&self.nodes)
    }

    /// Injects a fault that stops or deposes the leader. Writes that only the leader had may be
    /// lost, if the acknowledgement policy allows that.
    fn take_away(&mut self, leader: usize, fault: Fault) -> Result<()> {
        self.terms.end(&self.nodes, true);
        match fault {
            Fault::PauseLeader => self.pause(leader)?,
            _ if fault.is_partial() => self.fail_in_part(fault, leader)?,
            Fault::Failover => {
                // FAILOVER is refused until another node has caught up.
                wait_until("the leader hands over", LEADER_TIMEOUT, || {
                    self.nodes.cluster.ask(leader, &["FAILOVER"]).map(Some)
                })?;
            }
            _ => {
                match fault {
                    Fault::RestartLeader => self.nodes.cluster.stop(leader)?,
                    _ => self.nodes.cluster.kill(leader)?,
                }
                self.wait(0..2_000);
                self.nodes.start(leader, None)?;
                self.wait_for_answers(leader)?;
            }
        }
        find_leader(&self.nodes)?;
        self.terms.begin(&self.nodes);
        Ok(())
    }

    /// Changes the acknowledgement policy for a while, like [`Nemesis::alter`].
    fn alter_acks_by_consensus(&mut self) -> Result<()> {
        let alter = |nodes: &Nodes, acks: String| {
            wait_until("the new ack rule is committed", LEADER_TIMEOUT, || {
                let words = ["KEYSPACE", "ALTER", "default", "acks", &acks];
                nodes.cluster.ask(nodes.leader(), &words).map(Some)
            })
        };
        alter(&self.nodes, self.other_acks().to_string())?;
        self.wait(200..2_000);
        alter(&self.nodes, self.acks.to_string())?;
        Ok(())
    }
}

/// Waits until the leader of the newest epoch accepts writes, and records it as the leader.
fn find_leader(nodes: &Nodes) -> Result<()> {
    wait_until("a leader takes writes", LEADER_TIMEOUT, || {
        let newest = (0..nodes.count()).filter_map(|node| Some((led_epoch(nodes, node)?, node)));
        let Some((epoch, leader)) = newest.max() else {
            bail!("no node reports that it is the leader")
        };
        nodes.cluster.ask(leader, &["SET", "probe", "1"])?;
        // A node that has handed over meanwhile forwards the write to its successor.
        if led_epoch(nodes, leader) != Some(epoch) {
            bail!("node {leader} is handing over, or has done so");
        }
        nodes.set_leader(leader);
        Ok(Some(()))
    })
}

/// The epoch in which a node leads, unless it is handing over.
fn led_epoch(nodes: &Nodes, node: usize) -> Option<u64> {
    let view = nodes.view(node).ok()?;
    (view.leads() && !view.is_handing_over).then_some(view.epoch)
}

/// Waits until the cluster has all its voters. With one voter fewer, it could not elect another
/// leader.
pub(super) fn wait_for_voters(nodes: &Nodes) -> Result<()> {
    let wanted = if nodes.count() < 3 { 1 } else { 3 };
    wait_until("nodes vote", LEADER_TIMEOUT, || {
        Ok((nodes.view(nodes.leader())?.voters >= wanted).then_some(()))
    })
}
