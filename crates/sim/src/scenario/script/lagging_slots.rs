//! Slots through flushes and planned changes of membership, while their consumer lags.

use std::collections::BTreeMap;

use trefoil_clock::ShardId;
use trefoil_membership::table::State;
use trefoil_store::slot::slot_of;
use trefoil_wire::resp::client::Value;

use super::Script;
use crate::scenario::Topology;
use crate::world::Host;

const KEYS: usize = 12;

/// A writer, and the consumer of the slot `s`. Both use real commands.
struct Application {
    script: Script,
    /// The number of writes so far. Each has its number as its value.
    written: usize,
    /// The values of all events, other than repeats after a change of replica.
    delivered: Vec<usize>,
    mirror: BTreeMap<String, String>,
}

fn text(value: &Value) -> String {
    String::from_utf8_lossy(value.as_bytes().unwrap_or_default()).into()
}

impl Application {
    /// Also creates a slot without events or a consumer, which must delay nothing.
    fn new(mut script: Script, host: Host) -> Application {
        for slot in ["s MATCH key*", "quiet MATCH nothing SNAPSHOT"] {
            let reply = script.call(host, &format!("CHANGES SLOT CREATE {slot}"));
            assert!(reply.starts_with("c1."), "{reply}");
        }
        Application { script, written: 0, delivered: Vec::new(), mirror: BTreeMap::new() }
    }

    fn write(&mut self, host: Host, keys: usize) {
        for key in 0..keys {
            assert_eq!(self.script.call(host, &format!("SET key{key} {}", self.written)), "OK");
            self.written += 1;
        }
        self.script.run(1_000);
    }

    /// Writes around a flush. That is an event for every pattern, so the quiet slot reads it.
    fn flush(&mut self, host: Host) {
        self.write(host, KEYS);
        assert_eq!(self.script.call(host, "FLUSHDB"), "OK");
        self.script.run(1_000);
        self.write(host, KEYS / 2);
        while !self.read(host, "quiet").is_empty() {}
    }

    /// Reads and acknowledges one batch.
    fn read(&mut self, host: Host, slot: &str) -> Vec<Value> {
        let line = format!("CHANGES READ SLOT {slot} COUNT 4 BLOCK 100");
        let (mut connection, mut reply) = (self.script.send(host, &line), None);
        self.script.wait(15_000, |_| {
            reply = connection.receive().expect("the connection stays open");
            reply.is_some()
        });
        let reply = reply.expect("the wait has ended");
        let Some([cursor, events, _]) = reply.as_elements() else { panic!("{}", text(&reply)) };
        let line = format!("CHANGES SLOT ACK {slot} {}", text(cursor));
        assert_eq!(self.script.call(host, &line), "OK");
        events.as_elements().expect("an array").to_vec()
    }

    fn apply(&mut self, event: &Value) {
        let pairs = event.as_elements().expect("an array").chunks(2);
        let event: BTreeMap<_, _> = pairs.map(|it| (text(&it[0]), text(&it[1]))).collect();
        match &*event["op"] {
            "set" => {
                let number = event["value"].parse().expect("a number");
                if event["cause"] != "sync" || !self.delivered.contains(&number) {
                    self.delivered.push(number);
                }
                self.mirror.insert(event["key"].clone(), event["value"].clone());
            }
            "del" => _ = self.mirror.remove(&event["key"]),
            "flushdb" => self.mirror.retain(|key, _| {
                let mut ranges = event.get("slots").map_or("0-16383", String::as_str).split(',');
                !ranges.any(|range| {
                    let (first, last) = range.split_once('-').unwrap_or((range, range));
                    (first.parse::<u16>().unwrap()..=last.parse().unwrap())
                        .contains(&slot_of(key.as_bytes()))
                })
            }),
            op => panic!("unexpected {op}"),
        }
    }

    fn consume(&mut self, host: Host) -> bool {
        let events = self.read(host, "s");
        events.iter().for_each(|event| self.apply(event));
        !events.is_empty()
    }

    /// A change must wait for the consumer, and end once that has caught up.
    fn finish(&mut self, host: Host, is_done: impl Fn(&Script) -> bool) {
        assert!(!self.script.run_until(12_000, &is_done), "the change does not wait for the slot");
        while self.consume(host) {}
        self.script.wait(40_000, is_done);
        self.write(host, KEYS / 4);
        while self.consume(host) {}
        self.delivered.sort_unstable();
        assert_eq!(self.delivered, Vec::from_iter(0..self.written));
        for key in (0..KEYS).map(|it| format!("key{it}")) {
            let stored = self.script.call(host, &format!("GET {key}")).parse::<usize>().ok();
            assert_eq!(self.mirror.get(&key), stored.map(|it| it.to_string()).as_ref(), "{key}");
        }
        assert_eq!(self.read(host, "quiet").len(), 0);
    }
}

fn has_one_shard(script: &Script) -> bool {
    let table = script.cluster.world.machines[0].node().and_then(|it| it.replica.sharding.table());
    table.is_some_and(|table| table.leaders.len() == 1)
}

/// Whether a machine's node knows that a member has reached a state, and no change is running.
fn has_state(script: &Script, host: Host, member: usize, state: State) -> bool {
    let node = script.cluster.world.machines[host].node();
    node.and_then(|it| it.replica.control_plane.live.view()).is_some_and(|view| {
        view.table.round.is_none()
            && view.table.members.get(member).is_some_and(|it| it.state == state)
    })
}

#[test]
fn a_shard_leaves_only_after_its_changes_are_read() {
    let mut application = Application::new(Script::forwarding(Topology::Sharded, 1), 0);
    application.flush(0);
    assert_eq!(application.script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    application.write(0, KEYS / 3);
    application.finish(0, has_one_shard);
}

/// Adds a member whose log begins after the slot, moves the consumer there, and removes the member
/// on which the slot was created.
fn replace_a_member(topology: Topology, members: usize) {
    let script = Script::with_members(topology, members);
    let (old, new) =
        (script.cluster.leader_of(ShardId(0)).expect("it leads"), script.cluster.plan.nodes - 1);
    let mut application = Application::new(script, old);
    application.flush(old);
    let script = &mut application.script;
    script.cluster.unpark(new, script.cluster.shard_of[new]);
    script.wait(60_000, |it| {
        [old, new].iter().all(|host| has_state(it, *host, members, State::Active))
    });
    application.write(old, KEYS / 3);
    assert_eq!(application.script.call(new, "MEMBER REMOVE r0"), "OK");
    application.finish(new, |it| has_state(it, new, 0, State::Removed));
}

#[test]
fn a_region_leaves_only_after_its_changes_are_read() {
    replace_a_member(Topology::Regions, 2);
}

#[test]
fn a_leaderless_node_leaves_only_after_its_changes_are_read() {
    replace_a_member(Topology::Leaderless, 3);
}
