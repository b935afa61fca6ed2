//! Operations as clients observed them: invocation time, reply time and reply.
//!
//! Times are in microseconds, on one clock that all clients of a history share. An operation
//! without a reply may have taken effect at any time after its invocation, or never.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One operation on one key.
///
/// A multi-key command is recorded as one operation per key. To check it as an atomic unit, record
/// it as a single operation on a key that represents all of its keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The client: one connection, or several that share a session.
    pub client: u32,
    /// The node that received the request.
    pub node: u32,
    /// The key that the operation reads or writes.
    pub key: String,
    /// The requested action.
    pub action: Action,
    /// When the client sent the request.
    pub invoked_us: u64,
    /// The outcome.
    pub end: End,
}

/// The action that an operation requests.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Sets the value. Checkers identify a write by its value, so each value must be unique.
    Set(String),
    /// Reads the value.
    Get,
    /// Deletes the key.
    Delete,
    /// Adds to an integer. A missing key counts as 0.
    Add(i64),
    /// Appends to the value. A missing key counts as empty.
    Append(String),
    /// Adds the set member that the key represents. Its value is then [`PRESENT`].
    Insert,
    /// Adds a value to the tail of a queue. Reading a queue returns its values separated by spaces.
    Push(String),
    /// Removes and returns the head of a queue.
    Pop,
    /// Moves the head of a queue to its tail.
    Rotate,
    /// Sets a missing key, as when acquiring a lock. The reply is 1 if it was set.
    SetIfAbsent(String),
    /// Deletes the key if it has this value, as when releasing a lock. The reply is 1 if it did.
    DeleteIfEqual(String),
}

/// The value of a key that is only ever present or absent, such as a set member.
pub const PRESENT: &str = "1";

/// How an operation ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// The client received a reply.
    Returned {
        /// When the reply arrived. This is never before the request was sent.
        at_us: u64,
        /// The content of the reply.
        reply: Reply,
    },
    /// The operation was definitely rejected: it has not taken effect and never will.
    Refused,
    /// There was no reply, or the reply left the outcome unknown.
    Unknown,
}

/// The content of a reply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// Success, without a value.
    Done,
    /// The value, if there was one.
    Value(Option<String>),
    /// The number of keys removed or members added, the sum, or the new length.
    Number(i64),
}

impl Operation {
    /// Returns when the reply arrived, if there was one.
    #[must_use]
    pub fn returned_us(&self) -> Option<u64> {
        match self.end {
            End::Returned { at_us, .. } => Some(at_us),
            End::Refused | End::Unknown => None,
        }
    }

    /// Returns the reply, if there was one.
    #[must_use]
    pub fn reply(&self) -> Option<&Reply> {
        match &self.end {
            End::Returned { reply, .. } => Some(reply),
            End::Refused | End::Unknown => None,
        }
    }

    /// Whether the action can change its key, regardless of the outcome.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.action != Action::Get
    }

    /// Whether the operation is an acknowledged write.
    #[must_use]
    pub fn is_acknowledged_write(&self) -> bool {
        self.is_write() && self.reply().is_some()
    }

    /// Returns the sequence number that a write stored or a read returned. A missing key counts
    /// as 0. Returns `None` if the value has no number, or if the reply that would show it is
    /// missing.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match (&self.action, self.reply()) {
            (Action::Set(value), _) => number_of(value),
            (Action::Get, Some(Reply::Value(None))) => Some(0),
            (Action::Get, Some(Reply::Value(Some(value)))) => number_of(value),
            (Action::Add(_), Some(Reply::Number(sum))) => u64::try_from(*sum).ok(),
            _ => None,
        }
    }
}

/// Parses a value's sequence number: the text after its last `#`, or the whole value if it has
/// none.
#[must_use]
pub fn number_of(value: &str) -> Option<u64> {
    value.rsplit('#').next()?.parse().ok()
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Seconds(self.invoked_us))?;
        match self.returned_us() {
            Some(at_us) => write!(f, " .. {}", Seconds(at_us))?,
            None => write!(f, " .. {:>11}", "")?,
        }
        write!(f, "  client {:<3} node {}  ", self.client, self.node)?;
        match &self.action {
            Action::Set(value) => write!(f, "SET {} {value}", self.key)?,
            Action::Get => write!(f, "GET {}", self.key)?,
            Action::Delete => write!(f, "DEL {}", self.key)?,
            Action::Add(amount) => write!(f, "INCRBY {} {amount}", self.key)?,
            Action::Append(value) => write!(f, "APPEND {} {value}", self.key)?,
            Action::Insert => write!(f, "SADD {}", self.key)?,
            Action::Push(value) => write!(f, "RPUSH {} {value}", self.key)?,
            Action::SetIfAbsent(value) => write!(f, "SETNX {} {value}", self.key)?,
            Action::DeleteIfEqual(value) => write!(f, "DELIFEQ {} {value}", self.key)?,
            Action::Pop => write!(f, "LPOP {}", self.key)?,
            Action::Rotate => write!(f, "LMOVE {0} {0} LEFT RIGHT", self.key)?,
        }
        match &self.end {
            End::Returned { reply, .. } => write!(f, "  -> {reply}"),
            End::Refused => write!(f, "  -> refused"),
            End::Unknown => write!(f, "  -> unknown"),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Done => write!(f, "OK"),
            Reply::Value(None) => write!(f, "nil"),
            Reply::Value(Some(value)) => write!(f, "{value}"),
            Reply::Number(number) => write!(f, "{number}"),
        }
    }
}

/// Microseconds, shown as seconds.
struct Seconds(u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>4}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Builds a completed operation of client 1 on node 0.
    pub(crate) fn answered(key: &str, action: Action, span: (u64, u64), reply: Reply) -> Operation {
        let end = End::Returned { at_us: span.1, reply };
        Operation { client: 1, node: 0, key: key.into(), action, invoked_us: span.0, end }
    }

    pub(crate) fn set(key: &str, value: &str, span: (u64, u64)) -> Operation {
        answered(key, Action::Set(value.into()), span, Reply::Done)
    }

    pub(crate) fn get(key: &str, value: Option<&str>, span: (u64, u64)) -> Operation {
        answered(key, Action::Get, span, Reply::Value(value.map(str::to_owned)))
    }

    /// Changes the operation's outcome to unknown.
    pub(crate) fn unknown(operation: Operation) -> Operation {
        Operation { end: End::Unknown, ..operation }
    }

    /// Assigns the operation to another client.
    pub(crate) fn by(client: u32, operation: Operation) -> Operation {
        Operation { client, ..operation }
    }

    #[test]
    fn the_number_of_a_value_follows_its_last_hash_sign() {
        assert_eq!(number_of("s3#17"), Some(17));
        assert_eq!(number_of("17"), Some(17));
        assert_eq!(number_of("s3#"), None);
        assert_eq!(get("a", None, (1, 2)).number(), Some(0));
        assert_eq!(answered("a", Action::Add(2), (1, 2), Reply::Number(9)).number(), Some(9));
    }

    #[test]
    fn an_operation_round_trips_through_json() {
        for operation in
            [set("a", "1", (1, 2)), get("a", None, (3, 4)), unknown(set("b", "2", (5, 6)))]
        {
            let text = serde_json::to_string(&operation).expect("plain data");
            let back: Operation =
                serde_json::from_str(&text).expect("a serialized operation parses");
            assert_eq!(back, operation);
        }
    }

    #[test]
    fn an_operation_is_displayed_as_a_log_line() {
        let line = set("a", "c1#2", (1_500_000, 1_500_200)).to_string();
        assert_eq!(line, "   1.500000 ..    1.500200  client 1   node 0  SET a c1#2  -> OK");
    }
}
