//! P24: a home that a majority elects outlasts the loss of any one of three regions.

use trefoil_clock::ShardId;
use trefoil_clock::defect::Defect;
use trefoil_wire::resp::client::Value;

use super::{Script, assert_detected};
use crate::rng::Rng;
use crate::scenario::homes::{inactive_rule, separate_regions};
use crate::scenario::nemesis::partition_until;
use crate::scenario::plan::Plan;
use crate::world::{Connection, Host, MS, Thread, words};

const OUTAGE_MS: u64 = 9_000;
/// The longest that the other regions may go without an id, in simulated time.
const PAUSE_MS_MAX: u64 = 5_000;

fn text_of(reply: &Value) -> String {
    String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into()
}

fn three_regions() -> Script {
    Script::with_majority(1)
}

/// A client that keeps drawing ids and pushing them on a list, in one script.
struct Counter {
    host: Host,
    connection: Connection,
    /// When it last got an id.
    served_at: u64,
}

/// The ids that all clients have got, and their errors.
#[derive(Default)]
struct Drawn {
    ids: Vec<i64>,
    errors: Vec<String>,
}

const DRAW: &str = "EVAL return(redis.call('RPUSH',KEYS[2],redis.call('INCR',KEYS[1]))) 2 id ids";

impl Script {
    /// Three regions 150 ms apart, which sync only once a second. A majority prefers `r0`.
    fn with_majority(nodes: usize) -> Script {
        let mut rng = Rng::new(1);
        let plan = Plan {
            syncs_always: false,
            discovers: true,
            restart_after: MS,
            scrub_interval_s: 0,
            elects_homes: true,
            ..Plan::draw_homes(3, nodes, &mut rng)
        };
        let mut script = Script::of(plan, rng);
        separate_regions(&script.cluster, 75 * MS);
        for rule in ["HOME DEFAULT r0 MAJORITY", "HOME SET h: r0 MAJORITY"] {
            assert_eq!(script.call(0, rule), "OK");
        }
        script.wait_for_preferred();
        script
    }

    #[track_caller]
    fn wait_for_preferred(&mut self) {
        self.wait(30_000, |it| inactive_rule(&it.cluster).is_none());
    }

    fn hosts_of(&self, region: u32) -> Vec<Host> {
        let founders = 0..self.cluster.plan.nodes - 1;
        founders.filter(|it| self.cluster.region_of(*it) == ShardId(region)).collect()
    }

    /// Draws ids through `hosts` for `ms`, and takes each step of `fault` after a second. Returns
    /// the longest pause of any client, in milliseconds.
    fn draw(
        &mut self,
        hosts: &[Host],
        ms: u64,
        drawn: &mut Drawn,
        fault: impl FnOnce(&mut Script),
    ) -> u64 {
        let served_at = self.cluster.world.now;
        let start =
            |host: &Host| Counter { host: *host, connection: self.send(*host, DRAW), served_at };
        let mut counters = Vec::from_iter(hosts.iter().map(start));
        let (mut fault, mut longest) = (Some(fault), 0);
        while !counters.is_empty() {
            self.run(5);
            let now = self.cluster.world.now;
            if let Some(fault) = fault.take_if(|_| now >= served_at + 1_000 * MS) {
                fault(self);
            }
            let goes_on = now < served_at + ms * MS;
            counters.retain_mut(|counter| {
                assert!(now < counter.served_at + 30_000 * MS, "n{} hangs", counter.host);
                let Some(reply) = counter.connection.receive().expect("it stays open") else {
                    return true;
                };
                match reply.as_integer() {
                    Some(id) => drawn.ids.push(id),
                    None => drawn.errors.push(format!("n{}: {}", counter.host, text_of(&reply))),
                }
                longest = longest.max(now - counter.served_at);
                if !reply.is_error() {
                    counter.served_at = now;
                }
                if goes_on {
                    counter.connection.send(&[words(DRAW)]);
                }
                goes_on
            });
        }
        longest / MS
    }

    /// No id was drawn twice or lost, and no script has run in part.
    #[track_caller]
    fn check_ids(&mut self, drawn: &mut Drawn) {
        self.wait_for_preferred();
        drawn.ids.sort_unstable();
        assert!(drawn.ids.is_sorted_by(|a, b| a < b), "P24: an id is repeated: {:?}", drawn.ids);
        self.wait_for_convergence();
        let last: i64 = self.call(0, "GET id").parse().expect("a number");
        assert_eq!(self.call(0, "LLEN ids"), format!("Integer({last})"));
        assert!(drawn.ids.last() <= Some(&last), "P24: an id is lost");
        assert!(last as usize <= drawn.ids.len() + drawn.errors.len());
    }

    fn lose_each_region(&mut self, powers_off: bool) {
        let mut drawn = Drawn::default();
        for region in 0..3 {
            let lost = self.hosts_of(region);
            let entry = |region| *self.hosts_of(region).last().expect("a region has a node");
            let others = Vec::from_iter((0..3).filter(|it| *it != region).map(entry));
            // Their commands are in flight when the region is lost.
            let mut inside = Vec::from_iter(lost.iter().map(|host| self.send(*host, "PING")));
            let pause_ms = self.draw(&others, OUTAGE_MS + 6_000, &mut drawn, |script| {
                inside.iter().for_each(|it| it.send(&[words(DRAW)]));
                script.run(10);
                let until = script.cluster.world.now + OUTAGE_MS * MS;
                for &host in lost.iter().filter(|_| powers_off) {
                    script.cluster.power_off(host);
                    script.cluster.start_at[host] = until;
                }
                partition_until(&mut script.cluster, &lost, until, "regions cut off");
            });
            assert!(pause_ms < PAUSE_MS_MAX, "r{region}: {pause_ms} ms, {:#?}", drawn.errors);
            for connection in &mut inside {
                _ = connection.receive();
                match connection.receive().ok().flatten().and_then(|it| it.as_integer()) {
                    Some(id) => drawn.ids.push(id),
                    None => drawn.errors.push("no id in the lost region".into()),
                }
            }
            self.check_ids(&mut drawn);
        }
    }
}

#[test]
fn each_region_of_one_node_loses_power_or_is_cut_off_and_the_others_go_on() {
    let mut script = three_regions();
    script.lose_each_region(true);
    assert_eq!(script.call(0, "DEL id ids"), "Integer(2)");
    script.wait_for_convergence();
    script.lose_each_region(false);
}

#[test]
fn each_region_of_three_nodes_loses_power_and_the_others_go_on() {
    Script::with_majority(3).lose_each_region(true);
}

#[test]
fn a_failover_within_a_region_is_survived_while_another_is_lost() {
    let mut script = Script::with_majority(3);
    let mut drawn = Drawn::default();
    let (lost, until) = (script.hosts_of(2), script.cluster.world.now + 2 * OUTAGE_MS * MS);
    partition_until(&mut script.cluster, &lost, until, "regions cut off");
    for region in [1, 0] {
        let leader = script.cluster.leader_of(ShardId(region)).expect("a leader");
        let mut hosts = [script.hosts_of(0), script.hosts_of(1)].concat();
        hosts.retain(|it| *it != leader && script.cluster.world.node_at(*it).is_some());
        let pause_ms = script.draw(&hosts, 8_000, &mut drawn, |it| it.cluster.kill(leader));
        assert!(pause_ms < PAUSE_MS_MAX, "r{region}: {pause_ms} ms, {:#?}", drawn.errors);
    }
    assert_eq!(drawn.errors, [""; 0]);
    script.check_ids(&mut drawn);
}

#[test]
fn planned_changes_cause_no_error() {
    let mut script = Script::with_majority(3);
    let hosts = Vec::from_iter(0..9);
    let mut drawn = Drawn::default();
    for (host, change) in [
        (3, "HOME EVACUATE r0 r1"),
        (3, "HOME RESUME r0"),
        (0, "FAILOVER"),
        (3, "FAILOVER"),
        (6, "HOME DEFAULT r2"),
        (6, "HOME DEFAULT r0 MAJORITY"),
    ] {
        script.draw(&hosts, 6_000, &mut drawn, |script| {
            let leader = script.cluster.leader_of(script.cluster.region_of(host));
            assert_eq!(script.call(leader.expect("a leader"), change), "OK");
        });
        assert_eq!(drawn.errors, [""; 0], "{change}");
    }
    script.check_ids(&mut drawn);
}

#[test]
fn one_broken_link_deposes_no_home_and_one_that_is_cut_off_stops() {
    let mut script = three_regions();
    let mut drawn = Drawn::default();
    script.draw(&[0, 2], 8_000, &mut drawn, |it| it.block(&[(0, 1), (1, 0)], 7_000));
    assert_eq!(drawn.errors, [""; 0]);
    script.check_ids(&mut drawn);
    script.isolate(0, OUTAGE_MS);
    script.run(3_000);
    let error = script.call(0, "INCR id");
    assert!(error.starts_with("MASTERDOWN") && error.contains("majority"), "{error}");
    assert_eq!(script.call(0, "SET plain 1"), "OK");
}

#[test]
fn detects_a_read_on_a_home_that_does_not_know_of_its_successor() {
    assert_detected(Defect::HomeSkipsFence, "P24", three_regions, |script| {
        assert_eq!(script.call(0, "SET h:key old"), "OK");
        script.isolate(0, 6_000);
        // The home does not notice that the others have gone silent.
        script.stall(0, &[Thread::Receivers, Thread::Peers], 2_900);
        script.run(1_500);
        assert_eq!(script.call(1, "SET h:key new"), "OK");
        assert_eq!(script.call(1, "RPUSH h:jobs job"), "Integer(1)");
        let mut clients = ["GET h:key", "BLPOP h:jobs 0.01", "FLUSHDB"].map(|line| {
            script.run(20);
            script.send(0, line)
        });
        assert!(script.reply(15_000, &mut clients[0]) != "old", "P24: a read is stale");
        script.run(100);
        assert!(!matches!(clients[1].receive(), Ok(Some(Value::Null))), "a timeout is stale");
        assert!(script.reply(15_000, &mut clients[2]) != "OK", "a flush has no majority");
    });
}

#[test]
fn detects_a_region_that_confirms_the_reply_of_a_deposed_home() {
    assert_detected(Defect::DeposedHomeConfirmed, "P24", three_regions, |script| {
        let mut late = script.send(2, "EVAL return(redis.call('INCR',KEYS[1])) 1 id");
        assert_eq!(script.reply(5_000, &mut late), "Integer(1)");
        script.run(500);
        script.block(&[(0, 1), (1, 0)], 5_000);
        // The command reaches the home late, but before the records with the new claim.
        script.block(&[(2, 0)], 2_300);
        script.stall(0, &[Thread::Receivers], 2_700);
        late.send(&[words("EVAL return(redis.call('INCR',KEYS[1])) 1 id")]);
        script.run(1_200);
        // A client with quorums starts an election without waiting for votes.
        let mut rival = script.send(1, "CONSISTENCY QUORUM");
        rival.send(&[words("EVAL return(redis.call('INCR',KEYS[1])) 1 id")]);
        assert_eq!([(); 2].map(|()| script.reply(5_000, &mut rival)), ["OK", "Integer(2)"]);
        let reply = script.reply(15_000, &mut late);
        assert!(reply != "Integer(2)", "P24: an id is repeated");
    });
}
