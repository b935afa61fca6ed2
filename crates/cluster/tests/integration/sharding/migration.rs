//! A model of request routing, and of the export, import and purge in `trefoil_replica::slots`.
//!
//! The source repeats each call until the target replies, which stands in for a TCP connection.

use trefoil_clock::{Lsn, NodeId};
use trefoil_cluster::control::Request;
use trefoil_cluster::sharding::{Access, ExportStep, Holdings, Phase, SlotTable};
use trefoil_cluster::state::{Migration, ShardCommand, SlotSet};

use super::replica::{KEYS, Values, slot_of};
use super::world::{Node, Packet, World, index_of};

/// Either side asks for an abort after waiting this long.
const TIMEOUT_MS: u64 = 400;
const DEFECT_TIMEOUT_MS: u64 = 60;

/// A bug that is planted in the model to test the checker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Defect {
    UnfreezeOnTimeout,
    ServeWhenSealed,
    NoFreeze,
    SealUnreplicated,
    StaleSlotMap,
    ReadWithoutHoldings,
}

/// A leader's progress in a migration, as its source or its target.
pub(crate) struct Transfer {
    migration: Migration,
    /// An index into [`ExportStep::ALL`]. `None` on a target that has received no data yet.
    step: Option<usize>,
    /// The end of the log and the data when the step began.
    lsn: Lsn,
    values: Values,
    /// When the source began the step, or the target was last called.
    since_ms: u64,
    is_concluding: bool,
}

pub(crate) fn keys_of(migration: &Migration) -> impl Iterator<Item = usize> + use<> {
    let slots = migration.slots();
    (0..KEYS).filter(move |&key| slots.has_slot(slot_of(key)))
}

impl Node {
    /// Whether the node runs commands on a key, provided that it holds a lease.
    pub(crate) fn serves(&self, key: usize) -> bool {
        self.table.as_ref().is_none_or(|table| match table.access(slot_of(key)) {
            Access::Serve => true,
            Access::Hold => self.defect == Some(Defect::ServeWhenSealed) && !self.is_source(),
            Access::Moved(_) => false,
        })
    }

    /// The slots that the node reads as a follower, once it has received a log.
    pub(crate) fn readable(&self) -> Option<SlotSet> {
        let (table, log) = (self.table.as_ref()?, &self.replica.log);
        self.replica.following.filter(|_| log.end.lsn > Lsn::ZERO)?;
        Some(match self.defect {
            Some(Defect::ReadWithoutHoldings) => table.owned,
            _ => table.readable(log.holdings.unwrap_or(Holdings::initial(table.own))),
        })
    }

    pub(crate) fn is_source(&self) -> bool {
        let is_source = |it: &SlotTable| it.migration.iter().any(|m| m.source.0 == it.own);
        self.table.as_ref().is_some_and(is_source)
    }

    /// The routing table, if it shows this node as the leader of the epoch that it is in.
    fn leader_table(&self) -> Option<&SlotTable> {
        let own = (NodeId(self.id), Some(self.replica.leader.as_ref()?.epoch));
        let table = self.table.as_ref()?;
        table.leaders.get(&table.own).filter(|it| (it.node, it.epoch) == own).map(|_| table)
    }

    fn enter(&mut self, migration: u64, phase: Phase) {
        self.table = self.table.as_ref().and_then(|table| table.enter(migration, phase));
        assert!(self.table.is_some(), "migration {migration} is not running");
    }

    fn log_holdings(&mut self) {
        let holdings = self.table.as_ref().map(SlotTable::holdings);
        if self.replica.log.holdings != holdings {
            self.replica.append(|log| log.holdings = holdings);
        }
    }

    /// Logs the holdings, and deletes one key that the shard neither owns nor imports.
    fn purge(&mut self, foreign: &SlotSet) {
        self.log_holdings();
        let values = &self.replica.log.values;
        if let Some(key) = (0..KEYS).find(|&key| values[key] != 0 && foreign.has_slot(slot_of(key)))
        {
            self.replica.append(|log| log.values[key] = 0);
        }
    }

    fn begin_step(&mut self, now_ms: u64, migration: Migration, step: Option<usize>) {
        let (lsn, values) = (self.replica.log.end.lsn, self.replica.log.values);
        self.transfer =
            Some(Transfer { migration, step, lsn, values, since_ms: now_ms, is_concluding: false });
    }

    /// Whether any next leader has the record at `lsn`.
    fn is_safe(&self, lsn: Lsn) -> bool {
        let (Some(control), Some(leader)) = (&self.control, &self.replica.leader) else {
            return false;
        };
        let has_record = |node| leader.acked.get(&node).is_some_and(|acked| *acked >= lsn);
        let shard = &control.state().shards[&control.shard()];
        self.replica.is_committed(lsn) && shard.survives_failover(has_record)
    }
}

impl World {
    /// One turn of a leader's sharding threads.
    pub(crate) fn run_sharding(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(table) = node.leader_table() else { return };
        let (migration, foreign) = (table.migration.clone(), table.foreign());
        node.transfer.take_if(|it| Some(&it.migration) != migration.as_ref());
        if !node.is_source() && node.holds_lease(self.now_ms) {
            node.purge(&foreign);
        }
        let Some(migration) = migration else { return };
        if node.is_source() && node.transfer.is_none() {
            node.begin_step(self.now_ms, migration.clone(), Some(0));
        }
        let Some(transfer) = &node.transfer else { return };
        let waited_ms = self.now_ms - transfer.since_ms;
        if transfer.is_concluding {
            if node.defect == Some(Defect::UnfreezeOnTimeout) && waited_ms >= DEFECT_TIMEOUT_MS {
                node.table = node
                    .control
                    .as_ref()
                    .and_then(|it| SlotTable::new(it.state(), it.shard(), None));
            }
        } else if waited_ms >= TIMEOUT_MS {
            self.conclude(at, ShardCommand::Abort(migration.id, "timed out".into()));
        } else if node.is_source() {
            self.export(at);
        }
    }

    fn export(&mut self, at: usize) {
        let node = &self.nodes[at];
        let (Some(table), Some(transfer)) = (node.leader_table(), &node.transfer) else { return };
        let (id, step) = (transfer.migration.id, transfer.step.expect("a source has a step"));
        match ExportStep::ALL[step] {
            ExportStep::Seal if node.replica.written.end.lsn < transfer.lsn => {}
            ExportStep::Copy | ExportStep::CatchUp | ExportStep::Seal => {
                let target = index_of(table.leaders[&transfer.migration.target.0].node);
                self.send(at, target, Packet::Call(id, step, Box::new(transfer.values)));
            }
            ExportStep::Release if node.replica.is_committed(transfer.lsn) => {
                self.on_step_done(at, id, step);
            }
            ExportStep::Release => {}
            ExportStep::Commit => self.conclude(at, ShardCommand::Commit(id)),
        }
    }

    /// The source begins the step after `done`.
    pub(crate) fn on_step_done(&mut self, at: usize, id: u64, done: usize) {
        let node = &mut self.nodes[at];
        let running = node.leader_table().and_then(|table| table.migration.clone());
        let Some(migration) = running.filter(|it| it.id == id) else { return };
        let is_awaited =
            |it: &Transfer| it.migration.id == id && it.step == Some(done) && !it.is_concluding;
        let phase = ExportStep::ALL[done + 1].enters();
        let is_blocked = phase == Some(Phase::Released) && !node.holds_lease(self.now_ms);
        if is_blocked || !node.transfer.as_ref().is_some_and(is_awaited) {
            return;
        }
        if phase == Some(Phase::Frozen) {
            self.checker.frozen.insert(id, (migration.clone(), node.replica.log.values));
        }
        match phase {
            Some(Phase::Frozen) if node.defect == Some(Defect::NoFreeze) => {}
            Some(phase) => node.enter(id, phase),
            None => {}
        }
        if phase == Some(Phase::Released) {
            node.log_holdings();
        }
        node.begin_step(self.now_ms, migration, Some(done + 1));
        self.on_migration_step(ExportStep::ALL[done + 1]);
        self.export(at);
    }

    /// The target handles a call of the source.
    pub(crate) fn import(
        &mut self,
        at: usize,
        from: NodeId,
        (id, step): (u64, usize),
        values: &Values,
    ) {
        let node = &mut self.nodes[at];
        let running = node.leader_table().and_then(|table| table.migration.clone());
        let Some(migration) = running.filter(|it| it.id == id && node.holds_lease(self.now_ms))
        else {
            return;
        };
        let is_seal = ExportStep::ALL[step] == ExportStep::Seal;
        match node.transfer.as_ref().filter(|it| it.migration.id == id) {
            None => {
                node.log_holdings();
                node.replica.append(|log| keys_of(&migration).for_each(|key| log.values[key] = 0));
                return node.begin_step(self.now_ms, migration, None);
            }
            Some(transfer) if transfer.is_concluding || transfer.step > Some(step) => return,
            Some(transfer) if transfer.step == Some(step) => {}
            Some(_) => {
                node.replica.append(|log| {
                    keys_of(&migration).for_each(|key| log.values[key] = values[key]);
                });
                if is_seal {
                    node.enter(id, Phase::Sealed);
                    node.log_holdings();
                }
                node.begin_step(self.now_ms, migration, Some(step));
            }
        }
        let is_done = node.transfer.as_ref().is_some_and(|it| node.is_safe(it.lsn))
            || is_seal && node.defect == Some(Defect::SealUnreplicated);
        node.transfer.iter_mut().for_each(|it| it.since_ms = self.now_ms);
        if is_done {
            self.send(at, index_of(from), Packet::Done(id, step));
        }
    }

    /// Asks Raft for an outcome. The control plane repeats the request until it is answered.
    fn conclude(&mut self, at: usize, outcome: ShardCommand) {
        self.nodes[at].transfer.iter_mut().for_each(|it| it.is_concluding = true);
        self.drive(at, |control, now_ms, out| {
            _ = control.request(now_ms, Request::Shards(outcome), out);
        });
    }
}
