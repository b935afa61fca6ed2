//! The attempts of ONCE and XADD IDMP that `invariants::repeats` checks.

use super::workload::Request;
use crate::invariants::Checker;
use crate::invariants::repeats::{LIST, RepeatId, STREAM};
use crate::invariants::serializable::KeySpread;
use crate::rng::Rng;

/// A flush of an empty database writes nothing, so this key is written first.
const FLUSHED: &str = "{race}repeats:flushed";

/// The requests of one attempt. The attempts of a request can be in different transactions.
pub(super) fn draw(checker: &mut Checker, rng: &mut Rng) -> Vec<(Request, String)> {
    let is_whole = checker.transactions.spread == Some(KeySpread::AnyShards);
    let earlier = checker.repeats.ids(rng.one_in(4));
    let id = match rng.pick(&earlier).copied() {
        Some(id) if !rng.one_in(4) => id,
        _ => checker.repeats.begin(),
    };
    let command = command(id, is_whole);
    let others = match rng.below(6) {
        0 => Vec::new(),
        1 => ["SELECT 1", &format!("SET {FLUSHED} 1"), "FLUSHDB", "SELECT 0"]
            .map(String::from)
            .into(),
        // P17 covers keys of several partitions only if every node stores everything.
        2 if is_whole => vec![format!("INCR repeats:{}", rng.below(8))],
        _ => return vec![(Request::Repeat(id), command)],
    };
    let queued = ["MULTI".to_owned(), command].into_iter().chain(others);
    let queued = queued.map(|line| (Request::Unchecked, line));
    queued.chain([(Request::Repeat(id), "EXEC".to_owned())]).collect()
}

/// The command of a request. Only a node that stores everything lets a script flush.
fn command(id: RepeatId, may_flush: bool) -> String {
    let flush = match id % 5 {
        0 | 1 => return format!("ONCE repeat{id} RPUSH {LIST} {id}"),
        2 => return format!("XADD {STREAM} IDMP producer {id} * id {id}"),
        3 if may_flush => format!(
            "redis.call('SELECT',1)redis.call('SET','{FLUSHED}',1)redis.call('FLUSHDB')\
             redis.call('SELECT',0)"
        ),
        _ => String::new(),
    };
    format!("ONCE repeat{id} EVAL {flush}return(redis.call('RPUSH',KEYS[1],{id})) 1 {LIST}")
}
