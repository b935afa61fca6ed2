//! Runs tentative and ordinary transactions concurrently under many interleavings. Run these tests
//! with `cargo xtask test --only shuttle`.

use std::sync::Arc;

use shuttle::scheduler::RandomScheduler;
use shuttle::{Config, Runner, thread};

use crate::keyspace::Keyspace;
use crate::record::LogBatch;
use crate::txn::tests::{contents, keyspace, records, replay_live, writer};
use crate::txn::{Deadline, StripeId, Txn, Writer};

const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

fn stripe(keyspace: &Keyspace, name: &[u8]) -> StripeId {
    StripeId::of(keyspace, 0, &keyspace.key(name))
}

fn append(txn: &mut Txn<'_>, name: &[u8], mark: u8) {
    let key = txn.key(name);
    match txn.peek(&key) {
        Some(_) => txn.append(&key, &[mark]),
        None => _ = txn.put(&key, [mark][..].into(), Deadline::None),
    }
}

/// Appends to the keys in this order, as a script that declares none of them does.
fn script(keyspace: &Keyspace, order: [usize; 3], mark: u8) -> Writer {
    let (mut writer, mut stripes) = (writer(), Vec::new());
    loop {
        let mut txn = Txn::several(keyspace, &mut writer, 0, &mut stripes);
        let result = txn.tentatively(|txn| {
            for name in order.map(|at| KEYS[at]) {
                if !txn.try_reach(0, &keyspace.key(name)) {
                    return Err(txn.held_stripes().chain([stripe(keyspace, name)]).collect());
                }
                append(txn, name, mark);
            }
            Ok(())
        });
        txn.commit();
        match result {
            Ok(()) => return writer,
            Err(needed) => stripes = needed,
        }
    }
}

/// Appends to all keys, as MULTI does.
fn transaction(keyspace: &Keyspace, mark: u8) -> Writer {
    let (mut writer, mut stripes) = (writer(), KEYS.map(|name| stripe(keyspace, name)).to_vec());
    let mut txn = Txn::several(keyspace, &mut writer, 0, &mut stripes);
    KEYS.iter().for_each(|name| append(&mut txn, name, mark));
    txn.commit();
    writer
}

/// Deadlocks if `Txn::try_hold` waits. Fails if a rollback keeps a write, or a record gets its LSN
/// at its first write.
#[test]
fn shuttle_scripts_that_lock_in_opposite_orders_are_serializable_in_log_order() {
    let check = || {
        let keyspace = Arc::new(keyspace());
        let clients: [fn(&Keyspace) -> Writer; 4] = [
            |keyspace| script(keyspace, [0, 1, 2], b'1'),
            |keyspace| script(keyspace, [2, 1, 0], b'2'),
            |keyspace| transaction(keyspace, b'3'),
            |keyspace| {
                let mut writer = writer();
                let key = keyspace.key(KEYS[1]);
                append(&mut Txn::single(keyspace, &mut writer, 0, &key), KEYS[1], b'-');
                writer
            },
        ];
        let threads = clients.map(|client| {
            let keyspace = Arc::clone(&keyspace);
            thread::spawn(move || records(&client(&keyspace).log.take(LogBatch::default())))
        });
        let mut log = threads.map(|thread| thread.join().expect("no panic")).concat();
        log.sort_by_key(|(stamp, _)| stamp.lsn);
        assert_eq!(Vec::from_iter(log.iter().map(|(stamp, _)| stamp.lsn.0)), [1, 2, 3, 4]);

        let (found, follower) = (contents(&keyspace, 0), self::keyspace());
        replay_live(&follower, &mut writer(), &log);
        assert_eq!(contents(&follower, 0), found);
        let order = |at: usize| Vec::from_iter(found[at].1.iter().filter(|mark| **mark != b'-'));
        assert_eq!((order(0).len(), order(0), order(1)), (3, order(1), order(2)));
    };
    let mut config = Config::new();
    config.stack_size = 1 << 20;
    Runner::new(RandomScheduler::new(interleavings()), config).run(check);
}

/// A tenth of the usual number, because each schedule also locks every stripe of two keyspaces.
#[expect(clippy::disallowed_methods, reason = "`cargo xtask soak` sizes the test")]
fn interleavings() -> usize {
    std::env::var("TREFOIL_INTERLEAVINGS").map_or(4_000, |text| text.parse().expect("a number"))
        / 10
}
