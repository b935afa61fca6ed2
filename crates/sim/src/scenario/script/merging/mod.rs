//! Scripts for the merging modes. They run the merge workload's operations, so its checkers judge
//! them as they do a random run.

mod causality;
mod clocks;
mod documents;
mod homes;
mod majority;
mod mixed;
mod outage;
mod overlap;
mod zones;

use trefoil_clock::defect::{Defect, plant};
use trefoil_config::settings::Settings;
use trefoil_wire::resp::client::Value;

use super::Script;
use crate::invariants::{Act, merged_state};
use crate::panics;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::mergers::commands;
use crate::scenario::plan::Plan;
use crate::scenario::variants::Merges;
use crate::world::{Connection, Host, MS};

/// The quorums of a connection.
const ALONE: &str = "R 1 W 1";
const QUORUM: &str = "QUORUM";

/// An operation that has been sent.
struct Pending {
    id: usize,
    connection: Connection,
    replies: usize,
}

/// A plan with members of one node. Comparing their data would preempt the checkers.
fn plan(topology: Topology, members: usize, merges: Merges) -> Plan {
    Plan {
        nodes: members + 1,
        far_from: members + 1,
        shards: members,
        shard_size: 1,
        policy: Settings::default().policy(),
        syncs_always: topology == Topology::Leaderless,
        discovers: true,
        restart_after: MS,
        scrub_interval_s: 0,
        merges: Some(merges),
        ..Plan::draw(topology, &mut Rng::new(1))
    }
}

/// A script must pass, and must violate the guarantee once the defect is planted.
#[track_caller]
fn assert_detected(defect: Defect, guarantee: &str, form: fn() -> Script, run: fn(&mut Script)) {
    let run = |defect| {
        let mut script = form();
        plant(defect);
        run(&mut script);
        script.check_merges();
    };
    run(None);
    let result = panics::catch(|| run(Some(defect)));
    plant(None);
    let text = result.expect_err("the defect is not detected");
    assert!(text.contains(&format!("{guarantee}: ")), "{text}");
}

impl Script {
    fn regions(count: usize) -> Script {
        Script::of(plan(Topology::Regions, count, Merges::default()), Rng::new(1))
    }

    /// Delays the streams on these routes.
    pub(super) fn block(&mut self, routes: &[(Host, Host)], ms: u64) {
        let mut network = self.cluster.world.network.lock();
        for &(from, to) in routes {
            network.routes[from][to].streams_blocked_until = self.cluster.world.now + ms * MS;
        }
    }

    fn begin(&mut self, host: Host, quorums: &str, key: &str, act: Act) -> Pending {
        let connection = self.send(host, &format!("CONSISTENCY {quorums}"));
        let (world, checker) = (&self.cluster.world, &mut self.cluster.checker);
        let id = checker.begin_merged(world, host, key, act, quorums != ALONE);
        let commands = commands(id, key, act);
        connection.send(&commands);
        Pending { id, connection, replies: 1 + commands.len() }
    }

    /// Returns whether the operation succeeds within `ms`.
    fn finish(&mut self, mut pending: Pending, ms: u64) -> bool {
        let mut last = None;
        let is_answered = self.run_until(ms, |_| {
            while let Ok(Some(reply)) = pending.connection.receive() {
                (pending.replies, last) = (pending.replies - 1, Some(reply));
            }
            pending.replies == 0
        });
        let reply = last.filter(|reply| is_answered && !matches!(reply, Value::Error(_)));
        if let Some(reply) = &reply {
            self.cluster.checker.on_merged_reply(self.cluster.world.now, pending.id, reply);
        }
        // The next operation begins after this one has ended.
        self.run(1);
        reply.is_some()
    }

    fn attempt(&mut self, host: Host, quorums: &str, key: &str, act: Act, ms: u64) -> bool {
        let pending = self.begin(host, quorums, key, act);
        self.finish(pending, ms)
    }

    #[track_caller]
    fn perform(&mut self, host: Host, quorums: &str, key: &str, act: Act) {
        assert!(self.attempt(host, quorums, key, act, 3_000), "{act:?} fails: {:#?}", self.logged);
    }

    #[track_caller]
    fn wait_for_convergence(&mut self) {
        let mut missing = None;
        for _ in 0..100 {
            self.run(250);
            missing = self.cluster.complaint().or_else(|| merged_state(&self.cluster.world).err());
            if missing.is_none() {
                return;
            }
        }
        panic!("convergence: {missing:?}: {:#?}", self.logged);
    }

    #[track_caller]
    fn check_merges(&mut self) {
        self.wait_for_convergence();
        self.cluster.checker.finish(&mut self.cluster.world);
        assert_eq!(self.cluster.checker.violation(), None);
    }
}
