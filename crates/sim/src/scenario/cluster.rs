//! The cluster of a run: the world, the checker that watches it, and the supervisor that restarts
//! its processes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use trefoil_clock::{NodeId, ShardId};
use trefoil_log::FaultDisk;
use trefoil_replica::storage::identity;

use super::plan::Plan;
use crate::invariants::Checker;
use crate::world::{CLIENT_PORT, Exit, Host, Micros, NEVER, World, ip_of};

/// A follower is detached by giving it a leader that does not exist.
pub(super) const NOWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// What faults, clients and the operator act on.
pub(super) struct Cluster {
    pub(super) plan: Plan,
    pub(super) world: World,
    pub(super) checker: Checker,
    /// When each machine's process starts next.
    pub(super) start_at: Vec<Micros>,
    /// The leader that the operator has chosen, under REPLICAOF.
    pub(super) intended: Host,
    /// The shard that each machine was last told to join.
    pub(super) shard_of: Vec<ShardId>,
    /// The machines that wait, empty, for a new shard.
    pub(super) parked: BTreeSet<Host>,
    /// The errors of the nodes that have exited on damaged files, and wait for the operator.
    pub(super) refusals: BTreeMap<Host, String>,
}

impl Cluster {
    pub(super) fn new(plan: Plan, mut world: World) -> Cluster {
        world.machines = plan.machines(&mut world.rng);
        world.machines.iter_mut().for_each(|machine| plan.equip(machine));
        let mut network = world.network.lock();
        network.window_bytes = world.rng.one_of([512, 4_096, 1 << 20, 1 << 20]);
        network.datagram_losses = world.rng.one_of([0, 0, 5, 20]);
        drop(network);
        let start_at = world.hosts().map(|_| world.rng.below(plan.restart_after)).collect();
        let mut checker = Checker::default();
        checker.promises = plan.promises();
        let shard_of = world.hosts().map(|host| ShardId((host / plan.shard_size) as u32)).collect();
        let spare = plan.nodes - plan.spare_nodes()..plan.nodes;
        let mut cluster = Cluster {
            plan,
            world,
            checker,
            start_at,
            intended: 0,
            shard_of,
            parked: BTreeSet::new(),
            refusals: BTreeMap::new(),
        };
        spare.for_each(|host| cluster.park(host));
        cluster
    }

    /// Starts a proxy for a cluster that has formed, and returns its host.
    pub(super) fn start_proxy(&mut self) -> Host {
        let rng = &mut self.world.rng;
        let (flags, clock) = (self.plan.proxy_flags(rng), self.plan.draw_clock(rng));
        self.checker.on_proxy_added();
        self.world.add_proxy(flags, clock)
    }

    /// Why the proxy is unready, if there is one and it is.
    pub(super) fn proxy_complaint(&self) -> Option<String> {
        self.world.proxy.as_ref()?.complaint(self.world.now)
    }

    /// The machines that are meant to run.
    pub(super) fn active_hosts(&self) -> impl Iterator<Item = Host> + '_ {
        self.world.hosts().filter(|host| !self.parked.contains(host))
    }

    /// Keeps a machine without a process stopped.
    pub(super) fn park(&mut self, host: Host) {
        self.parked.insert(host);
        self.start_at[host] = NEVER;
    }

    /// Starts a parked machine as a node of `shard`.
    pub(super) fn unpark(&mut self, host: Host, shard: ShardId) {
        self.parked.remove(&host);
        self.shard_of[host] = shard;
        for flag in &mut self.world.machines[host].config.flags {
            if flag.starts_with("shard ") {
                *flag = format!("shard {}", shard.0);
            }
        }
        self.restart_later(host);
    }

    /// Records a fault or an action in the trace and in the coverage.
    pub(super) fn note(&mut self, what: &'static str, host: Host) {
        self.world.coverage.note(what);
        self.world.trace(format_args!("*** {what}: n{host}"));
    }

    pub(super) fn any_host(&mut self) -> Host {
        let hosts: Vec<Host> = self.active_hosts().collect();
        *self.world.rng.pick(&hosts).expect("a cluster has nodes")
    }

    pub(super) fn is_running(&self, host: Host) -> bool {
        self.world.machines[host].node().is_some()
    }

    pub(super) fn has_lease(&self, host: Host) -> bool {
        let machine = &self.world.machines[host];
        let now_ms = machine.clock.uptime_ms(self.world.now);
        machine.node().is_some_and(|node| node.replica.control_plane.lease.is_valid_at(now_ms))
    }

    /// The id in a machine's data directory.
    pub(super) fn node_id(&self, host: Host) -> Option<NodeId> {
        if self.checker.damaged_files(host).any(|name| name == "node.id") {
            return self.checker.last_node(host);
        }
        Some(identity::read(&self.world.machines[host].disk).ok()??.node)
    }

    pub(super) fn host_of(&self, node: NodeId) -> Option<Host> {
        self.world.hosts().find(|host| self.node_id(*host) == Some(node))
    }

    /// The node that leads a shard or a region in the newest epoch.
    pub(super) fn leader_of(&self, shard: ShardId) -> Option<Host> {
        let hosts = self.world.hosts().filter(|host| self.shard_of[*host] == shard);
        let nodes = hosts.filter_map(|host| Some((host, self.world.machines[host].node()?)));
        let leaders = nodes.filter(|(_, node)| node.replica.replication.is_leading());
        leaders.max_by_key(|(_, node)| node.replica.replication.epoch()).map(|(host, _)| host)
    }

    /// The region of a node, or of the proxy, which is in the first one.
    pub(super) fn region_of(&self, host: Host) -> ShardId {
        self.shard_of.get(host).copied().unwrap_or(ShardId(0))
    }

    /// The leader of a node's shard, or else the node.
    pub(super) fn leader_near(&self, host: Host) -> Host {
        self.leader_of(self.shard_of[host]).unwrap_or(host)
    }

    /// Starts the processes that are due.
    pub(super) fn start_due(&mut self) {
        for host in self
            .world
            .hosts()
            .filter(|host| self.start_at[*host] <= self.world.now)
            .collect::<Vec<_>>()
        {
            self.start_at[host] = NEVER;
            self.world.start(host);
        }
    }

    fn restart_later(&mut self, host: Host) {
        self.start_at[host] =
            self.world.now + 1 + self.world.rng.below(2 * self.plan.restart_after);
    }

    pub(super) fn kill(&mut self, host: Host) {
        self.checker.kill(&mut self.world, host);
        self.restart_later(host);
    }

    pub(super) fn power_off(&mut self, host: Host) {
        self.checker.promises.has_lost_power = true;
        self.checker.power_off(&mut self.world, host);
        self.restart_later(host);
    }

    /// Replaces a machine's disk. It then joins the others, as the manual says.
    pub(super) fn replace_disk(&mut self, host: Host, disk: FaultDisk) {
        self.checker.promises.lost.extend(self.node_id(host));
        self.world.power_off(host);
        self.checker.on_disk_lost(host);
        self.restart_later(host);
        // Any other node may be a former leader that does not know of its replacement.
        let leader = if host == self.intended { NOWHERE } else { ip_of(self.intended) };
        let machine = &mut self.world.machines[host];
        machine.disk = disk;
        machine.plan_disk(|faults| *faults = Default::default());
        machine
            .config
            .flags
            .retain(|flag| !flag.starts_with("join") && !flag.starts_with("replicaof"));
        let is_whole_member = self.plan.shard_size == 1 || host + 1 == self.plan.nodes;
        if self.plan.is_merging() && is_whole_member {
            // A member's name is never used again.
            machine.config.flags.retain(|flag| !flag.starts_with("region "));
            machine.config.flags.push(format!("region r{host}-{}", machine.boots));
        }
        machine.config.flags.push(match self.plan.is_managed() {
            true => self.plan.join_flag(),
            false => format!("replicaof {leader} {CLIENT_PORT}"),
        });
        if self.plan.has_static_list() {
            self.retire_from_static_list(host);
        }
    }

    /// Handles a process that has ended by itself. An injected fault must explain its error.
    pub(super) fn on_exit(&mut self, host: Host, exit: &Exit) {
        let machine = &self.world.machines[host];
        let has_failed_sync =
            machine.disk_faults.fail_sync.is_some_and(|at| at <= machine.disk.syncs_done());
        let disk_full = io::Error::from(io::ErrorKind::StorageFull).to_string();
        // A log without space may fail a start or a shutdown, but a serving node must go on.
        let may_lack_space = machine.disk_faults.capacity_bytes.is_some() && !machine.is_serving();
        match exit {
            _ if has_failed_sync => self.power_off(host),
            Exit::Stopped => self.kill(host),
            Exit::Failed(_) if machine.is_cut_off() => self.kill(host),
            Exit::Failed(error)
                if error.contains(&disk_full)
                    || (may_lack_space && error.contains("the disk is full")) =>
            {
                self.note("exits on a full disk", host);
                self.kill(host);
            }
            Exit::Failed(error)
                if error.contains("log repair") && self.checker.is_damaged(host) =>
            {
                self.note("exits on damaged files", host);
                self.checker.kill(&mut self.world, host);
                self.refusals.insert(host, error.clone());
            }
            Exit::Failed(error) if error.contains("removed") && host + 1 == self.plan.nodes => {
                self.kill(host);
            }
            Exit::Failed(error) if error.contains("fenced") && self.checker.promises.is_forced => {
                self.note("old members fenced", host);
                self.replace_disk(host, FaultDisk::new());
            }
            Exit::Failed(error)
                if error.contains("with an empty directory")
                    && self
                        .node_id(host)
                        .is_some_and(|it| self.checker.promises.restored.contains(&it)) =>
            {
                self.replace_disk(host, FaultDisk::new());
            }
            Exit::Failed(error) => {
                self.checker.fail("exit", format!("n{host} fails without a fault: {error}"));
            }
        }
    }
}
