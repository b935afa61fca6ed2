//! Chooses the shard of a joining data node.

use trefoil_clock::{ShardId, SortedMap};

use crate::state::Sharding;

/// In place of the shard that a node asks for: the shard of the nodes with neighboring names.
pub const BY_NAME: ShardId = ShardId(u32::MAX);

/// A reachable data node, or one that is being admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resident<'a> {
    /// Its shard.
    pub shard: ShardId,
    /// Its zone.
    pub zone: &'a str,
}

/// Fills incomplete shards first, and prefers the one with the fewest nodes in `zone`.
#[must_use]
pub fn choose_shard(
    sharding: &Sharding,
    residents: &[Resident<'_>],
    zone: &str,
) -> Option<ShardId> {
    let mut population: SortedMap<&str, usize> = SortedMap::new();
    residents.iter().for_each(|resident| *population.entry(resident.zone).or_default() += 1);
    let rank = |shard: &ShardId| {
        let zones = || residents.iter().filter(|it| it.shard == *shard).map(|it| it.zone);
        let count = zones().count();
        let in_zone = zones().filter(|other| *other == zone).count();
        // Later nodes probably come from the zones that are behind, and would not fit these shards.
        let crowding: usize = zones().map(|other| population[other]).sum();
        (count >= usize::from(sharding.shard_size), in_zone, count, crowding, *shard)
    };
    sharding.shards.iter().filter(|(_, it)| !it.is_draining).map(|(id, _)| *id).min_by_key(rank)
}
