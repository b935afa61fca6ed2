//! What a seed decides before the run starts: the cluster's shape, its policies and the pace of
//! faults.

use trefoil_cluster::control::ControlOptions;
use trefoil_config::settings::Settings;
use trefoil_log::{Allocate, WriterOptions};
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, OnLost};

use super::Topology;
use super::variants::{ClockSteps, Merges};
use crate::invariants::Promises;
use crate::rng::Rng;
use crate::world::{
    CLIENT_PORT, Clock, Config, Host, MS, Machine, Micros, SECOND, ip_of, peer_address,
};

/// The largest drift that leases tolerate: two clocks may differ by 25 ms over a lease and the wait
/// after it, less what whole milliseconds lose.
const DRIFT_PPM_MAX: i64 = 33_000;
const DRIFT_PPM_USUAL: u64 = 200;
/// The most addresses in a `join` list.
const SEEDS_MAX: usize = 16;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) topology: Topology,
    /// The number of machines, and of shards or full regions when all machines are in use.
    pub(super) nodes: usize,
    pub(super) shards: usize,
    pub(super) shard_size: usize,
    pub(super) clients: usize,
    pub(super) policy: AckPolicy,
    /// The operator changes the policy during the run.
    pub(super) alters_policy: bool,
    /// The operator promotes nodes that may lack acknowledged writes.
    pub(super) is_reckless: bool,
    pub(super) syncs_always: bool,
    pub(super) voters: u8,
    pub(super) witness: Option<Host>,
    /// The nodes from this one on carry another region label.
    pub(super) far_from: Host,
    pub(super) is_failover_manual: bool,
    /// The operator starts with the shortest `failover-timeout`.
    pub(super) fails_over_quickly: bool,
    pub(super) max_loss: Option<u64>,
    /// All nodes list each other, and elect a founder. Otherwise the first node is the founder.
    pub(super) discovers: bool,
    pub(super) drifts_most: bool,
    pub(super) faults_for: Micros,
    /// The mean times between two faults, two of the operator's actions, and two requests of a
    /// client. With an `action_gap` of `NEVER`, the operator only repairs the cluster.
    pub(super) fault_gap: Micros,
    pub(super) action_gap: Micros,
    pub(super) request_gap: Micros,
    pub(super) restart_after: Micros,
    pub(super) focus: Option<Focus>,
    pub(super) scrub_interval_s: u64,
    /// The zone of each machine, if they have any.
    pub(super) zones: Vec<&'static str>,
    /// The number of read replicas, which are the last machines.
    pub(super) read_replicas: usize,
    pub(super) leader_zones: Option<&'static str>,
    /// A machine with another `replica-priority` than the default.
    pub(super) priority: Option<(Host, u64)>,
    /// The nodes run the timekeeper.
    pub(super) clock_steps: Option<ClockSteps>,
    pub(super) merges: Option<Merges>,
    /// A leaderless cluster keeps the default of `ordered-writes`, instead of `conditional`.
    pub(super) orders_writes: bool,
    /// Regions keep their default home. Otherwise the operator sets `HOME DEFAULT LOCAL`, and all
    /// writes merge.
    pub(super) has_default_home: bool,
    /// The operator makes most rules majority rules.
    pub(super) elects_homes: bool,
    /// A leaderless cluster without the merge workload has `n all`, instead of the default of 3.
    pub(super) stores_everything: bool,
    /// The number of zones over which leaderless nodes are spread. Unless it is 0, the clients of
    /// the mixed workload use `local_quorum`.
    pub(super) local_zones: usize,
    /// A member loses its disk at the first opportunity, and the operator has to replace it.
    pub(super) replaces_member: bool,
}

/// A fault that a run injects much more often than the others, because it does harm only in rare
/// states.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Focus {
    OldCopies,
    IsolatedLeaders,
    /// Most clients read eventually consistent data, while followers stop receiving or applying
    /// records.
    LaggingFollowers,
    /// Most clients race for the lock, while its primary is isolated. In regions, all clients
    /// use quorums.
    Races,
    /// Primaries are deposed between a write and its replication.
    Primaries,
    /// Whole zones stop, are cut off or are destroyed.
    Zones,
    /// Files are damaged. This replaces the other faults that destroy data.
    DamagedFiles,
    /// Regions are cut off or lose their leaders, while clients use homed keys.
    Homes,
    /// Leaders die with writes that no follower has, while all clients hold session tokens.
    LostWrites,
    /// Nodes die during their full syncs.
    FullSyncs,
}

impl Plan {
    pub(super) fn draw(topology: Topology, rng: &mut Rng) -> Plan {
        let (shards, shard_size) = match topology {
            Topology::Manual => (1, rng.one_of([2, 3, 3, 3, 4, 5])),
            Topology::Managed => (1, rng.one_of([3, 3, 3, 4, 5])),
            Topology::Pair => return Plan::draw_pair(rng),
            Topology::Zones => return Plan::draw_zones(rng),
            Topology::Sharded => rng.one_of([(2, 3), (3, 2)]),
            Topology::Regions => (2, 3),
            Topology::Leaderless => (rng.one_of([3, 4]), 1),
        };
        let is_merging = matches!(topology, Topology::Regions | Topology::Leaderless);
        let (nodes, is_plain) =
            (shards * shard_size + usize::from(is_merging), topology == Topology::Managed);
        let witness = (is_plain && nodes == 3 && rng.one_in(5)).then_some(2);
        let policy = match topology {
            Topology::Leaderless => Settings::default().policy(),
            _ => draw_policy(shard_size - witness.iter().len(), rng),
        };
        let bounds_loss = is_plain && policy.acks == Acks::Async;
        let max_loss = rng.one_of([None, Some(0), Some(2), Some(20)]).filter(|_| bounds_loss);
        Plan {
            topology,
            nodes,
            shards,
            shard_size,
            clients: rng.within(2..6) as usize,
            policy,
            alters_policy: rng.one_in(4) && max_loss.is_none() && !is_merging,
            is_reckless: rng.one_in(4) && !is_merging,
            // Leaderless shards move in many small steps, each of which waits for a sync.
            syncs_always: rng.one_in(3) != (topology == Topology::Leaderless),
            voters: if nodes == 5 && rng.one_in(2) { 5 } else { 3 },
            witness,
            far_from: if is_plain && rng.one_in(5) {
                rng.within(1..nodes as u64) as usize
            } else {
                nodes
            },
            is_failover_manual: is_plain && rng.one_in(10),
            fails_over_quickly: rng.one_in(2),
            max_loss,
            discovers: if is_merging { !rng.one_in(6) } else { is_plain && rng.one_in(2) },
            drifts_most: rng.one_in(2) && !is_merging,
            faults_for: rng.within(4 * SECOND..9 * SECOND),
            fault_gap: rng.within(150 * MS..SECOND),
            action_gap: rng.within(300 * MS..2_500 * MS),
            request_gap: rng.within(20 * MS..120 * MS),
            restart_after: rng.within(20 * MS..1_500 * MS),
            focus: draw_focus(topology, rng),
            scrub_interval_s: 5,
            zones: Vec::new(),
            read_replicas: 0,
            leader_zones: None,
            priority: None,
            clock_steps: None,
            merges: None,
            orders_writes: false,
            has_default_home: false,
            elects_homes: false,
            stores_everything: false,
            local_zones: 0,
            replaces_member: false,
        }
    }

    /// Two data nodes with or without a witness, whose operator leaves `acks` alone.
    fn draw_pair(rng: &mut Rng) -> Plan {
        let witness = (!rng.one_in(3)).then_some(2);
        let nodes = 2 + witness.iter().len();
        let level = AckLevel::Received;
        Plan {
            topology: Topology::Pair,
            nodes,
            shard_size: nodes,
            far_from: nodes,
            policy: AckPolicy { acks: Acks::SemiSync(1), level, on_lost: OnLost::Degrade },
            alters_policy: false,
            voters: 3,
            witness,
            max_loss: None,
            ..Plan::draw(Topology::Managed, rng)
        }
    }

    /// Three zones under `acks cross-zone`, of which one may have only a witness.
    fn draw_zones(rng: &mut Rng) -> Plan {
        let (members, witness): (&[&str], _) = match rng.below(6) {
            0 => (&["a", "b", "c"], None),
            1 | 2 => (&["a", "a", "b", "c"], None),
            3 => (&["a", "a", "b", "b", "c"], None),
            4 => (&["a", "a", "b", "b", "c", "c"], None),
            _ => (&["a", "a", "b", "b", "c"], Some(4)),
        };
        let replicas: &[&str] = match rng.below(6) {
            0 => &["b"],
            1 if members.len() < 6 => &["d", "d"],
            2 if members.len() < 5 => &["d", "d", "d"],
            _ => &[],
        };
        let (zones, plain) = ([members, replicas].concat(), Plan::draw(Topology::Managed, rng));
        Plan {
            topology: Topology::Zones,
            nodes: zones.len(),
            shard_size: zones.len(),
            far_from: zones.len(),
            policy: AckPolicy { acks: Acks::CrossZone, ..plain.policy },
            is_reckless: false,
            voters: 3,
            witness,
            is_failover_manual: false,
            max_loss: None,
            focus: Some(Focus::Zones),
            read_replicas: replicas.len(),
            leader_zones: rng.one_of([None, None, Some("a"), Some("b"), Some("b,a")]),
            priority: rng.one_of([None, None, Some((0, 0)), Some((1, 0)), Some((2, 10))]),
            zones,
            ..plain
        }
    }

    /// The same plan with damaged files, and with no other cause for the loss of a write.
    pub(super) fn with_damage(self) -> Plan {
        let focus = Some(Focus::DamagedFiles);
        Plan { focus, scrub_interval_s: 2, is_reckless: false, max_loss: None, ..self }
    }

    /// The same plan with failovers that lose acknowledged writes.
    pub(super) fn with_lost_writes(self) -> Plan {
        Plan {
            focus: Some(Focus::LostWrites),
            policy: AckPolicy { acks: Acks::Async, ..self.policy },
            alters_policy: false,
            max_loss: None,
            ..self
        }
    }

    pub(super) fn damages_files(&self) -> bool {
        self.focus == Some(Focus::DamagedFiles)
    }

    /// Whether the nodes have a `node-name`, so that one with an empty disk replaces its
    /// predecessor by itself. This holds in a third of the runs.
    pub(super) fn has_names(&self) -> bool {
        self.is_managed() && self.faults_for.is_multiple_of(3) && !self.replaces_member
    }

    /// Whether clients also connect through a proxy. This holds in half of the runs.
    pub(super) fn has_proxy(&self) -> bool {
        self.faults_for.is_multiple_of(2)
    }

    /// The flags of a proxy whose seeds are the nodes of the first shard or region, or all
    /// leaderless nodes.
    pub(super) fn proxy_flags(&self, rng: &mut Rng) -> Vec<String> {
        let is_leaderless = self.topology == Topology::Leaderless;
        let hosts = 0..if is_leaderless { self.nodes } else { self.shard_size };
        let seeds: Vec<_> = hosts.map(|it| peer_address(it).to_string()).collect();
        let uses_replica = self.topology != Topology::Sharded && !is_leaderless && rng.one_in(2);
        vec![
            format!("cluster-peers {}", seeds.join(",")),
            format!("read-from {}", if uses_replica { "replica" } else { "leader" }),
        ]
    }

    pub(super) fn is_read_replica(&self, host: Host) -> bool {
        host >= self.nodes - self.read_replicas
    }

    pub(super) fn hosts_in(&self, zone: &str) -> Vec<Host> {
        (0..self.zones.len()).filter(|host| self.zones[*host] == zone).collect()
    }

    /// A sharded cluster of this size and one spare shard, with steady clocks.
    pub(super) fn idle(shards: usize, rng: &mut Rng) -> Plan {
        Plan {
            nodes: 3 * (shards + 1),
            shards: shards + 1,
            shard_size: 3,
            voters: 3,
            far_from: 3 * (shards + 1),
            drifts_most: false,
            scrub_interval_s: 0,
            ..Plan::draw(Topology::Sharded, rng)
        }
    }

    pub(super) fn is_managed(&self) -> bool {
        self.topology != Topology::Manual
    }

    pub(super) fn is_merging(&self) -> bool {
        matches!(self.topology, Topology::Regions | Topology::Leaderless)
    }

    /// The number of machines that the operator adds later.
    pub(super) fn spare_nodes(&self) -> usize {
        if self.topology == Topology::Sharded {
            self.shard_size
        } else {
            usize::from(self.is_merging())
        }
    }

    /// The voters of a healthy cluster. Without a witness, only the leader of a pair votes.
    pub(super) fn voting_nodes(&self) -> usize {
        if self.nodes == 2 { 1 } else { self.voters.into() }
    }

    /// The number of nodes with data in a shard.
    pub(super) fn data_nodes(&self) -> usize {
        self.shard_size - self.witness.iter().len() - self.read_replicas
    }

    pub(super) fn promises(&self) -> Promises {
        // Under REPLICAOF, the operator may promote a follower that the leader has dropped.
        let waits = self.policy.acks != Acks::Async
            && (self.is_managed() || self.policy.on_lost == OnLost::Block);
        Promises {
            is_managed: self.is_managed(),
            is_sharded: self.topology == Topology::Sharded,
            is_merging: self.is_merging(),
            has_lone_members: self.shard_size == 1,
            has_quorums: self.topology == Topology::Leaderless,
            has_homes: self.has_homes(),
            elects_homes: self.elects_homes,
            forwards_between_regions: self.has_default_home,
            keeps_commits: true,
            witness: self.witness,
            is_always_strict: waits && !self.alters_policy && !self.is_merging(),
            syncs_always: self.syncs_always,
            ..Promises::default()
        }
    }

    /// How many copies of a committed record may be destroyed.
    pub(super) fn losses_max(&self) -> u64 {
        match self.policy.acks {
            Acks::SemiSync(k) if !self.alters_policy => k.into(),
            _ => 1,
        }
    }

    /// How long the cluster may take to form, to heal after the last fault, and to converge after
    /// the last write.
    pub(super) fn stage_timeout(&self) -> Micros {
        if self.topology == Topology::Leaderless { 120 * SECOND } else { 30 * SECOND }
    }

    /// How much two clocks can disagree about a duration.
    pub(super) fn drift_over(&self, duration: Micros) -> Micros {
        4 * MS + duration * 2 * DRIFT_PPM_MAX as u64 / 1_000_000
    }

    pub(super) fn machines(&self, rng: &mut Rng) -> Vec<Machine> {
        let mut config = Config {
            flags: vec![
                format!("fsync {}", if self.syncs_always { "always" } else { "everysec" }),
                format!("repl-timeout {}", rng.one_of([1, 2, 10])),
                format!("session-wait {}", rng.one_of([0, 100, 100])),
                format!("failover-per-minute-max {}", rng.within(3..9)),
                format!("scrub-interval {}", self.scrub_interval_s),
            ],
            workers: 1,
            log: WriterOptions {
                segment_bytes: 2_048 << rng.below(5),
                buffer_bytes: 1_024 << rng.below(6),
                allocate: if self.syncs_always { Allocate::ZeroFill } else { Allocate::Fallocate },
                ..WriterOptions::default()
            },
            writes_inline: rng.one_in(2),
            has_long_commands: false,
            retained_bytes_max: 2_048 << rng.below(7),
            transfer_shift: rng.within(8..13) as u8,
            control: control_timing(rng),
        };
        if self.topology == Topology::Sharded {
            // Its few learners then get heartbeats as those of a large cluster do.
            config.control.learners_per_round = 1;
        }
        let sync_time = rng.one_of([MS / 2, 2 * MS, 10 * MS]);
        let machine = |host| {
            let mut config = Config { workers: rng.within(1..3) as usize, ..config.clone() };
            config.flags.extend(self.flags_of(host));
            Machine::new(config, self.draw_clock(rng), sync_time)
        };
        (0..self.nodes).map(machine).collect()
    }

    fn flags_of(&self, host: Host) -> Vec<String> {
        let mut flags = vec![format!("peer {}", peer_address(host))];
        flags.extend(self.has_names().then(|| format!("node-name n{host}")));
        if !self.is_managed() {
            flags.extend((host > 0).then(|| format!("replicaof {} {CLIENT_PORT}", ip_of(0))));
            return flags;
        }
        if self.is_merging() {
            let mode =
                if self.topology == Topology::Regions { "multi-leader" } else { "leaderless" };
            flags.extend([format!("mode {mode}"), format!("region r{}", host / self.shard_size)]);
            flags.extend(host.checked_rem(self.local_zones).map(|zone| format!("zone z{zone}")));
            // A zone then has two copies, so that its plain writes survive the loss of one.
            flags.extend((self.local_zones == 2).then(|| "n 4".to_owned()));
            flags.extend((self.discovers || host > 0).then(|| self.join_flag()));
            return flags;
        }
        flags.push(format!("region {}", if host < self.far_from { "near" } else { "far" }));
        flags.extend((self.witness == Some(host)).then(|| "member-kind witness".to_owned()));
        flags.extend(self.is_read_replica(host).then(|| "member-kind read-replica".to_owned()));
        flags.extend(self.zones.get(host).map(|zone| format!("zone {zone}")));
        let priority = self.priority.filter(|(of, _)| *of == host);
        flags.extend(priority.map(|(_, priority)| format!("replica-priority {priority}")));
        if self.shards > 1 {
            flags.push(format!("shards {}", self.shards - 1));
            flags.push(format!("shard-size {}", self.shard_size));
            flags.push(format!("shard {}", host / self.shard_size));
            flags.push("shard-routing forward".to_owned());
        }
        flags.extend((self.discovers || host > 0).then(|| self.join_flag()));
        flags
    }

    pub(super) fn join_flag(&self) -> String {
        (0..self.nodes - self.spare_nodes())
            .take(SEEDS_MAX)
            .fold("join".to_owned(), |flag, host| format!("{flag} {}", peer_address(host)))
    }

    pub(super) fn draw_clock(&self, rng: &mut Rng) -> Clock {
        let usual = rng.below(2 * DRIFT_PPM_USUAL) as i64 - DRIFT_PPM_USUAL as i64;
        let extreme = rng.one_of([DRIFT_PPM_MAX, -DRIFT_PPM_MAX, usual]);
        Clock {
            drift_ppm: if self.drifts_most { extreme } else { usual },
            initial_uptime_ms: rng.within(1_000..1_000_000),
            offset_ms: rng.below(50) as i64,
            ..Clock::default()
        }
    }
}

pub(super) fn draw_policy(data_nodes: usize, rng: &mut Rng) -> AckPolicy {
    let semi_sync = Acks::SemiSync(if data_nodes > 3 && rng.one_in(3) { 2 } else { 1 });
    AckPolicy {
        acks: rng.one_of([Acks::Async, semi_sync, semi_sync, Acks::Sync]),
        level: rng.one_of([
            AckLevel::Received,
            AckLevel::Flushed,
            AckLevel::Flushed,
            AckLevel::Applied,
        ]),
        on_lost: if rng.one_in(4) { OnLost::Degrade } else { OnLost::Block },
    }
}

/// The lease and the failure detection have their real timers. Those that take minutes are
/// shortened.
fn control_timing(rng: &mut Rng) -> ControlOptions {
    let compact_entries = rng.one_of([8, 64, 512]);
    let mut options =
        ControlOptions { request_ms: 3_000, compact_entries, ..ControlOptions::default() };
    let controller = &mut options.controller;
    controller.handover_ms = rng.within(200..1_000);
    controller.handover_slack_ms = 100;
    controller.transfer_ms = 1_000;
    controller.return_ms = 300;
    // Ordinary faults then move votes, so that other faults hit joint configurations.
    controller.alive_ms = rng.one_of([500, 1_000, 2_000]);
    controller.dead_ms = rng.within(2_000..6_000);
    controller.record_synced_ms = rng.within(300..1_800);
    controller.flap_hold_ms = 300;
    controller.flap_hold_max_ms = 1_500;
    controller.flap_window_ms = 5_000;
    options
}

fn draw_focus(topology: Topology, rng: &mut Rng) -> Option<Focus> {
    match topology {
        Topology::Managed if rng.one_in(3) => {
            Some(rng.one_of([Focus::OldCopies, Focus::IsolatedLeaders]))
        }
        Topology::Sharded if rng.one_in(4) => Some(Focus::LaggingFollowers),
        Topology::Leaderless | Topology::Regions if rng.one_in(3) => Some(Focus::Races),
        _ => None,
    }
}
