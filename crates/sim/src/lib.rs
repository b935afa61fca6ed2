//! Deterministic simulations: one thread and one seed, checked against the documented guarantees.
//!
//! * [`run`]: a cluster of production nodes in the simulated world, with clients, faults and an
//!   operator. PITFALLS.md says which known pitfall is tested where.
//! * [`run_homes`]: the same for regions with homed keys.
//! * [`run_large`]: the same for leaderless clusters of at least 12 nodes.
//! * [`run_merges`]: short runs of only the merge workload.
//! * [`run_majority`]: the runs with homes, where a majority of three regions elects them.
//! * [`run_mixed`]: short runs of only plain and ordered commands on the same keys.
//! * [`run_primaries`]: short runs of only transactions, whose primaries are deposed.
//! * [`durability`]: one store and log on a disk that loses writes, fills up and flips bits,
//!   compared with a model after every restart.
//! * [`scale`]: the load of the control plane in a large, idle cluster.

#![forbid(unsafe_code)]

mod data;
pub mod durability;
mod invariants;
mod life;
mod model;
mod panics;
mod rng;
mod scenario;
mod world;

// Declared here so that the tests use the server's allocator too. It is much faster than the
// system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub use rng::Rng;
pub use scenario::{
    DAMAGE_EVERY, Outcome, Topology, run, run_homes, run_large, run_majority, run_merges,
    run_mixed, run_primaries, scale,
};
pub use world::{Coverage, Keep};
