//! A node's role in its shard: it obeys directives, and as the leader serves clients and replicates.

use rand::RngExt;
use trefoil_clock::{Epoch, NodeId};
use trefoil_cluster::control::LocalReport;
use trefoil_cluster::state::{Directive, ResignReason};
use trefoil_replication::single_leader::Acks;

use super::checker::Case;
use super::replica::{KEYS, Replica, Rule};
use super::world::{Event, Node, Packet, World};

impl World {
    pub(crate) fn direct(&mut self, at: usize, directive: Directive) {
        let replica = &mut self.nodes[at].replica;
        replica.stop();
        match directive {
            Directive::Nothing => {}
            Directive::Fence { epoch } => replica.fenced = replica.fenced.max(Some(epoch)),
            Directive::Follow { epoch, .. } => {
                (replica.following, replica.fenced) = (Some(epoch), None);
            }
            Directive::Decline { epoch } => self.resign(at, epoch, ResignReason::Unclean),
            Directive::Lead { epoch, members, acks } => {
                replica.lead(epoch, Rule { followers: members, acks });
                self.schedule(0, at, Event::Tick(epoch));
            }
        }
        self.report(at);
    }

    pub(crate) fn resign(&mut self, at: usize, epoch: Epoch, reason: ResignReason) {
        let replica = &mut self.nodes[at].replica;
        replica.stop();
        replica.fenced = replica.fenced.max(Some(epoch));
        let end = replica.log.end;
        self.drive(at, |control, now_ms, out| {
            control.resign(now_ms, epoch, end, None, reason, out);
        });
        self.report(at);
    }

    fn report(&mut self, at: usize) {
        let Replica { log, leader, fenced, .. } = &self.nodes[at].replica;
        let report = LocalReport {
            led: leader.as_ref().map(|it| it.epoch),
            fenced: *fenced,
            end: log.end,
            applied: log.end.lsn,
            whole: true,
            intact: true,
            healthy: true,
            caught_up: leader.as_ref().map(|it| it.rule.followers.clone()).unwrap_or_default(),
        };
        self.drive(at, |control, now_ms, out| control.on_local(now_ms, report, out));
    }

    /// A leader runs client writes and its sharding threads, and replicates its log.
    pub(crate) fn tick(&mut self, at: usize, epoch: Epoch) {
        let node = &mut self.nodes[at];
        let proposal = node.replica.leader.as_mut().and_then(|it| it.propose_rule(self.acks));
        for key in (0..KEYS).filter(|_| self.meter.is_none()) {
            if node.serves(key) && self.rng.random_ratio(1, 4) {
                let write = self.checker.new_write(node.replica.log.values[key]);
                let lsn = node.replica.append(|log| log.values[key] = write);
                node.replica
                    .leader
                    .iter_mut()
                    .for_each(|it| it.replies.push_back((lsn, key, write)));
            }
        }
        if let Some(Rule { mut followers, acks }) = proposal {
            followers.insert(NodeId(node.id));
            self.drive(at, |control, now_ms, out| {
                control.propose_electable(now_ms, epoch, followers, acks, out);
            });
        }
        self.run_sharding(at);
        let Node { replica, stalled_until_ms, .. } = &mut self.nodes[at];
        if self.rng.random_ratio(3, 4) {
            replica.written = replica.log;
        }
        let (log, size) = (replica.log, usize::from(self.options.shard_size));
        if *stalled_until_ms <= self.now_ms {
            for to in (at - at % size..).take(size).filter(|to| *to != at) {
                self.send(at, to, Packet::Log(Box::new(log)));
            }
        }
        self.reply_to_clients(at);
    }

    pub(crate) fn reply_to_clients(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.replica.commit();
        let holds_lease = node.holds_lease(self.now_ms);
        let Some(leader) = node.replica.leader.as_mut().filter(|_| holds_lease) else { return };
        while let Some((_, key, write)) = leader.replies.pop_front_if(|it| it.0 <= leader.committed)
        {
            self.checker.count(Case::Write);
            if self.acks != Acks::Async {
                self.checker.require(key, write);
            }
        }
    }
}
