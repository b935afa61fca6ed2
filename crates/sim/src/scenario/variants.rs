//! The variants of a run: the timekeeper, and the merge workload with its kinds of clusters.
//!
//! They are drawn from their own generator, so a run without them does not depend on them.

use trefoil_clock::defect::Defect;
use trefoil_config::settings::Settings;

use super::Topology;
use super::plan::{Focus, Plan};
use crate::rng::Rng;
use crate::world::{MS, Machine, NEVER, peer_address};

/// How the system clocks go wrong in a run with the timekeeper.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClockSteps {
    /// No two clocks have the same error.
    Distinct,
    /// All clocks get this error in milliseconds at once.
    Shared(i64),
}

/// A run of a merging mode whose clients write all data types concurrently.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Merges {
    pub(super) seed: u64,
    /// The `n` of a leaderless cluster. `None` means all nodes.
    pub(super) copies: Option<usize>,
    pub(super) is_sloppy: bool,
    /// The members are listed in `regions`. Each has one node.
    pub(super) is_static: bool,
    pub(super) never_syncs: bool,
    pub(super) extra: Extra,
    pub(super) size: Size,
}

/// What clients do besides writing. A handler can show an older value, which a register forbids.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Extra {
    #[default]
    Nothing,
    Handlers,
    Register,
}

/// The size of a run of the merge workload.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Size {
    #[default]
    Any,
    /// Up to four founding members of one node each, and clients that stop soon after the faults.
    Small,
}

impl Plan {
    /// Adds the variants that a seed has. A search for a defect gets only those that it needs.
    pub(super) fn with_variants(mut self, seed: u64, defect: Option<Defect>) -> Plan {
        let mut rng = Rng::new(seed.rotate_left(32) ^ 0x5eed);
        let keeps_time = rng.below(4) < if self.is_merging() { 3 } else { 1 };
        let shared = ClockSteps::Shared(rng.one_of([4_000, 12_000, -4_000, -12_000]));
        let steps = rng.one_of([ClockSteps::Distinct, ClockSteps::Distinct, shared]);
        let drifts_most = rng.one_in(3);
        if defect.is_some_and(|defect| !needs_variants(defect)) {
            return self;
        }
        if keeps_time {
            self.clock_steps = Some(steps);
            self.drifts_most |= self.is_merging() && drifts_most;
        }
        self.orders_writes = self.topology == Topology::Leaderless && seed % 4 == 2;
        self.has_default_home = self.topology == Topology::Regions && seed % 4 == 2;
        // Random faults rarely lead there.
        self.replaces_member = self.topology == Topology::Leaderless && seed % 100 == 10;
        // Files are damaged only with even seeds.
        match self.topology {
            Topology::Managed if seed % 10 == 9 => self.with_lost_writes(),
            Topology::Manual if seed % 4 == 3 => Plan { focus: Some(Focus::FullSyncs), ..self },
            _ if self.is_merging() && seed % 2 == 1 => self.with_merges(&mut rng, Size::Any),
            _ => self,
        }
    }

    /// A short run of only the merge workload, on a few members of one node each.
    pub(super) fn draw_merges(topology: Topology, rng: &mut Rng) -> Plan {
        Plan {
            clients: 0,
            // An odd duration leaves the proxy out.
            faults_for: rng.within(1_500 * MS..3_000 * MS) | 1,
            fault_gap: rng.within(150 * MS..500 * MS),
            restart_after: rng.within(20 * MS..500 * MS),
            focus: None,
            // Recovering from a wrong clock takes longer than the rest of the run.
            clock_steps: rng.one_in(6).then_some(ClockSteps::Distinct),
            ..Plan::draw(topology, rng).with_merges(rng, Size::Small)
        }
    }

    /// A leaderless cluster of 12 to 14 members with `n 3`, most of which share few partitions. Odd
    /// seeds have the merge workload, on a static list.
    pub(super) fn draw_large(seed: u64, rng: &mut Rng) -> Plan {
        let members = rng.within(12..15) as usize;
        let merges = (seed % 2 == 1).then(|| Merges {
            seed: rng.roll(),
            copies: Some(3),
            is_sloppy: rng.one_in(3),
            is_static: true,
            ..Merges::default()
        });
        Plan {
            nodes: members + 1,
            far_from: members + 1,
            shards: members,
            discovers: true,
            syncs_always: true,
            faults_for: rng.within(3_000 * MS..5_000 * MS),
            action_gap: rng.within(300 * MS..1_000 * MS),
            focus: None,
            scrub_interval_s: 0,
            merges,
            ..Plan::draw(Topology::Leaderless, rng)
        }
    }

    /// A short run in which primaries are deposed. Even a short sweep includes every shape.
    pub(super) fn draw_primaries(seed: u64, rng: &mut Rng) -> Plan {
        let (topology, members, stores_everything) = [
            (Topology::Leaderless, 4, false),
            (Topology::Leaderless, 3, true),
            (Topology::Leaderless, 5, true),
            (Topology::Regions, 3, false),
            (Topology::Leaderless, 5, true),
            (Topology::Leaderless, 3, false),
        ][(seed % 6) as usize];
        let drawn = Plan::draw(topology, rng);
        // Seed 11 is the first in which three nodes with `n 3` grow.
        let changes_members = seed % 7 == 4 && seed > 4;
        Plan {
            nodes: members + 1,
            far_from: members + 1,
            shards: members,
            shard_size: 1,
            clients: 0,
            policy: Settings::default().policy(),
            // An odd duration leaves the proxy out.
            faults_for: rng.within(3_000 * MS..6_500 * MS) | 1,
            fault_gap: rng.within(300 * MS..700 * MS),
            // A change of members takes longer than the rest of the run.
            action_gap: if changes_members { drawn.action_gap } else { NEVER },
            focus: Some(Focus::Primaries),
            orders_writes: topology == Topology::Leaderless && rng.one_in(3),
            stores_everything,
            ..drawn
        }
    }

    fn with_merges(mut self, rng: &mut Rng, size: Size) -> Plan {
        let mut merges = Merges { seed: rng.roll(), size, ..Merges::default() };
        if self.topology == Topology::Leaderless {
            self.shards = if rng.one_in(8) { rng.within(6..9) } else { rng.within(3..6) } as usize;
            self.shards = if size == Size::Small { self.shards.min(4) } else { self.shards };
            let copies = rng.within(2..self.shards.min(5) as u64 + 1) as usize;
            merges.copies = (!rng.one_in(4)).then_some(copies);
            merges.is_sloppy = merges.copies.is_some_and(|n| n < self.shards) && rng.one_in(2);
        } else if size == Size::Small || !rng.one_in(4) {
            (self.shards, self.shard_size) = (rng.within(2..5) as usize, 1);
            self.policy = Settings::default().policy();
        }
        merges.is_static = self.shard_size == 1 && (rng.one_in(3) || self.shards > 5);
        merges.never_syncs = !self.syncs_always && rng.one_in(3);
        merges.extra = match rng.below(5) {
            0 | 1 => Extra::Handlers,
            2 | 3 if !merges.is_sloppy => Extra::Register,
            _ => Extra::Nothing,
        };
        self.nodes = self.shards * self.shard_size + 1;
        self.far_from = self.nodes;
        self.focus.take_if(|focus| *focus == Focus::Races && merges.is_sloppy);
        Plan { clients: 2, merges: Some(merges), ..self }
    }

    /// Whether transactions use keys of any partitions on three nodes with `n 3`.
    pub(super) fn spans_partitions(&self) -> bool {
        let has_n_nodes =
            self.topology == Topology::Leaderless && self.shards == 3 && !self.stores_everything;
        has_n_nodes && self.focus == Some(Focus::Primaries)
    }

    pub(super) fn is_sloppy(&self) -> bool {
        self.merges.is_some_and(|merges| merges.is_sloppy)
    }

    pub(super) fn has_static_list(&self) -> bool {
        self.merges.is_some_and(|merges| merges.is_static)
    }

    /// Whether a merging cluster of this many running nodes takes all writes without one of them.
    pub(super) fn tolerates_a_failure(&self, nodes: usize) -> bool {
        match self.topology {
            Topology::Regions => self.shard_size > 1,
            _ => nodes > 2 && self.merges.is_none_or(|merges| merges.copies != Some(2)),
        }
    }

    /// Sets a machine up for the variants.
    pub(super) fn equip(&self, machine: &mut Machine) {
        machine.keeps_time = self.clock_steps.is_some();
        machine.clock.is_slewed = machine.keeps_time;
        if self.topology == Topology::Leaderless && !self.orders_writes {
            machine.config.flags.push("ordered-writes conditional".to_owned());
        }
        machine.config.flags.extend(self.stores_everything.then(|| "n all".to_owned()));
        // Some clients use keys of several slots, and the cluster has to grow nevertheless.
        if self.topology == Topology::Leaderless {
            machine.config.flags.push("force-join yes".to_owned());
        }
        let (Some(merges), flags) = (self.merges, &mut machine.config.flags) else { return };
        if merges.never_syncs {
            flags.retain(|flag| !flag.starts_with("fsync "));
            flags.push("fsync no".to_owned());
        }
        if self.topology == Topology::Leaderless {
            let copies = merges.copies.map_or("all".to_owned(), |copies| copies.to_string());
            flags.extend([format!("n {copies}"), "r quorum".to_owned(), "w quorum".to_owned()]);
            flags.extend(merges.is_sloppy.then(|| "sloppy yes".to_owned()));
        }
        if merges.is_static {
            flags.retain(|flag| !flag.starts_with("mode ") && !flag.starts_with("join "));
            let members = (0..self.shards).map(|host| format!("r{host}={}", peer_address(host)));
            flags.push(format!("regions {}", members.collect::<Vec<_>>().join(",")));
        }
    }
}

fn needs_variants(defect: Defect) -> bool {
    matches!(
        defect,
        Defect::OrphansKept
            | Defect::ObservesNothing
            | Defect::ObservesAll
            | Defect::CausalOrderIgnored
            | Defect::LaneDropsWaitingRecord
            | Defect::IncrementsCountedTwice
            | Defect::ResumesTooLate
            | Defect::TransferClaimsItsEnd
            | Defect::OriginReused
            | Defect::WriteSkipsBarrier
            | Defect::ReadSkipsBarrier
            | Defect::ExpiryIsFinal
            | Defect::RelayedWritesIgnored
            | Defect::ForeignRunsPurged
            | Defect::ClockStepFollowed
    )
}
