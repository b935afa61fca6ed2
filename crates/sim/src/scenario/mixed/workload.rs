//! The commands of the mixed workload.

use trefoil_check::Action;
use trefoil_wire::resp::client::Value;

use crate::invariants::LOCK;
use crate::invariants::mixed::{LEASE_MS, amount_of};
use crate::rng::Rng;

/// The prefix whose rule comes and goes. It covers every second lock, but not the guarded keys.
pub(in crate::scenario) const RULED: &str = "ruled:";

const RELEASE: &str =
    "return(redis.call('GET',KEYS[1])==ARGV[1])and(redis.call('DEL',KEYS[1]))or(0)";

/// How a cell stores its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::scenario) enum Form {
    Counter,
    /// A string such as `+1+16`.
    Text,
    Field,
    Score,
}

/// A number in a key of its own, which gets both plain and ordered writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::scenario) struct Cell {
    pub(in crate::scenario) form: Form,
    pub(in crate::scenario) number: usize,
}

/// A write to a cell. All but the first three are ordered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::scenario) enum Write {
    Set,
    Delete,
    /// Removes the field of a hash, and the key of any other cell.
    Remove,
    Add,
    AddInScript,
    Create,
    /// Adds to the value that was read under WATCH.
    Replace(i64),
}

/// An operation. Locks and leases are identified by their number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::scenario) enum Call {
    Write(Cell, Write),
    Watch(Cell),
    /// Reads the value on which the replicas have converged.
    Check(Cell),
    Lock(usize),
    /// Reads the plain key that the lock guards.
    Read(usize),
    Update(usize, i64),
    Unlock(usize),
    UnlockInScript(usize),
    Lease(usize),
    Renew(usize),
}

/// Gives every third key the partition whose primary the faults isolate.
fn key_name(name: &str, number: usize) -> String {
    format!("{}:{name}{number}", if number.is_multiple_of(3) { LOCK } else { "mixed" })
}

pub(super) fn lock_key(number: usize) -> String {
    format!("{}{}", if number % 2 == 1 { RULED } else { "" }, key_name("lock", number))
}

pub(super) fn lease_key(number: usize) -> String {
    key_name("lease", number)
}

impl Cell {
    pub(super) fn key(self) -> String {
        key_name(&format!("{:?}", self.form).to_lowercase(), self.number)
    }

    /// A call that can be part of a pipeline.
    pub(super) fn draw_write(self, rng: &mut Rng) -> Call {
        let write = match (rng.below(12), self.form) {
            (0 | 1, _) => Write::Set,
            (2, Form::Field) => Write::Remove,
            (2 | 3, _) => Write::Delete,
            (4, Form::Counter | Form::Text) => Write::Create,
            (5 | 6, _) => Write::AddInScript,
            _ => Write::Add,
        };
        Call::Write(self, write)
    }

    fn read(self) -> String {
        match self.form {
            Form::Counter | Form::Text => format!("GET {}", self.key()),
            Form::Field => format!("HGET {} it", self.key()),
            Form::Score => format!("ZSCORE {} it", self.key()),
        }
    }

    fn set(self, value: i64) -> String {
        match self.form {
            Form::Counter | Form::Text => format!("SET {} {value}", self.key()),
            Form::Field => format!("HSET {} it {value}", self.key()),
            Form::Score => format!("ZADD {} {value} it", self.key()),
        }
    }

    fn add(self, amount: i64) -> String {
        match self.form {
            Form::Counter => format!("INCRBY {} {amount}", self.key()),
            Form::Text => format!("APPEND {} +{amount}", self.key()),
            Form::Field => format!("HINCRBY {} it {amount}", self.key()),
            Form::Score => format!("ZINCRBY {} {amount} it", self.key()),
        }
    }

    fn write(self, write: Write, amount: i64) -> String {
        let (key, add) = (self.key(), self.add(amount));
        let call = |line: &str| format!("redis.call('{}')", line.replace(' ', "','"));
        match (write, self.form) {
            (Write::Set, _) => self.set(amount),
            (Write::Remove, Form::Field) => format!("HDEL {key} it"),
            (Write::Delete | Write::Remove, _) => format!("DEL {key}"),
            (Write::Add, Form::Text) => format!("MULTI;{add};{};EXEC", self.read()),
            (Write::Add, _) => add,
            (Write::AddInScript, _) => {
                format!("EVAL {}return({}) 1 {key}", call(&add), call(&self.read()))
            }
            (Write::Create, _) => format!("SETNX {key} {amount}"),
            (Write::Replace(old), _) => format!("MULTI;{};EXEC", self.set(old + amount)),
        }
    }
}

impl Write {
    /// What the checker takes the write with this index for.
    pub(super) fn action(self, index: usize) -> Action {
        match self {
            Write::Set => Action::Set(amount_of(index).to_string()),
            Write::Delete | Write::Remove => Action::Delete,
            _ => Action::Add(amount_of(index)),
        }
    }
}

impl Call {
    /// The commands, separated by semicolons. The last one returns the result. `index` is that of a
    /// write among those of its cell.
    pub(super) fn commands(self, client: usize, index: usize) -> String {
        match self {
            Call::Write(cell, write) => cell.write(write, amount_of(index)),
            Call::Watch(cell) => format!("WATCH {};{}", cell.key(), cell.read()),
            Call::Check(cell) => cell.read(),
            Call::Lock(lock) => format!("SET {} c{client} NX", lock_key(lock)),
            Call::Read(lock) => format!("GET {}", key_name("guarded", lock)),
            Call::Update(lock, count) => format!("SET {} {count}", key_name("guarded", lock)),
            Call::Unlock(lock) => format!("DEL {}", lock_key(lock)),
            Call::UnlockInScript(lock) => format!("EVAL {RELEASE} 1 {} c{client}", lock_key(lock)),
            Call::Lease(lease) => format!("SET {} c{client} NX PX {LEASE_MS}", lease_key(lease)),
            Call::Renew(lease) => format!("PEXPIRE {} {LEASE_MS}", lease_key(lease)),
        }
    }

    /// The lock without a deadline that it is about.
    pub(super) fn lock(self) -> Option<usize> {
        match self {
            Call::Lock(lock)
            | Call::Read(lock)
            | Call::Update(lock, _)
            | Call::Unlock(lock)
            | Call::UnlockInScript(lock) => Some(lock),
            _ => None,
        }
    }
}

/// The number in a reply, or in the last reply of a transaction. A missing value counts as 0.
pub(super) fn number_in(value: &Value) -> Option<i64> {
    match value.as_elements().map_or(Some(value), <[Value]>::last)? {
        Value::Null => Some(0),
        Value::Integer(number) => Some(*number),
        other => {
            let text = str::from_utf8(other.as_bytes()?).ok()?;
            text.trim_start_matches('+').split('+').map(|it| it.parse::<i64>().ok()).sum()
        }
    }
}
