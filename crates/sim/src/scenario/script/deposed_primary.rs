//! A leaderless primary is cut off with a command in flight, and returns after its successor has
//! served the same keys.

use trefoil_check::Action;
use trefoil_clock::defect::{Defect, plant};
use trefoil_wire::refusal::Refusal;

use super::Script;
use crate::data::Shown;
use crate::invariants::{LEDGER, LOCK};
use crate::scenario::Topology;
use crate::world::{Connection, Host, MS, Micros, SECOND, Thread, words};

const ISOLATED_MS: u64 = 9_000;

impl Script {
    /// Three leaderless nodes. The first is the primary and holds read leases, so it runs its next
    /// command without asking the others.
    pub(super) fn with_leased_primary(defect: Option<Defect>) -> (Script, [Host; 3]) {
        let mut script = Script::with_members(Topology::Leaderless, 3);
        plant(defect);
        assert_eq!(script.call(0, "SET {race}warm 1 NX"), "OK");
        let primary = (0..3)
            .find(|host| !script.call(*host, "INFO replication").contains("primary_shards:0"));
        let primary = primary.expect("one node has run the command");
        script.run(2_000);
        for _ in 0..50 {
            assert_eq!(script.call(primary, "SET {race}warm 1 XX"), "OK");
            script.run(10);
        }
        (script, [primary, (primary + 1) % 3, (primary + 2) % 3])
    }

    pub(super) fn has_key(&self, host: Host, name: &str) -> bool {
        let node = self.cluster.world.machines[host].node().expect("it runs");
        Shown::of(&node.replica.keyspace, 0, name.as_bytes()).is_some()
    }

    /// Runs an operation on the lock, and reports it to the checker.
    fn use_lock(&mut self, host: Host, action: Action, line: &str) {
        let index = self.cluster.checker.races.begin(self.cluster.world.now, host, action);
        let reply = self.call(host, line);
        assert!(reply.starts_with("Integer"), "{reply}");
        let now = self.cluster.world.now;
        self.cluster.checker.races.on_answered(now, index, reply == "Integer(1)");
    }

    fn assert_no_violation(&mut self) {
        self.cluster.checker.finish(&mut self.cluster.world);
        assert_eq!(self.cluster.checker.violation(), None);
    }
}

fn lock_on_both_primaries(defect: Option<Defect>) {
    let (mut script, [old, new, _]) = Script::with_leased_primary(defect);
    script.isolate(old, ISOLATED_MS);
    // The unconfirmed write gets the later timestamp, as it does behind a slow command.
    script.cluster.world.machines[old].clock.offset_ms += 6_000;
    let now = script.cluster.world.now;
    script.cluster.checker.races.begin(now, old, Action::SetIfAbsent("a".into()));
    let _unanswered = script.send(old, &format!("SETNX {LOCK} a"));
    script.wait(1_000, |it| it.has_key(old, LOCK));
    script.cluster.world.machines[old].clock.offset_ms -= 6_000;
    script.run(3_000);
    script.use_lock(new, Action::SetIfAbsent("b".into()), &format!("SETNX {LOCK} b"));
    script.run(ISOLATED_MS + 3_000);
    script.use_lock(old, Action::DeleteIfEqual("b".into()), &format!("DELIFEQ {LOCK} b"));
    script.assert_no_violation();
}

#[test]
fn a_granted_lock_outlasts_the_late_write_of_a_deposed_primary() {
    lock_on_both_primaries(None);
}

#[test]
#[should_panic(expected = "P17")]
fn detects_a_deposed_primary_that_overwrites_a_lock() {
    lock_on_both_primaries(Some(Defect::DeposedWriteWins));
}

/// The old primary returns while its client still waits, and the replicas acknowledge its write.
fn return_before_the_timeout(defect: Option<Defect>) {
    let (mut script, [old, new, _]) = Script::with_leased_primary(defect);
    script.isolate(old, 3_500);
    let now = script.cluster.world.now;
    let attempt = script.cluster.checker.races.begin(now, old, Action::SetIfAbsent("a".into()));
    let mut waiting = script.send(old, &format!("SETNX {LOCK} a"));
    script.wait(1_000, |it| it.has_key(old, LOCK));
    script.run(2_000);
    script.use_lock(new, Action::SetIfAbsent("b".into()), &format!("SETNX {LOCK} b"));
    let reply = script.reply(15_000, &mut waiting);
    if reply == "Integer(1)" {
        script.cluster.checker.races.on_answered(script.cluster.world.now, attempt, true);
    }
    script.run(3_000);
    script.assert_no_violation();
    assert!(reply.starts_with("UNKNOWN"), "{reply}");
}

#[test]
fn a_deposed_primary_grants_no_lock_when_it_returns() {
    return_before_the_timeout(None);
}

#[test]
#[should_panic(expected = "P17")]
fn detects_an_unfenced_primary() {
    return_before_the_timeout(Some(Defect::UnfencedPrimary));
}

fn repeat_on_the_successor(defect: Option<Defect>) {
    let (mut script, [old, new, _]) = Script::with_leased_primary(defect);
    let once = format!("ONCE id RPUSH {LEDGER} id");
    let add = "XADD {race}stream IDMP producer id * field value";
    let transaction = ["MULTI", "ONCE id INCRBY {race}balance 10", "EXEC"];
    script.isolate(old, ISOLATED_MS);
    let unanswered = [&once, add, "PING"].map(|line| script.send(old, line));
    unanswered[2].send(&transaction.map(words));
    let written = [LEDGER, "{race}stream", "{race}balance"];
    script.wait(1_000, |it| written.iter().all(|key| it.has_key(old, key)));
    script.run(3_000);
    assert_eq!(script.call(new, &once), "Integer(1)");
    assert_eq!(script.call(new, transaction[1]), "Integer(10)");
    let entry = script.call(new, add);
    script.run(ISOLATED_MS + 3_000);
    script.assert_no_violation();
    assert_eq!(script.call(old, "GET {race}balance"), "10");
    assert_eq!(script.call(old, add), entry);
    assert_eq!(script.call(old, "XLEN {race}stream"), "Integer(1)");
}

#[test]
fn a_repeat_on_the_successor_is_the_only_run() {
    repeat_on_the_successor(None);
}

#[test]
#[should_panic(expected = "P17: ONCE")]
fn detects_a_once_that_runs_on_two_primaries() {
    repeat_on_the_successor(Some(Defect::DeposedRecordsApplied));
}

/// A record with a flush is never void, so the request in `attempt` is reserved. The primary is cut
/// off once the reservation has left it, or once it `has_run` the request.
fn repeat_beside_a_flush(attempt: &[&str], request: &str, has_run: bool, defect: Option<Defect>) {
    let (mut script, [old, new, other]) = Script::with_leased_primary(defect);
    let keys = |script: &Script| {
        let machines = &script.cluster.world.machines;
        [new, other].map(|host| machines[host].node().expect("it runs").replica.keyspace.len(0))
    };
    let before = keys(&script);
    let unanswered = Connection::open(&script.cluster.world.network, old, 0);
    unanswered.send(&attempt.iter().map(|line| words(line)).collect::<Vec<_>>());
    script.wait(1_000, |it| if has_run { it.has_key(old, LEDGER) } else { keys(it) != before });
    script.isolate(old, ISOLATED_MS);
    script.run(3_000);
    assert_eq!((script.has_key(old, LEDGER), script.has_key(new, LEDGER)), (has_run, false));
    let reply = script.call(new, request);
    assert_eq!(script.call(new, "ONCE other INCR {race}balance"), "Integer(1)");
    script.run(ISOLATED_MS + 3_000);
    let last = script.call(other, request);
    assert_eq!(script.call(old, request), last);
    let length = if request.starts_with("XADD") { "XLEN" } else { "LLEN" };
    assert_eq!(script.call(old, &format!("{length} {LEDGER}")), "Integer(1)", "P17: ONCE");
    assert_eq!(reply, Refusal::EarlierAttemptInDoubt.text());
}

fn repeat_after_a_transaction_with_a_flush(request: &str, has_run: bool, defect: Option<Defect>) {
    let attempt = ["MULTI", request, "SELECT 1", "SET {race}flushed 1", "FLUSHDB", "EXEC"];
    repeat_beside_a_flush(&attempt, request, has_run, defect);
}

/// The reply is stored after the flush, and so survives it.
fn repeat_a_script_that_flushes(has_run: bool, defect: Option<Defect>) {
    let source = "redis.call('FLUSHDB')return(redis.call('RPUSH',KEYS[1],'id'))";
    let request = format!("ONCE id EVAL {source} 1 {LEDGER}");
    repeat_beside_a_flush(&[&request], &request, has_run, defect);
}

#[test]
fn a_repeat_waits_for_the_outcome_of_a_reserved_attempt() {
    for has_run in [false, true] {
        let once = format!("ONCE id RPUSH {LEDGER} id");
        repeat_after_a_transaction_with_a_flush(&once, has_run, None);
        repeat_a_script_that_flushes(has_run, None);
    }
    let add = format!("XADD {LEDGER} IDMP producer id * field value");
    repeat_after_a_transaction_with_a_flush(&add, true, None);
}

#[test]
#[should_panic(expected = "P17: ONCE")]
fn detects_an_unreserved_once_in_a_transaction_with_a_flush() {
    let once = format!("ONCE id RPUSH {LEDGER} id");
    repeat_after_a_transaction_with_a_flush(&once, true, Some(Defect::OnceMergedTwice));
}

#[test]
#[should_panic(expected = "P17: ONCE")]
fn detects_an_unreserved_script_that_flushes() {
    repeat_a_script_that_flushes(true, Some(Defect::OnceMergedTwice));
}

/// The primary's clock is ahead. It fails as soon as it has found a lease expired, which writes
/// nothing. Returns how long the takeover lasts.
fn take_over_after_an_expiry(lead_ms: i64, defect: Option<Defect>) -> Micros {
    let (mut script, [old, new, _]) = Script::with_leased_primary(defect);
    for (host, machine) in script.cluster.world.machines.iter_mut().enumerate() {
        machine.clock.offset_ms = if host == old { 50 + lead_ms } else { 50 };
    }
    let exists = "EVAL return(redis.call('EXISTS',KEYS[1])) 1 {race}lease";
    assert_eq!(script.call(old, "SET {race}lease a NX PX 2000"), "OK");
    script.run(1_950);
    while script.call(old, exists) == "Integer(1)" {
        script.run(1);
    }
    script.kill(old);
    let killed_at = script.cluster.world.now;
    script.run(20);
    assert_eq!(script.call(new, exists), "Integer(0)", "P17: an expired key is back");
    script.cluster.world.now - killed_at
}

#[test]
fn a_successor_waits_only_for_the_lead_of_its_predecessors_clock() {
    assert!(take_over_after_an_expiry(0, None) < 450 * MS);
    take_over_after_an_expiry(450, None);
}

#[test]
#[should_panic(expected = "P17: an expired key is back")]
fn detects_a_successor_whose_clock_is_behind() {
    take_over_after_an_expiry(450, Some(Defect::ClockLeadIgnored));
}

/// A client of another node is blocked on the primary for longer than a mark takes, behind one that
/// gets a job.
fn with_idle_pop() -> (Script, [Host; 3], Connection) {
    let (mut script, hosts @ [old, entry, other]) = Script::with_leased_primary(None);
    let mut first = script.send(other, "BLMOVE {race}jobs {race}taken LEFT LEFT 0");
    script.run(100);
    let idle = script.send(entry, "BLMOVE {race}jobs {race}taken LEFT LEFT 0");
    script.run(100);
    assert_eq!(script.call(old, "RPUSH {race}jobs first"), "Integer(1)");
    assert_eq!(script.reply(1_000, &mut first), "first");
    script.run(1_500);
    (script, hosts, idle)
}

#[test]
fn an_idle_pop_moves_to_the_next_primary() {
    for is_killed in [true, false] {
        let (mut script, [old, _, other], mut idle) = with_idle_pop();
        if is_killed {
            script.kill(old);
        } else {
            script.isolate(old, 60_000);
        }
        assert_eq!(script.call(other, "RPUSH {race}jobs second"), "Integer(1)");
        assert_eq!(script.reply(15_000, &mut idle), "second");
    }
}

#[test]
fn a_pop_whose_reply_was_lost_with_its_primary_is_not_repeated() {
    let (mut script, [old, entry, other], mut idle) = with_idle_pop();
    let until = script.cluster.world.now + 60 * SECOND;
    script.cluster.world.network.lock().routes[old][entry].streams_blocked_until = until;
    assert_eq!(script.call(other, "RPUSH {race}jobs second third"), "Integer(2)");
    script.run(500);
    script.kill(old);
    script.wait(20_000, |_| match idle.receive() {
        Ok(reply) => reply.is_some_and(|reply| panic!("the pop gets {reply:?}")),
        Err(_) => true,
    });
    assert_eq!(script.call(other, "LLEN {race}jobs"), "Integer(1)");
    assert!(script.has_logged(entry, Refusal::PopLostPrimary.text()));
}

#[test]
fn a_primary_that_returns_with_a_backlog_leaves_its_shards_to_the_others() {
    let (mut script, [old, a, b]) = Script::with_leased_primary(None);
    script.kill(old);
    script.run(300);
    for at in 0..3_000 {
        script.call([a, b][at % 2], "INCR backlog");
    }
    script.start(old);
    let is_reported = |script: &Script| {
        let [old, a] = [old, a].map(|host| script.cluster.world.machines[host].node());
        old.zip(a)
            .is_some_and(|(old, a)| a.replica.merging.is_stalled_peer(old.replica.members().own()))
    };
    script.wait(5_000, is_reported);
    // Merging takes no simulated time, so this stands for the work of a long backlog.
    script.stall(old, &[Thread::Receivers], 5_000);
    assert_eq!(script.call(a, "SET lock 1 NX"), "OK");
    assert!(script.call(old, "INFO replication").contains("primary_shards:0"));
    script.wait(60_000, |it| !is_reported(it));
    assert_eq!(script.call(old, "GET backlog"), "3000");
}
