//! P11 and P18 while a member is absent: its peers purge the tombstones that it cannot need, and
//! no others.

use trefoil_clock::defect::Defect;

use super::{ALONE, QUORUM, Script, assert_detected, plan};
use crate::invariants::Act;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::variants::Merges;
use crate::world::{Host, MS, START_MS};

const KEY: &str = "m:{key}";
const ABSENT: Host = 2;
/// Long enough for a silent link to be closed, and its peer to count as absent.
const NOTICED_MS: u64 = 14_000;
/// Longer than any script's outage.
const LONG_MS: u64 = 600_000;

fn three_regions() -> Script {
    Script::regions(3)
}

fn leaderless(nodes: usize, copies: Option<usize>) -> Script {
    let merges = Merges { copies, is_static: true, ..Merges::default() };
    Script::of(plan(Topology::Leaderless, nodes, merges), Rng::new(1))
}

impl Script {
    fn cut(&mut self, hosts: &[Host], ms: u64) {
        hosts.iter().for_each(|&host| self.block(&[(host, ABSENT), (ABSENT, host)], ms));
    }

    fn deadline_in(&self, ms: u64) -> u64 {
        START_MS + self.cluster.world.now / MS + ms
    }

    /// The number of keys with CRDT metadata on each node but the absent one.
    fn unsettled(&self) -> Vec<usize> {
        let machines = self.cluster.world.machines.iter().enumerate();
        let nodes = machines.filter(|(host, _)| *host != ABSENT).filter_map(|(_, it)| it.node());
        nodes.map(|node| node.replica.keyspace.unsettled()).collect()
    }

    /// Creates keys that expire and counters that are deleted, until they have left nothing.
    #[track_caller]
    fn churn(&mut self, round: usize) {
        let before = self.unsettled();
        for number in 0..20 {
            let name = format!("{round}:{number}");
            for line in [
                format!("SET string:{name} value PX 300"),
                format!("HSET hash:{name} field value"),
                format!("PEXPIRE hash:{name} 300"),
                format!("INCR limiter:{name}"),
                format!("PEXPIRE limiter:{name} 300"),
                format!("INCR counter:{name}"),
                format!("DEL counter:{name}"),
            ] {
                let reply = self.call(number % 2, &line);
                assert!(!reply.starts_with("Error"), "{line}: {reply}");
            }
        }
        self.wait(10_000, |it| it.unsettled().iter().zip(&before).all(|(now, then)| now <= then));
    }

    fn has_had_state_transfer(&self) -> bool {
        let node = self.cluster.world.machines[ABSENT].node().expect("it runs");
        let merging = &node.replica.merging;
        merging.map().others().any(|peer| merging.link(peer).states > 0)
    }

    /// Makes the metadata of all writes visible to the search, as an outage under `maxmemory` does.
    fn limit_memory(&mut self, hosts: usize) {
        (0..hosts).for_each(|host| assert_eq!(self.call(host, "CONFIG SET maxmemory 1gb"), "OK"));
    }
}

#[test]
fn expired_keys_and_deleted_counters_leave_nothing_even_after_a_survivor_restarts() {
    let forms = [(three_regions(), 3), (leaderless(3, None), 3), (leaderless(4, Some(3)), 4)];
    for (mut script, hosts) in forms {
        script.limit_memory(hosts);
        script.kill(ABSENT);
        script.run(NOTICED_MS);
        script.churn(0);
        script.kill(1);
        script.start(1);
        script.run(NOTICED_MS);
        assert_eq!(script.call(1, "CONFIG SET maxmemory 1gb"), "OK");
        script.churn(1);
        script.start(ABSENT);
        script.check_merges();
        assert_eq!(script.call(ABSENT, "DBSIZE"), "Integer(0)");
    }
}

#[test]
fn a_region_that_reaches_all_others_purges_for_them() {
    let mut script = three_regions();
    script.limit_memory(3);
    script.cut(&[0], LONG_MS);
    script.run(NOTICED_MS);
    script.churn(0);
    script.cut(&[0], 0);
    script.check_merges();
}

/// Region 1 relays a key to the absent region, which then loses that link too and renews the key.
fn renew_a_relayed_key(script: &mut Script) {
    script.cut(&[0], LONG_MS);
    script.run(NOTICED_MS);
    let deadline_ms = script.deadline_in(1_500);
    script.perform(0, ALONE, KEY, Act::Create { deadline_ms });
    script.run(500);
    script.cut(&[1], LONG_MS);
    script.perform(ABSENT, ALONE, KEY, Act::Extend);
    script.run(NOTICED_MS);
    assert_eq!(script.call(0, &format!("EXISTS {KEY}")), "Integer(0)");
    (0..2).for_each(|_| script.cover_log(&[0, 1], 1_000));
    script.cut(&[0, 1], 0);
    script.wait_for_convergence();
    assert!(script.has_had_state_transfer());
}

#[test]
fn detects_a_purge_of_an_expiry_that_the_absent_region_needs() {
    assert_detected(Defect::RelayedWritesIgnored, "P18", three_regions, renew_a_relayed_key);
}

#[test]
fn a_leaderless_node_keeps_a_key_that_it_renewed_while_it_was_cut_off() {
    let mut script = leaderless(3, None);
    script.perform(0, QUORUM, "m:{other}", Act::Set);
    renew_a_relayed_key(&mut script);
    script.check_merges();
    assert_eq!(script.call(0, &format!("SCARD {KEY}")), "Integer(2)");
}

#[test]
fn detects_a_purge_of_a_run_that_the_absent_region_continues() {
    assert_detected(Defect::ForeignRunsPurged, "P11", three_regions, |script| {
        script.limit_memory(3);
        // It must not learn that the others have its increment, or it would start another run.
        script.block(&[(0, ABSENT), (1, ABSENT)], LONG_MS);
        assert_eq!(script.call(ABSENT, "INCR counter"), "Integer(1)");
        script.run(300);
        script.cut(&[0, 1], LONG_MS);
        assert_eq!(script.call(0, "DEL counter"), "Integer(1)");
        assert_eq!(script.call(ABSENT, "INCRBY counter 4"), "Integer(5)");
        script.run(NOTICED_MS);
        script.cut(&[0, 1], 0);
        script.wait_for_convergence();
        assert_eq!(script.call(0, "GET counter"), "4", "P11: an increment is lost");
    });
}
