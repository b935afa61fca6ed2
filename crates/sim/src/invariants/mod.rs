//! The invariants that must hold in every run. Each file checks one guarantee or safety rule.
//!
//! The checker has two sources. Clients append unique elements to lists and read them back, so each
//! reply shows a key's whole history. And after each step the checker reads the node's state, which
//! tells it in which epoch and at which LSN each element was written, and when it was logged and
//! committed.

mod acknowledged_survive;
mod agreement;
mod bounded_loss;
mod changes_feed;
mod commit_is_final;
mod conditional;
mod convergence;
mod exactly_once;
mod fresh_reads;
mod history;
mod homes;
mod honest_errors;
mod honest_health;
mod losses;
mod lost_is_archived;
mod merged;
pub(crate) mod mixed;
mod no_uncommitted_reads;
mod observe;
mod one_leader;
mod one_owner;
mod own_log_survives;
pub(crate) mod paths;
mod proxy;
pub(crate) mod repeats;
mod revocations;
mod self_repair;
pub(crate) mod serializable;
mod sessions;
mod slot_streams;
mod state_is_history;
mod time;

use trefoil_clock::{EpochTable, Lsn, NodeId, ShardId, SortedMap, SortedSet};

use crate::world::{Coverage, Host, Micros, World};
pub(crate) use changes_feed::{Mirror, client_keys};
pub(crate) use conditional::{COUNTER, LEDGER, LOCK, QUEUE, Races, TALLY};
pub(crate) use convergence::diverged_key;
#[cfg(test)]
pub(crate) use convergence::stores;
pub(crate) use history::{
    History, KEYS, Read, WriteId, element, has_foreign_keys, key_name, parse_element,
};
pub(crate) use homes::HomedHistory;
pub(crate) use honest_errors::is_refusal;
pub(crate) use honest_health::{alerts, status};
pub(crate) use merged::{Act, RENEWED_MS, SET_MEMBERS, handler_source, merged_state, witness_key};
pub(crate) use observe::group_of;
pub(crate) use sessions::Session;
pub(crate) use slot_streams::{STREAM_PREFIX, Stream};
pub(crate) use state_is_history::{digest, typed_keys};

/// What the configuration and the operator's actions allow the checker to expect.
#[derive(Default, Debug)]
pub(crate) struct Promises {
    /// The cluster elects its leaders.
    pub(crate) is_managed: bool,
    pub(crate) is_sharded: bool,
    /// Several leaders merge their writes, so an element has no fixed place in its list.
    pub(crate) is_merging: bool,
    /// Each member of a merging cluster is one node. Otherwise a deposed leader can look as if it
    /// had lost data.
    pub(crate) has_lone_members: bool,
    /// Reads and writes use majority quorums.
    pub(crate) has_quorums: bool,
    /// All regions meet the conditions of P24.
    pub(crate) has_homes: bool,
    /// A majority may depose a home, whose last commands then have an unknown outcome.
    pub(crate) elects_homes: bool,
    pub(crate) forwards_between_regions: bool,
    /// The members that have been removed while they were running.
    pub(crate) departed: SortedSet<NodeId>,
    /// The shards that have been removed.
    pub(crate) retired: SortedSet<ShardId>,
    /// Failovers follow the election rule, so a record that followers acknowledged survives (P3,
    /// P4).
    pub(crate) keeps_commits: bool,
    /// A machine has lost power, and so perhaps its copy of a committed record.
    pub(crate) has_lost_power: bool,
    /// After that, an election under `async` did not wait for the other copies.
    pub(crate) may_lose_commits: bool,
    /// A node that missed an epoch has become the leader, which can bring lost writes back.
    pub(crate) has_skipped_epoch: bool,
    /// The machine that holds no data, and refuses all writes.
    pub(crate) witness: Option<Host>,
    /// Every acknowledgement waits for followers.
    pub(crate) is_always_strict: bool,
    /// Leaders sync before they reply (P1).
    pub(crate) syncs_always: bool,
    pub(crate) max_loss: Option<u64>,
    /// Only the operator starts failovers.
    pub(crate) is_failover_manual: bool,
    /// The operator has forced a failover or recovered the cluster.
    pub(crate) is_forced: bool,
    /// The nodes that the operator has asked to lead.
    pub(crate) named: SortedSet<NodeId>,
    /// Nodes whose disk was lost or replaced by an old copy.
    pub(crate) lost: SortedSet<NodeId>,
    /// Those that came back with an old copy.
    pub(crate) restored: SortedSet<NodeId>,
    /// When a node's time last jumped.
    pub(crate) clock_stepped_at: Option<Micros>,
}

/// The checkers, and all that they have seen.
#[derive(Default)]
pub(crate) struct Checker {
    pub(crate) promises: Promises,
    pub(crate) history: History,
    pub(crate) races: Races,
    pub(crate) transactions: serializable::Transactions,
    pub(crate) repeats: repeats::Repeats,
    pub(crate) homed: HomedHistory,
    pub(crate) mixed: mixed::MixedHistory,
    pub(crate) operations: paths::Operations,
    pub(crate) times: time::Times,
    merged: merged::Ledger,
    /// How many operations the checkers have checked, and how many of those they have excused.
    pub(crate) coverage: Coverage,
    nodes: Vec<observe::Observed>,
    epochs: observe::Epochs,
    promotions: Vec<losses::Promotion>,
    digests: state_is_history::Digests,
    pub(crate) agreed: agreement::Agreed,
    leaders: one_leader::Leaders,
    feed: changes_feed::Delivered,
    lost_logs: slot_streams::LostLogs,
    outages: honest_health::Outages,
    injected: SortedMap<Host, self_repair::Injected>,
    violation: Option<String>,
}

/// A shard's history at the end of a run.
struct Survivor {
    epochs: EpochTable,
    end: Lsn,
}

impl Checker {
    /// Records a violation. The first one ends the run.
    pub(crate) fn fail(&mut self, invariant: &str, text: impl AsRef<str>) {
        self.violation.get_or_insert_with(|| format!("{invariant}: {}", text.as_ref()));
    }

    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// The checks that need hindsight. The nodes have converged.
    pub(crate) fn finish(&mut self, world: &mut World) {
        let nodes = world.machines.iter().filter_map(|machine| machine.node());
        let leaders: Vec<_> = nodes
            .map(|node| &**node)
            .filter(|node| node.replica.replication.is_leading())
            .collect();
        let survivors: Vec<_> = leaders
            .iter()
            .map(|node| Survivor {
                epochs: node.replica.replication.epochs(),
                end: node.replica.log.appended(),
            })
            .collect();
        let lists: Vec<_> = (0..KEYS).map(|key| convergence::final_list(&leaders, key)).collect();
        self.check_paths(&leaders, &survivors);
        self.check_errors(&lists, &survivors);
        self.check_commits_survive(&survivors);
        let lost = self.check_acknowledged_survive(&lists);
        self.check_logged_survive(&lost, &survivors);
        self.check_archived(world, &lost);
        self.check_freshness(&lists);
        self.check_merged(&leaders, &survivors);
        self.check_lock();
        self.check_repeats(&leaders);
        self.check_transactions(&leaders);
        self.check_homed();
        self.check_ledger(&leaders);
        self.check_reported_losses(&survivors);
        self.check_delivered(&lists, &survivors);
        lost.iter()
            .for_each(|_| world.coverage.note("acknowledged writes lost where that is allowed"));
    }
}
