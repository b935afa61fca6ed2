//! P1: with `fsync always` an acknowledged write survives the power loss of its node.
//! P2: under every policy it survives the death of the process.

use trefoil_clock::NodeId;
use trefoil_replication::single_leader::LocalRule;

use super::Judge;
use crate::cluster::Record;

impl Judge {
    /// The leader that made this record was killed before it had written it.
    pub(crate) fn on_lost_with_process(&mut self, record: &Record) {
        let known = &self.known[record.id as usize];
        if known.answered || known.by_maker {
            let text = format!(
                "record {} ({:?}) was acknowledged and not written",
                record.id, known.position
            );
            self.broken("P2", text);
        }
    }

    /// A power loss took records from a node.
    pub(crate) fn on_power_loss(&mut self, node: NodeId, local: LocalRule, lost: &[Record]) {
        for record in lost {
            let known = &self.known[record.id as usize];
            if known.leader != node {
                continue;
            }
            self.lost_power.insert(record.id);
            if local == LocalRule::Durable && known.by_maker {
                let text = format!(
                    "record {} ({:?}) was committed and not synced",
                    record.id, known.position
                );
                self.broken("P1", text);
            }
        }
    }
}
