//! Scripts that meet a stripe which another thread holds, or that keep their worker busy.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::channel;

use trefoil_node::testing::START_MS;
use trefoil_node::worker::{Supervision, Supervisor};
use trefoil_store::txn::{Deadline, Txn, Writer};
use trefoil_wire::resp::ReplyBuf;
use trefoil_wire::{Args, Span};

use crate::test_node;

const SCRIPT: &str = r#"EVAL "redis.call('incr', KEYS[1]) redis.call('rpush', 'list', 'x') return redis.call('incr', 'held')" 1 n"#;

#[test]
fn a_script_that_finds_a_stripe_locked_is_rolled_back_and_waits_for_it() {
    let mut test = test_node(2);
    let (mut client, mut blocked) = (test.client(), test.client());
    test.check(&mut blocked, &[("BLPOP list 0", "")]);
    let node = Arc::clone(&test.node);
    let (locked, is_locked) = channel();
    let holder = std::thread::spawn(move || {
        let (keyspace, mut writer) = (&node.replica.keyspace, Writer::new(1, 1));
        writer.now_ms = START_MS;
        let key = keyspace.key(b"held");
        let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
        locked.send(()).expect("the test waits");
        while node.scripting.conflict_restarts.load(Relaxed) == 0 {
            std::thread::yield_now();
        }
        txn.put(&key, b"10"[..].into(), Deadline::None);
        txn.commit();
    });
    is_locked.recv().expect("the holder runs");
    for worker in &mut test.workers {
        // Otherwise a delay of this thread would make the script count as slow.
        worker.executor.make_deterministic();
    }
    test.check(&mut client, &[(SCRIPT, ":11"), ("GET n", "$1 1"), ("LLEN list", ":0")]);
    holder.join().expect("no panic");
    test.check(&mut blocked, &[("BLPOP list 0", "*2 $4 list $1 x")]);
    let scripting = &test.node.scripting;
    let counts = [&scripting.conflict_restarts, &*scripting.exclusive_runs];
    assert_eq!(counts.map(|count| count.load(Relaxed)), [1, 0]);
    assert_eq!(
        test.node.replica.keyspace.sequencer().last_lsn().0,
        2,
        "the first run has logged nothing"
    );
}

/// Stops the script when it has been called this many times.
struct Countdown(u32);

impl Supervisor for Countdown {
    fn serve_clients(&mut self) -> Supervision {
        self.0 = self.0.saturating_sub(1);
        if self.0 == 0 { Supervision::Stop } else { Supervision::Continue }
    }

    fn exit(&mut self) -> ! {
        panic!("the script has written nothing");
    }
}

#[test]
fn a_busy_script_calls_its_supervisor_until_it_is_stopped() {
    let mut test = test_node(1);
    let mut client = test.client();
    test.node.replica.settings.busy_reply_threshold_ms.store(1, Relaxed);
    // A script with this many keys runs exclusively.
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in ["EVAL", "while true do end", "100"].into_iter().chain(["key"; 100]) {
        spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
        bytes.extend_from_slice(word.as_bytes());
    }
    // On the heap, Valgrind notices a use after the run.
    let (mut supervisor, mut out) = (Box::new(Countdown(3)), ReplyBuf::new());
    let (worker, args) = (&mut test.workers[0], Args::new(&bytes, &spans));
    worker.begin_turn(START_MS);
    let _ran = worker.run_supervised(&mut client.session, args, &mut out, &mut *supervisor);
    let _wake = worker.end_turn();
    assert_eq!(supervisor.0, 0);
    assert!(out.next_slice(out.position()).starts_with(b"-ERR Script killed"));
    drop(supervisor);
    test.check(&mut client, &[(r#"EVAL "return 1" 0"#, ":1")]);
}
