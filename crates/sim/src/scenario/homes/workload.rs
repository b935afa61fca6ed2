//! The commands on homed keys, and what their replies mean to the checker.

use trefoil_check::{Action, Reply};
use trefoil_wire::resp::client::Value;

use crate::invariants::HomedHistory;
use crate::rng::Rng;

/// Each prefix has its own lock, counter, queue and pair of counters. The first three are nested.
pub(super) const PREFIXES: [&str; 4] = [OUTER, "h:a:", "h:a:b:", FORCED];
/// Its rule is never deleted, so the keys of the longer prefixes always have a home.
pub(in crate::scenario) const OUTER: &str = "h:";
/// The only prefix whose moves may be forced.
pub(in crate::scenario) const FORCED: &str = "f:";

/// An operation on the keys of one prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::scenario) enum Call {
    Lock,
    Unlock,
    ReadLock,
    Increment,
    IncrementInScript,
    ReadCounter,
    /// Reads the counter under WATCH. The client follows it with [`Call::Replace`].
    Watch,
    /// Sets the watched counter to one more than it was.
    Replace(i64),
    Push,
    Pop,
    /// With a timeout in seconds.
    BlockingPop(&'static str),
    ReadQueue,
    /// Increments two counters in a transaction.
    IncrementPair,
    ReadPair,
    /// Writes a key that must expire in every region, wherever its home is by then.
    SetVolatile,
}

impl Call {
    pub(super) const READS: [Call; 4] =
        [Call::ReadLock, Call::ReadCounter, Call::ReadQueue, Call::ReadPair];

    /// A call that can be part of a pipeline.
    pub(super) fn draw(rng: &mut Rng, may_read: bool) -> Call {
        match rng.below(if may_read { 24 } else { 16 }) {
            0..=2 => Call::Lock,
            3 | 4 => Call::Unlock,
            5..=7 => Call::Increment,
            8 => Call::IncrementInScript,
            9..=11 => Call::Push,
            12 => Call::Pop,
            13 | 14 => Call::IncrementPair,
            15 => Call::SetVolatile,
            _ => rng.one_of(Call::READS),
        }
    }

    pub(super) fn key(self, prefix: &str) -> String {
        let name = match self {
            Call::Lock | Call::Unlock | Call::ReadLock => "lock",
            Call::Increment
            | Call::IncrementInScript
            | Call::ReadCounter
            | Call::Watch
            | Call::Replace(_) => "count",
            Call::Push | Call::Pop | Call::BlockingPop(_) | Call::ReadQueue => "queue",
            Call::IncrementPair | Call::ReadPair => "pair",
            Call::SetVolatile => "volatile",
        };
        format!("{prefix}{name}")
    }

    /// The action and its commands, separated by semicolons. The last one returns the result.
    pub(super) fn commands(self, key: &str, history: &HomedHistory) -> (Action, String) {
        let index = history.operations.len();
        // It differs from the value of any counter.
        let id = format!("v{index}");
        match self {
            Call::Lock => (Action::SetIfAbsent(id.clone()), format!("SET {key} {id} NX")),
            Call::Unlock => match history.last_holder(key).filter(|_| !index.is_multiple_of(3)) {
                Some(it) => (Action::DeleteIfEqual(it.into()), format!("DELIFEQ {key} {it}")),
                None => (Action::Delete, format!("DEL {key}")),
            },
            Call::ReadLock | Call::ReadCounter => (Action::Get, format!("GET {key}")),
            Call::Increment => (Action::Add(1), format!("INCR {key}")),
            Call::IncrementInScript => {
                (Action::Add(1), format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {key}"))
            }
            Call::Watch => (Action::Get, format!("WATCH {key};GET {key}")),
            Call::Replace(sum) => (Action::Add(1), format!("MULTI;SET {key} {sum};EXEC")),
            Call::Push => (Action::Push(id.clone()), format!("RPUSH {key} {id}")),
            Call::Pop => (Action::Pop, format!("LPOP {key}")),
            Call::BlockingPop(timeout) => (Action::Pop, format!("BLPOP {key} {timeout}")),
            Call::ReadQueue => (Action::Get, format!("LRANGE {key} 0 -1")),
            Call::IncrementPair => (Action::Add(1), format!("MULTI;INCR {key};INCR {key}2;EXEC")),
            Call::ReadPair => (Action::Get, format!("MGET {key} {key}2")),
            Call::SetVolatile => (Action::Set(id.clone()), format!("SET {key} {id} PX 200")),
        }
    }

    /// Translates a result. Returns `None` if it has the wrong form.
    pub(super) fn reply(self, value: &Value) -> Option<Reply> {
        match (self, value.as_elements()) {
            (Call::Lock, None) => Some(Reply::Number((*value != Value::Null).into())),
            (Call::SetVolatile, None) => Some(Reply::Done),
            (Call::Replace(sum), Some([set])) if !set.is_error() => Some(Reply::Number(sum)),
            (Call::BlockingPop(_) | Call::IncrementPair | Call::ReadPair, Some([_, last])) => {
                scalar(last)
            }
            (Call::ReadQueue, Some(jobs)) => {
                let jobs: Vec<_> = jobs.iter().map(text).collect::<Option<_>>()?;
                Some(Reply::Value((!jobs.is_empty()).then(|| jobs.join(" "))))
            }
            _ => scalar(value),
        }
    }

    /// Whether a result shows only half of a transaction.
    pub(super) fn is_torn(self, value: &Value) -> bool {
        matches!(self, Call::IncrementPair | Call::ReadPair)
            && value.as_elements().is_some_and(|pair| pair.first() != pair.last())
    }

    /// The coverage counter of its successes.
    pub(super) fn counter(self) -> &'static str {
        match self {
            Call::Lock | Call::Unlock => "homes: lock commands",
            Call::BlockingPop(_) => "homes: jobs from blocking pops",
            Call::IncrementPair => "homes: transactions",
            Call::Replace(_) => "homes: transactions with WATCH",
            _ if self == Call::Watch || Call::READS.contains(&self) => "homes: linearizable reads",
            _ => "homes: other writes",
        }
    }
}

fn scalar(value: &Value) -> Option<Reply> {
    match value {
        Value::Null => Some(Reply::Value(None)),
        Value::Integer(number) => Some(Reply::Number(*number)),
        Value::Error(_) => None,
        _ => Some(Reply::Value(Some(text(value)?))),
    }
}

pub(super) fn text(value: &Value) -> Option<String> {
    value.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}
