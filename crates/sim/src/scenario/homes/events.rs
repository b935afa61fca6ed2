//! Counts the moves, joins, failovers and state transfers that have really happened under rules.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Dot, RegionId, ShardId};
use trefoil_replication::multi_leader::homes::{HomeTable, Prefix};

use super::workload::PREFIXES;
use crate::scenario::cluster::Cluster;
use crate::world::{Coverage, Host};

/// The state of the regions' leaders at the last sample.
#[derive(Default)]
pub(super) struct Events {
    /// The region that last began to serve each prefix, and the generation of its rules then.
    homes: BTreeMap<&'static str, (RegionId, u128)>,
    leaders: BTreeMap<RegionId, Host>,
    /// The region that last served a majority rule.
    elected: Option<RegionId>,
    /// The state transfers that each machine's process has received from the founding regions.
    transfers: BTreeMap<Host, u64>,
    /// The versions that were pending while another region had another pending one.
    rivals: BTreeSet<Dot>,
}

impl Events {
    pub(super) fn sample(&mut self, cluster: &mut Cluster) {
        let (founders, mut pending) = (cluster.plan.shards as u32, BTreeMap::<Prefix, Dot>::new());
        for group in 0..=founders {
            let Some(host) = cluster.leader_of(ShardId(group)) else { continue };
            let Some(node) = cluster.world.machines[host].node() else { continue };
            let Some(table) = node.replica.home_table() else { continue };
            let merging = &node.replica.merging;
            let (own, coverage) = (table.directory().own, &mut cluster.world.coverage);
            match self.leaders.insert(own, host) {
                None if group == founders => coverage.note("homes: joins"),
                Some(former) if former != host && table.has_home(own) => {
                    coverage.note("homes: failovers of a home");
                }
                _ => {}
            }
            let peers = merging.map().others().filter(|peer| peer.0 < founders);
            let transfers = peers.map(|peer| merging.link(peer).states).sum();
            let before = self.transfers.insert(host, transfers);
            if group < founders && before.is_some_and(|before| before < transfers) {
                coverage.note("homes: state transfers after an outage");
            }
            for (prefix, rule) in table.directory().rules.iter().filter(|it| !it.1.is_active) {
                let other = *pending.entry(prefix.clone()).or_insert(rule.version);
                if other.origin != rule.version.origin && self.rivals.insert(other) {
                    coverage.note("homes: concurrent changes of a rule");
                }
            }
            let serves = table.key_homes().any(|it| it.is_majority && table.serves(it));
            if serves && self.elected.replace(own) != Some(own) {
                coverage.note("majority: elections");
            }
            self.count_moves(&table, group == founders, coverage);
        }
    }

    fn count_moves(&mut self, table: &HomeTable, has_joined: bool, coverage: &mut Coverage) {
        let current = (table.directory().own, table.generation());
        for prefix in PREFIXES {
            let key_home = table.lookup(0, prefix.as_bytes());
            if key_home.home.is_none() || !table.serves(key_home) {
                continue;
            }
            // After a forced move, the former home still serves by its older rules.
            let last = self.homes.entry(prefix).or_insert(current);
            if last.0 != current.0 && last.1 < current.1 {
                *last = current;
                coverage.note(if has_joined {
                    "homes: moves to a new region"
                } else {
                    "homes: moves"
                });
            }
        }
    }
}
