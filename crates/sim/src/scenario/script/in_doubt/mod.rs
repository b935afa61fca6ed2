//! P17: a conditional command that a deposed primary has left in doubt takes effect whole, in its
//! place in the order, or not at all. No quorum read returns what is later voided.

mod cases;
mod trial;

use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::scenario::nemesis::{isolate_until, mute_until, partition_until};
use crate::world::{Host, MS, Micros, words};
use cases::expand;
use trial::{TAKEOVER_MS, Trial};

/// Long enough for a successor to serve the keys.
const CUT_MS: u64 = 4_500;

impl Trial {
    fn after(&self, ms: u64) -> Micros {
        self.script.cluster.world.now + ms * MS
    }

    /// Isolates the primary with all commands in flight, and waits until it can be replaced.
    fn depose(&mut self, primary: Host, until: Micros) {
        self.interrupt(primary, |it| isolate_until(&mut it.cluster, primary, until));
        self.script.run(TAKEOVER_MS);
    }
}

#[test]
fn the_commands_of_a_primary_that_returns_in_time_take_effect() {
    let (mut trial, [primary, other, _]) = Trial::start();
    let until = trial.after(200);
    trial.interrupt(primary, |it| isolate_until(&mut it.cluster, primary, until));
    trial.run_to(until + 200 * MS);
    trial.run_rivals(other);
    trial.judge(until);
}

#[test]
fn an_isolated_primary_adds_nothing_to_the_commands_of_its_successor() {
    isolate_the_primary(None);
}

#[test]
#[should_panic(expected = "no serial order")]
fn detects_a_late_command_of_a_deposed_primary() {
    isolate_the_primary(Some(Defect::DeposedRecordsApplied));
}

fn isolate_the_primary(defect: Option<Defect>) {
    let (mut trial, [old, new, _]) = Trial::start();
    plant(defect);
    // Its clients get -UNKNOWN before it returns.
    let until = trial.after(2 * CUT_MS);
    trial.depose(old, until);
    trial.run_rivals(new);
    trial.judge(until);
}

#[test]
fn a_primary_that_cannot_send_receives_the_commands_of_its_successor_first() {
    let (mut trial, [old, new, _]) = Trial::start();
    let until = trial.after(CUT_MS);
    trial.interrupt(old, |it| mute_until(&mut it.cluster, old, until, "nodes that cannot send"));
    trial.script.run(TAKEOVER_MS);
    trial.run_rivals(new);
    trial.judge(until);
}

#[test]
fn a_primary_that_restarts_in_isolation_does_not_revive_its_commands() {
    let (mut trial, [old, new, _]) = Trial::start();
    let until = trial.after(CUT_MS);
    trial.depose(old, until);
    trial.script.kill(old);
    trial.script.start(old);
    trial.run_rivals(new);
    trial.judge(until);
}

#[test]
fn a_command_that_a_quorum_read_has_returned_stays() {
    let (mut trial, [old, a, b, c, witness]) = Trial::start();
    let until = trial.after(CUT_MS + 1_000);
    trial.interrupt(old, |script: &mut Script| {
        script.block(&[a, b, c].map(|host| (old, host)), CUT_MS + 1_000);
    });
    isolate_until(&mut trial.script.cluster, old, until);
    assert!(trial.try_read(witness), "four of five nodes are reachable");
    // The only other node that got the commands from the primary misses the election.
    isolate_until(&mut trial.script.cluster, witness, until);
    trial.script.run(TAKEOVER_MS);
    trial.run_rivals(a);
    trial.judge(until);
}

#[test]
fn a_quorum_read_does_not_return_a_voided_command_that_its_node_has_applied() {
    let (mut trial, [old, new, _, _, witness]) = Trial::start();
    let (rejoins_at, until) = (trial.after(CUT_MS), trial.after(CUT_MS + 3_000));
    let minority = [old, witness];
    trial
        .interrupt(old, |it| partition_until(&mut it.cluster, &minority, rejoins_at, "partitions"));
    isolate_until(&mut trial.script.cluster, old, until);
    trial.script.run(TAKEOVER_MS);
    trial.run_rivals(new);
    trial.run_to(rejoins_at);
    while !trial.try_read(witness) {
        assert!(trial.after(0) < until, "the node serves no reads without the former primary");
        trial.script.run(20);
    }
    trial.judge(until);
}

#[test]
fn two_primaries_in_a_row_are_deposed() {
    let (mut trial, [first, mut others @ ..]) = Trial::start::<5>();
    let until = trial.after(2 * CUT_MS + 1_000);
    trial.depose(first, until);
    let second = trial.elect(&others);
    trial.interrupt(second, |it| {
        mute_until(&mut it.cluster, second, until, "nodes that cannot send");
    });
    isolate_until(&mut trial.script.cluster, second, until);
    trial.script.run(TAKEOVER_MS);
    others.sort_by_key(|host| *host == second);
    trial.run_rivals(others[0]);
    trial.judge(until);
}

#[test]
fn plain_increments_on_a_deposed_primary_survive_its_voided_commands() {
    let (mut trial, [old, new, _]) = Trial::start();
    // These are the keys of the transfer between counters, which credits `b` on the old primary.
    let prefix = "case1:";
    let lines = |lines: &[&str]| Vec::from_iter(lines.iter().map(|it| expand(it, prefix, 0)));
    let until = trial.after(CUT_MS);
    trial.depose(old, until);
    for line in ["INCR %a", "INCR %b", "INCR %untouched"] {
        let reply = trial.call(old, &lines(&["CONSISTENCY R 1 W 1", line]), prefix);
        assert!(!reply.starts_with('-'), "{reply}");
    }
    trial.run_rivals(new);
    trial.heal(until);
    for host in 0..3 {
        let read = [words("CONSISTENCY R 1 W 1"), expand("MGET %a %b %c %untouched", prefix, 0)];
        assert_eq!(trial.call(host, &read, prefix), "[1 1 100 1]", "P17: n{host}");
    }
}

/// Has the primary run each line on a connection of its own, cuts it off before it sends their
/// records, and returns the reply to `read` after another node has taken over. The last line must
/// lead to a write of `{race}last`.
fn read_after_deposing(
    setup: &[&str],
    lines: &[&str],
    read: &str,
    defect: Option<Defect>,
) -> String {
    let (mut script, [old, new, _]) = Script::with_leased_primary(defect);
    let waiting: Vec<_> = setup.iter().map(|line| script.send(old, line)).collect();
    script.run(20);
    script.isolate(old, CUT_MS);
    let in_doubt = lines.iter().map(|line| {
        let connection = script.send(old, line);
        script.run(5);
        connection
    });
    let _open = (waiting, in_doubt.collect::<Vec<_>>());
    assert!(script.has_key(old, "{race}last"), "the primary has run the commands");
    script.run(TAKEOVER_MS);
    assert_eq!(script.call(new, "SET {race}warm 2 XX"), "OK");
    script.run(CUT_MS + 2_000);
    let replies = [old, new].map(|host| script.call(host, read));
    assert_eq!(replies[0], replies[1]);
    replies[0].clone()
}

fn recreate_after_a_void_removal(defect: Option<Defect>) {
    let lines = ["ZREM {race}a m", "ZADD {race}a 1 other", "SADD {race}last 1"];
    let score = read_after_deposing(&["ZADD {race}a 100 m"], &lines, "ZSCORE {race}a m", defect);
    assert_eq!(score, "100", "P17");
}

#[test]
fn a_plain_write_does_not_carry_a_void_command_along() {
    recreate_after_a_void_removal(None);
}

#[test]
#[should_panic(expected = "P17")]
fn detects_a_plain_write_that_builds_on_a_void_command() {
    recreate_after_a_void_removal(Some(Defect::DependentsNotVoided));
}

#[test]
fn a_blocked_move_is_void_although_a_plain_push_has_served_it() {
    let blocked = ["BLMOVE {race}jobs {race}last LEFT LEFT 3"];
    let read = "EVAL return(redis.call('LLEN',KEYS[1])*10+redis.call('LLEN',KEYS[2])) 2 {race}jobs {race}last";
    assert_eq!(read_after_deposing(&blocked, &["RPUSH {race}jobs 1"], read, None), "Integer(10)");
}

/// The primary returns while a plain read of its write still waits for acknowledgements.
fn read_on_the_deposed_primary(defect: Option<Defect>) {
    let (mut script, [old, new, _]) = Script::with_leased_primary(defect);
    script.isolate(old, 3_500);
    let _in_doubt = script.send(old, "SETNX {race}lock a");
    script.run(5);
    let mut read = script.send(old, "GET {race}lock");
    script.run(2_000);
    assert_eq!(script.call(new, "SETNX {race}lock b"), "Integer(1)");
    let reply = script.reply(15_000, &mut read);
    assert!(reply.starts_with("UNKNOWN"), "P17: a quorum read returns {reply}");
}

#[test]
fn a_waiting_read_does_not_return_a_void_write() {
    read_on_the_deposed_primary(None);
}

#[test]
#[should_panic(expected = "P17: a quorum read returns a")]
fn detects_a_read_that_returns_a_void_write() {
    read_on_the_deposed_primary(Some(Defect::ProvisionalRead));
}
