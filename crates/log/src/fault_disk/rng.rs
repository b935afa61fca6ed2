//! Seeded choices of what survives a simulated crash.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

pub(super) struct CrashRng(SplitMix64);

impl CrashRng {
    pub(super) fn new(seed: u64) -> CrashRng {
        CrashRng(SplitMix64::seed_from_u64(seed))
    }

    pub(super) fn flip(&mut self) -> bool {
        self.0.next_u64() & 1 == 1
    }

    /// A number from 0 to `bound` inclusive.
    pub(super) fn up_to(&mut self, bound: usize) -> usize {
        (self.0.next_u64() % (bound as u64 + 1)) as usize
    }
}
