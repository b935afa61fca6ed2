//! Claims and lineages, which are entries of the replicated catalog.
//!
//! Both are last-writer-wins by the dot of the claim, which plays the part of a Paxos ballot. They
//! are in the common partition, on which every record depends. So a replica knows a term's claim
//! and lineage before any of its records.

use trefoil_clock::{Dot, Lsn, RegionId, SHARDS, ShardId, Shards, SortedMap, SortedSet};
use trefoil_store::crdt::WriteList;

use super::Primaries;
use super::lineage::Lineage;
use super::takeover::Takeover;

/// Follows the partition's number in the name of its lineage.
const LINEAGE: u8 = 1;

/// The name, the dot and the value of an entry.
pub(super) type Entry = (Vec<u8>, Dot, Vec<u8>);

/// A node's claim to be a partition's primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Claim {
    pub(super) node: RegionId,
    /// Distinguishes the node's claims on one partition.
    nonce: u64,
    /// The record that made the claim. It orders the terms of a partition.
    pub(super) dot: Dot,
}

/// The name and the value of a claim. `nonce` must exceed those of the claims that `node` knows.
#[must_use]
pub fn claim_entry(partition: ShardId, node: RegionId, nonce: u64) -> (Vec<u8>, Vec<u8>) {
    (vec![partition.0 as u8], [&node.0.to_le_bytes()[..], &nonce.to_le_bytes()].concat())
}

pub(super) fn lineage_entry(partition: ShardId, lineage: &Lineage) -> Entry {
    (vec![partition.0 as u8, LINEAGE], lineage.term, lineage.to_bytes())
}

fn decode_claim(dot: Dot, value: &[u8]) -> Option<Claim> {
    let (node, nonce) = value.split_first_chunk()?;
    let nonce = u64::from_le_bytes(nonce.try_into().ok()?);
    Some(Claim { node: RegionId(u32::from_le_bytes(*node)), nonce, dot })
}

/// The newest claim and lineage of each partition, and what follows from them.
#[derive(Clone, Default)]
pub(super) struct Decisions {
    pub(super) claims: SortedMap<ShardId, Claim>,
    /// Each with a position by which the local log has it. Its term never decreases.
    pub(super) lineages: SortedMap<ShardId, (Lineage, Lsn)>,
    /// Equal on two replicas only if their claims are.
    pub(super) digest: u64,
    /// The partitions whose claim is later than their lineage.
    pub(super) contested: Shards,
    pub(super) claimants: SortedSet<RegionId>,
    /// The node with the newest claim.
    pub(super) last_claimant: Option<RegionId>,
}

impl Decisions {
    pub(super) fn lineage(&self, partition: ShardId) -> Option<&Lineage> {
        self.lineages.get(&partition).map(|(lineage, _)| lineage)
    }

    pub(super) fn forget_lineages(&mut self) {
        self.lineages.clear();
    }

    fn set_claims(&mut self, claims: SortedMap<ShardId, Claim>) {
        let words = claims
            .iter()
            .flat_map(|(partition, it)| [partition.0.into(), it.node.0.into(), it.nonce]);
        // Each step is a bijection, so tables that differ in one word never collide.
        self.digest = words.fold(0, |digest: u64, word| {
            (digest ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
        });
        self.last_claimant = claims.values().max_by_key(|it| it.nonce).map(|it| it.node);
        self.claimants = claims.values().map(|it| it.node).collect();
        self.claims = claims;
        self.contested = Shards::NONE;
        for (partition, (lineage, _)) in &self.lineages {
            if self.claims.get(partition).is_none_or(|claim| claim.dot != lineage.term) {
                self.contested = self.contested.with((*partition).into());
            }
        }
    }
}

impl Primaries {
    /// Adopts all entries of the primaries' namespace. `end` is the last record in the local log.
    ///
    /// This must precede the merge of any later record, and the acknowledgement of these: a replica
    /// that has acknowledged a claim has promised to confirm nothing more under an earlier one.
    pub fn on_catalog(&mut self, entries: &[Entry], end: Lsn, list: &mut WriteList) {
        let mut claims = SortedMap::new();
        for (name, dot, value) in entries {
            let Some((&number, kind)) = name.split_first() else { continue };
            let partition = ShardId(number.into());
            match kind {
                _ if partition.0 > SHARDS => {}
                [] => claims.extend(decode_claim(*dot, value).map(|claim| (partition, claim))),
                [LINEAGE] => {
                    if let Ok(lineage) = Lineage::of_bytes(*dot, value) {
                        self.on_lineage(partition, (lineage, end), list);
                    }
                }
                _ => {}
            }
        }
        let has_changed = |partition: &ShardId| claims.get(partition) != self.claim(*partition);
        self.step_down(Shards::ALL.iter().filter(has_changed).collect());
        self.decisions.set_claims(claims);
        if self.decisions.contested.is_empty() {
            self.takeover = Takeover::default();
        }
        self.tainted = list.tainted();
    }

    fn on_lineage(&mut self, partition: ShardId, new: (Lineage, Lsn), list: &mut WriteList) {
        let old = self.decisions.lineage(partition);
        if old == Some(&new.0) {
            return;
        }
        assert!(old.is_none_or(|it| it.term <= new.0.term), "the highest term's lineage wins");
        self.decisions.lineages.insert(partition, new);
        self.correction.forget_answers();
        self.judge(partition, list);
    }
}
