//! Scripted runs: a test decides each fault and command, and the checkers watch as in a random run.

mod bounded_reads;
mod changes_feed;
mod crashes;
mod damaged_files;
mod deposed_primary;
mod discarded_runs;
mod failover;
mod forwarding;
mod half_broken_links;
mod in_doubt;
mod lagging_slots;
mod lost_records;
mod merging;
mod migration;
mod partial;
mod placement;
mod proxy;
mod quorums;
mod recovery;
mod replicaof;
mod voters;

use trefoil_clock::{NodeId, ShardId};
use trefoil_cluster::control::ControlOptions;

use super::Topology;
use super::cluster::Cluster;
use super::plan::Plan;
use crate::rng::Rng;
use crate::world::{Connection, Exit, Happening, Host, Keep, MS, NEVER, Thread, World, words};

/// A cluster of three nodes with the default timers. Nothing restarts unless the test says so.
struct Script {
    cluster: Cluster,
    /// The log messages and exit errors since the cluster has formed.
    logged: Vec<(Host, String)>,
    /// A part of the error with which a node may exit. Any other failure fails the test.
    expected_exit: Option<&'static str>,
}

impl Script {
    /// Three data nodes, of which n0 leads.
    fn new(seed: u64) -> Script {
        Script::with_witness(seed, None)
    }

    fn with_witness(seed: u64, witness: Option<Host>) -> Script {
        let mut rng = Rng::new(seed);
        let plan = Plan {
            nodes: 3,
            shard_size: 3,
            far_from: 3,
            voters: 3,
            witness,
            discovers: false,
            drifts_most: false,
            syncs_always: false,
            restart_after: MS,
            ..Plan::draw(Topology::Managed, &mut rng)
        };
        Script::of(plan, rng)
    }

    fn of(plan: Plan, rng: Rng) -> Script {
        let mut cluster = Cluster::new(plan, World::new(rng, Keep::Hash));
        cluster.world.network.lock().datagram_losses = 0;
        for machine in &mut cluster.world.machines {
            machine.config.control = ControlOptions::default();
        }
        let mut script = Script { cluster, logged: Vec::new(), expected_exit: None };
        script.wait(10_000, |it| it.cluster.complaint().is_none());
        // The Raft leadership moves away from the shard's leader.
        script.run(9_000);
        if script.cluster.world.node_at(0).is_some_and(|it| script.cluster.has_unwanted_home(it)) {
            assert_eq!(script.call(0, "HOME DEFAULT LOCAL"), "OK");
        }
        script.run(1_000);
        assert_eq!(script.cluster.unsettled_default_home(), None);
        script.logged.clear();
        script
    }

    /// Runs the world for `ms`, or until `is_done`. Returns whether it ended early.
    fn run_until(&mut self, ms: u64, mut is_done: impl FnMut(&Script) -> bool) -> bool {
        let end = self.cluster.world.now + ms * MS;
        while !is_done(self) {
            let cluster = &mut self.cluster;
            match cluster.world.step(cluster.start_at.iter().copied().fold(end, u64::min)) {
                Happening::Ran(host, thread) => {
                    cluster.checker.on_step(&mut cluster.world, host, thread);
                    if cluster.world.machines[host].is_cut_off() {
                        self.kill(host);
                    }
                }
                Happening::Logged(host, message) => {
                    cluster.checker.on_logged(host, &message);
                    self.logged.push((host, message));
                }
                Happening::Exited(host, exit) => {
                    if let Exit::Failed(error) = &exit {
                        let is_expected = self.expected_exit.is_some_and(|it| error.contains(it));
                        assert!(is_expected, "n{host} exits unexpectedly: {error}");
                    }
                    self.logged.push((host, format!("{exit:?}")));
                    self.kill(host);
                }
                Happening::Readable(_) => {}
                Happening::Timeout if cluster.world.now >= end => return false,
                Happening::Timeout => cluster.start_due(),
            }
            assert_eq!(self.cluster.checker.violation(), None, "{:#?}", self.logged);
        }
        true
    }

    fn run(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    #[track_caller]
    fn wait(&mut self, ms: u64, is_done: impl FnMut(&Script) -> bool) {
        assert!(self.run_until(ms, is_done), "timed out: {:#?}", self.logged);
    }

    #[track_caller]
    fn wait_for_log(&mut self, ms: u64, host: Host, text: &str) {
        self.wait(ms, |it| it.has_logged(host, text));
    }

    fn has_logged(&self, host: Host, text: &str) -> bool {
        self.logged.iter().any(|(by, message)| *by == host && message.contains(text))
    }

    /// Waits until a node other than `former` leads with a lease, and returns it.
    #[track_caller]
    fn wait_for_successor(&mut self, ms: u64, former: Host) -> Host {
        self.wait(ms, |it| it.leader().is_some_and(|host| host != former));
        self.leader().expect("the wait has ended")
    }

    /// The node that leads with a lease.
    fn leader(&self) -> Option<Host> {
        self.cluster.leader_of(ShardId(0)).filter(|host| self.cluster.has_lease(*host))
    }

    /// The Raft leader, and the follower that is not the Raft leader.
    fn followers(&self) -> (Host, Host) {
        let raft_leader = self.cluster.checker.agreed.newest().and_then(|view| view.raft_leader);
        let host = raft_leader.and_then(|node| self.cluster.host_of(node));
        let host = host.filter(|host| *host != 0).expect("a follower leads the control plane");
        (host, 3 - host)
    }

    fn id(&self, host: Host) -> NodeId {
        self.cluster.node_id(host).expect("the node has started")
    }

    /// Sends a command on a new connection.
    fn send(&self, host: Host, line: &str) -> Connection {
        let connection = Connection::open(&self.cluster.world.network, host, 0);
        connection.send(&[words(line)]);
        connection
    }

    /// Waits for a reply, and returns it in its debug form.
    #[track_caller]
    fn reply(&mut self, ms: u64, connection: &mut Connection) -> String {
        let mut reply = None;
        self.wait(ms, |_| {
            reply = connection.receive().expect("the connection stays open");
            reply.is_some()
        });
        let reply = reply.expect("the wait has ended");
        reply.as_bytes().map_or(format!("{reply:?}"), |it| String::from_utf8_lossy(it).into())
    }

    #[track_caller]
    fn call(&mut self, host: Host, line: &str) -> String {
        let mut connection = self.send(host, line);
        self.reply(15_000, &mut connection)
    }

    fn kill(&mut self, host: Host) {
        self.cluster.kill(host);
        self.cluster.start_at[host] = NEVER;
    }

    fn start(&mut self, host: Host) {
        self.cluster.start_at[host] = self.cluster.world.now;
    }

    fn pause(&mut self, host: Host, ms: u64) {
        let until = self.cluster.world.now + ms * MS;
        self.cluster.world.machines[host].stall(&Thread::ALL, until);
    }

    /// Cuts a node off from the others, which its clients still reach.
    fn isolate(&mut self, host: Host, ms: u64) {
        let until = self.cluster.world.now + ms * MS;
        super::nemesis::isolate_until(&mut self.cluster, host, until);
    }
}
