//! Runs each execution path under each condition that can stop a command, and compares the replies,
//! the writes and the replies' dependencies with `paths.txt`.

use std::io::{self, Read, Write};

use trefoil_clock::Lsn;
use trefoil_node::testing::{START_MS, TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::Held;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_store::record::LogBatch;

use crate::roles::{become_one, epochs};
use crate::test_node;

#[derive(Clone, Copy, Debug)]
enum Condition {
    Healthy,
    HeldLease,
    FullDisk,
    LogBacklog,
    OutOfMemory,
    Pause,
    LostLease,
    RoleChange,
    TooFewFollowers,
}

const CONDITIONS: [Condition; 9] = [
    Condition::Healthy,
    Condition::HeldLease,
    Condition::FullDisk,
    Condition::LogBacklog,
    Condition::OutOfMemory,
    Condition::Pause,
    Condition::LostLease,
    Condition::RoleChange,
    Condition::TooFewFollowers,
];

impl Condition {
    fn begin(self, node: &TestNode) {
        let replica = &node.node.replica;
        let lease = &replica.control_plane.lease;
        match self {
            Condition::Healthy => {}
            Condition::HeldLease | Condition::LostLease => {
                lease.set_clock(|| 1_000);
                lease.require();
                if matches!(self, Condition::HeldLease) {
                    lease.renew(2_000);
                }
                lease.mark_expired();
            }
            Condition::FullDisk => replica.log.set_health(LogHealth::Refusing),
            Condition::LogBacklog => {
                while !replica.log.holds_writes() {
                    replica.log.push(LogBatch { runs: Vec::new(), bytes: vec![0; 16 << 20] });
                }
            }
            Condition::OutOfMemory => {
                node.node
                    .replica
                    .set_config(&[(&b"maxmemory"[..], &b"1"[..])])
                    .expect("a valid limit");
            }
            Condition::Pause => replica.pause(Held::Writes, START_MS + 1_000),
            Condition::RoleChange => become_one(node, Role::Following),
            Condition::TooFewFollowers => replica.replication.set_admission(true, false),
        }
        replica.update_write_admission();
    }
}

/// A step of a path. The condition begins at `Step::Condition`.
#[derive(Clone, Copy)]
enum Step {
    /// The client runs a command for one turn.
    Run(&'static str),
    /// The client runs its last command again, if that is waiting.
    Resume,
    /// Another client runs a command.
    Other(&'static str),
    /// Creates the list `long`, whose commands run on detached keys.
    FillList,
    /// The target of MIGRATE accepts the keys.
    Transfer,
    Condition,
}

use Step::{Condition as NOW, FillList, Other, Resume, Run, Transfer};

const WRITING_SCRIPT: &str = "EVAL return(redis.call('set','k','new')) 1 k";
const ONCE: &str = "ONCE id INCR n";
const LONG_WRITE: &str = "LINSERT long BEFORE last new";
const MIGRATE: &str = "MIGRATE localhost 1 k 0 1000";

const PATHS: &[(&str, &[Step])] = &[
    ("read", &[NOW, Run("GET k")]),
    ("read of a missing key", &[NOW, Run("GET missing")]),
    ("write", &[NOW, Run("SET k new")]),
    ("write that frees memory", &[NOW, Run("DEL k")]),
    ("write of several keys", &[NOW, Run("MSET k new j new")]),
    ("exclusive write", &[NOW, Run("FLUSHALL")]),
    ("write that fails", &[NOW, Run("INCR k")]),
    ("MULTI", &[NOW, Run("MULTI"), Run("SET k new"), Run("EXEC")]),
    ("EXEC of a write", &[Run("MULTI"), Run("SET k new"), NOW, Run("EXEC")]),
    ("EXEC of a read", &[Run("MULTI"), Run("GET missing"), NOW, Run("EXEC")]),
    ("EXEC of a message", &[Run("MULTI"), Run("PUBLISH c m"), NOW, Run("EXEC")]),
    ("EXEC of a script", &[Run("MULTI"), Run(WRITING_SCRIPT), NOW, Run("EXEC")]),
    ("EXEC of ONCE", &[Run("MULTI"), Run(ONCE), NOW, Run("EXEC")]),
    ("EXEC after WATCH", &[Run("WATCH k"), Run("MULTI"), Run("DEL k"), NOW, Run("EXEC")]),
    ("script that writes", &[NOW, Run(WRITING_SCRIPT)]),
    ("script that reads", &[NOW, Run("EVAL return(redis.call('get','k')) 1 k")]),
    ("read-only script", &[NOW, Run("EVAL_RO return(redis.call('get','k')) 1 k")]),
    ("script with flags", &[NOW, Run("EVAL #!lua\nreturn(redis.call('del','k')) 1 k")]),
    ("exclusive script", &[NOW, Run("EVAL return(redis.call('flushall')) 0")]),
    ("ONCE", &[NOW, Run(ONCE)]),
    ("ONCE, repeated", &[Run(ONCE), NOW, Run(ONCE)]),
    ("ONCE of a script", &[NOW, Run("ONCE id EVAL return(redis.call('incr','n')) 1 n")]),
    ("long read", &[FillList, NOW, Run("LPOS long last"), Resume]),
    ("long read, begun", &[FillList, Run("LPOS long last"), NOW, Resume]),
    ("long write", &[FillList, NOW, Run(LONG_WRITE), Resume]),
    ("long write, begun", &[FillList, Run(LONG_WRITE), NOW, Resume]),
    ("blocking pop", &[NOW, Run("BLPOP q 0")]),
    ("blocking pop, blocked", &[Run("BLPOP q 0"), NOW, Other("RPUSH q job"), Resume]),
    ("blocking pop, served", &[Run("BLPOP q 0"), Other("RPUSH q job"), NOW, Resume]),
    ("MIGRATE", &[NOW, Run(MIGRATE), Transfer, Resume]),
    ("MIGRATE, begun", &[Run(MIGRATE), Transfer, NOW, Resume]),
    ("catalog change", &[NOW, Run("ACL SETUSER alice on")]),
];

/// A server that answers every command with OK.
struct Target;

impl Read for Target {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&b"+OK\r\n"[..]).read(buffer)
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a command for one turn, and describes its outcome.
fn turn(node: &mut TestNode, client: &mut TestClient, line: &str) -> String {
    let last_lsn = |node: &TestNode| node.node.replica.keyspace.sequencer().last_lsn();
    let before = last_lsn(node);
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let worker = &mut node.workers[0];
    worker.begin_turn(START_MS);
    client.run_within_turn(worker, &words);
    let _wake = worker.end_turn();
    let reply = String::from_utf8_lossy(&client.take()).replace("\r\n", " ");
    let mut outcome = match client.flow {
        Flow::Continue => reply.trim_end().to_string(),
        flow => format!("{flow:?}{reply}"),
    };
    if last_lsn(node) > before {
        outcome += &format!(", writes record {}", last_lsn(node).0);
    }
    if !reply.is_empty() && client.depends_on > Lsn::ZERO {
        outcome += &format!(", waits for record {}", client.depends_on.0);
    }
    outcome
}

/// The outcomes of the client's commands after the condition has begun.
fn outcomes(steps: &[Step], condition: Condition) -> String {
    let mut node = test_node(1);
    let (mut client, mut other) = (node.client(), node.client());
    // Record 1 stands for the lease, so no path uses its key.
    node.check(&mut other, &[("SET first 1", "+OK"), ("SET k old", "+OK")]);
    node.node.replica.replication.set_epochs(epochs(&[(1, 1)]));
    node.check(&mut client, &[("CONSISTENCY linearizable", "+OK")]);
    let (mut outcomes, mut last) = (Vec::new(), "");
    for step in steps {
        match *step {
            // A connection runs nothing else while a command waits.
            Run(_) if client.flow == Flow::Retry => {}
            Run(line) => {
                last = line;
                outcomes.push(turn(&mut node, &mut client, line));
            }
            Resume if matches!(client.flow, Flow::Retry | Flow::Wait) => {
                outcomes.push(turn(&mut node, &mut client, last));
            }
            Resume => {}
            Other(line) => _ = node.run(&mut other, line),
            FillList => {
                for _ in 0..30 {
                    node.run(&mut other, &format!("RPUSH long{}", " v".repeat(1_000)));
                }
                node.check(&mut other, &[("RPUSH long last", ":30001")]);
            }
            Transfer => node.transfers().into_iter().for_each(|transfer| transfer.run(Target)),
            NOW => {
                outcomes.clear();
                condition.begin(&node);
            }
        }
    }
    outcomes.join(" | ")
}

#[test]
fn every_path_answers_every_condition_as_listed() {
    let mut table = String::new();
    for (path, steps) in PATHS {
        table += &format!("{path}\n");
        for condition in CONDITIONS {
            table += &format!("  {:<16}{}\n", format!("{condition:?}"), outcomes(steps, condition));
        }
    }
    let expected = include_str!("paths.txt");
    let difference = table.lines().zip(expected.lines()).find(|(now, listed)| now != listed);
    assert!(table == expected, "{table}\nfirst difference (now, listed): {difference:?}");
}
