//! The time that a long command takes on its thread, and what happens to the node meanwhile.

use trefoil_clock::Lsn;
use trefoil_node::node::Node;

use super::{Host, MS, Micros, SECOND, Thread, World};

/// The state of a node when its background thread got a command.
#[derive(Clone, Copy)]
pub(super) struct Detached {
    role_generation: u64,
    last_lsn: Lsn,
    due: Micros,
}

impl Detached {
    fn of(node: &Node, due: Micros) -> Detached {
        let role_generation = node.replica.replication.role_generation();
        Detached { role_generation, last_lsn: node.replica.keyspace.sequencer().last_lsn(), due }
    }
}

impl World {
    /// Draws the duration of the command that has just been submitted. A few outlast a failover.
    pub(super) fn begin_long_call(&mut self, host: Host) -> Micros {
        let duration_max =
            if self.rng.one_in(25) { 2 * SECOND } else { self.rng.one_of([MS, 10 * MS, 60 * MS]) };
        let duration = self.rng.below(duration_max);
        if let Some(process) = &mut self.machines[host].process {
            process.detached = Some(Detached::of(&process.node, self.now + duration));
        }
        duration
    }

    /// Counts what has happened since the command that is about to finish was submitted.
    pub(super) fn end_long_call(&mut self, host: Host, thread: Thread) {
        let machine = &mut self.machines[host];
        let process = machine.process.as_mut().filter(|_| thread == Thread::LongCalls);
        let Some(process) = process else { return };
        let Some(before) = process.detached.take() else { return };
        let after = Detached::of(&process.node, self.now);
        let are_writes_paused =
            process.node.replica.held(machine.clock.wall_ms(self.now)).is_some();
        for (has_happened, name) in [
            (true, "long commands: on their thread"),
            (after.last_lsn != before.last_lsn, "long commands: overlapping writes"),
            (after.role_generation != before.role_generation, "long commands: across a new role"),
            (after.due > before.due + 10 * MS, "long commands: across a stopped process"),
            (are_writes_paused, "long commands: during a pause of writes"),
        ] {
            if has_happened {
                self.coverage.note(name);
            }
        }
    }
}
