//! Runs a leader and three followers through random orders of events: delayed messages, broken
//! links, crashes that lose unsynced records, and removal of the log's oldest records.
//!
//! In every order, a commit has the acknowledgements that the policy requires, a streaming
//! follower's log is a prefix of the leader's, and all nodes converge once every message is
//! delivered.

mod node;
mod world;

use proptest::prelude::*;

use world::World;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn every_interleaving_keeps_the_invariants_and_converges(
        steps in proptest::collection::vec((0..16_u8, 0..3_usize, any::<u8>()), 0..400)
    ) {
        let mut world = World::new();
        for (kind, node_index, roll) in steps {
            world.step(kind, node_index, roll);
            world.check();
        }
        world.converge();
    }
}
