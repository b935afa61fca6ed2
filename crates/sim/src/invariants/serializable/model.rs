//! The groups of keys that transactions use, and what each transaction does on a single Redis.

use super::TransactionId;
use crate::invariants::RENEWED_MS;

/// The number of accounts, and of the clients that may own a lock.
pub(crate) const PARTIES: usize = 3;
/// The lowest balance that a transfer may leave. Accounts start at zero, so they need no set-up.
pub(crate) const BALANCE_MIN: i64 = -100;
/// The number of owners that a semaphore admits.
pub(crate) const PERMITS: usize = 2;
/// The highest count of a reentrant lock, so that random releases often free it.
pub(crate) const REENTRIES_MAX: i64 = 2;
/// The reply of PEXPIRETIME for a missing key.
const NO_KEY: i64 = -2;

/// A group of keys that transactions read and write together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Group {
    /// A counter, a hash field and a plain value.
    Accounts,
    /// A string that SET NX creates.
    Mutex,
    /// A hash with a count for its owner, and a deadline, as Redisson's lock.
    Reentrant,
    /// A set of owners.
    Semaphore,
    /// A sorted set of owners.
    RankedSemaphore,
    /// A list with one token, and a string that names the owner who has popped it.
    Token,
}

/// A conditional write. Accounts and owners are numbered from 1 to [`PARTIES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Transfer { from: usize, to: usize, amount: i64 },
    Acquire(usize),
    Release(usize),
}

/// The contents of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct State {
    /// The length of the group's log.
    pub(crate) version: usize,
    /// The last id in the log, or 0.
    pub(crate) writer: TransactionId,
    /// The other replies to [`Group::reads`]. A null counts as 0.
    pub(crate) values: Vec<i64>,
}

/// The deadline that a transaction gives a lock. It does not pass during a run.
pub(crate) fn deadline_ms(id: TransactionId) -> i64 {
    RENEWED_MS as i64 + id as i64
}

impl Group {
    pub(crate) const ALL: [Group; 6] = [
        Group::Accounts,
        Group::Mutex,
        Group::Reentrant,
        Group::Semaphore,
        Group::RankedSemaphore,
        Group::Token,
    ];

    /// The names of its keys. The first is the log.
    pub(super) fn key_names(self) -> &'static [&'static str] {
        match self {
            Group::Accounts => &["log", "counter", "hash", "value"],
            Group::Token => &["log", "free", "owner"],
            _ => &["log", "lock"],
        }
    }

    /// The commands that read the whole group, whose keys are `keys`.
    pub(crate) fn reads(self, keys: &[String]) -> Vec<String> {
        let [log, first, rest @ ..] = keys else { unreachable!("a group has a log and data") };
        let values = match self {
            Group::Accounts => vec![
                format!("GET {first}"),
                format!("HGET {} balance", rest[0]),
                format!("GET {}", rest[1]),
            ],
            Group::Mutex => vec![format!("GET {first}")],
            Group::Reentrant => {
                vec![format!("HMGET {first} 1 2 3"), format!("PEXPIRETIME {first}")]
            }
            Group::Semaphore => vec![format!("SMISMEMBER {first} 1 2 3")],
            Group::RankedSemaphore => vec![format!("ZMSCORE {first} 1 2 3")],
            Group::Token => vec![format!("LLEN {first}"), format!("GET {}", rest[0])],
        };
        [vec![format!("LLEN {log}"), format!("LINDEX {log} -1")], values].concat()
    }

    pub(super) fn initial_state(self) -> State {
        let values = match self {
            Group::Mutex => vec![0],
            Group::Token => vec![0, 0],
            Group::Reentrant => vec![0, 0, 0, NO_KEY],
            Group::Accounts | Group::Semaphore | Group::RankedSemaphore => vec![0; PARTIES],
        };
        State { version: 0, writer: 0, values }
    }

    /// The state after a transaction, or `None` if its condition is false.
    pub(super) fn apply(self, state: &State, id: TransactionId, change: Change) -> Option<State> {
        let mut values = state.values.clone();
        match change {
            Change::Transfer { from, to, amount } => {
                values[from - 1] -= amount;
                values[to - 1] += amount;
                (values[from - 1] >= BALANCE_MIN).then_some(())?;
            }
            Change::Acquire(owner) => self.acquire(&mut values, id, owner)?,
            Change::Release(owner) => self.release(&mut values, owner)?,
        }
        Some(State { version: state.version + 1, writer: id, values })
    }

    fn acquire(self, values: &mut [i64], id: TransactionId, owner: usize) -> Option<()> {
        let owners = values.iter().take(PARTIES).filter(|it| **it != 0).count();
        match (self, &mut *values) {
            (Group::Mutex, [holder @ 0]) => *holder = owner as i64,
            (Group::Token, [free, holder @ 0]) => (*free, *holder) = (0, owner as i64),
            (Group::Reentrant, [counts @ .., deadline])
                if owners == 0 || (1..REENTRIES_MAX).contains(&counts[owner - 1]) =>
            {
                counts[owner - 1] += 1;
                *deadline = deadline_ms(id);
            }
            (Group::Semaphore | Group::RankedSemaphore, members)
                if owners < PERMITS && members[owner - 1] == 0 =>
            {
                members[owner - 1] = if self == Group::Semaphore { 1 } else { id as i64 + 1 };
            }
            _ => return None,
        }
        Some(())
    }

    fn release(self, values: &mut [i64], owner: usize) -> Option<()> {
        match (self, values) {
            (Group::Mutex, [holder]) if *holder == owner as i64 => *holder = 0,
            (Group::Token, [free, holder]) if *holder == owner as i64 => (*free, *holder) = (1, 0),
            (Group::Reentrant, [counts @ .., deadline]) if counts[owner - 1] > 0 => {
                counts[owner - 1] -= 1;
                if counts[owner - 1] == 0 {
                    *deadline = NO_KEY;
                }
            }
            (Group::Semaphore | Group::RankedSemaphore, members) if members[owner - 1] != 0 => {
                members[owner - 1] = 0;
            }
            _ => return None,
        }
        Some(())
    }
}
