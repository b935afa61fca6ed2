//! The leader's side of exactly-once forwarding: it logs a stream's replies together with their
//! writes (ADR 50).
//!
//! Invariants:
//! * The record of a forwarded write holds its command's number and reply. So the last such record
//!   in a log splits the stream into commands that have run and commands that have left no trace.
//! * A stream stays in [`Streams`] for as long as anything can still log a record for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::CommandError;
use trefoil_replica::single_leader::completions::MESSAGES;
use trefoil_replica::sync::lock;
use trefoil_store::crdt::Basis;
use trefoil_store::record::{Completion, put_reply_header, take_reply};
use trefoil_store::txn::Txn;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use crate::mail::Address;

/// The longest reply that is logged, and the most bytes that are kept of replies that wait for a
/// record.
pub(crate) const REPLY_BYTES_MAX: usize = 512 << 10;
/// A larger buffer is freed once its replies are logged or have arrived.
const KEPT_CAPACITY: usize = 1 << 10;

/// The recorded streams that are open on this node.
#[derive(Default)]
pub(crate) struct Streams(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    open: BTreeMap<u64, Address>,
    last_id: u64,
}

struct Registration {
    /// The id that the forwarding node knows, and the one in the log.
    public_id: u64,
    id: u64,
    registry: Arc<Mutex<Registry>>,
}

/// The numbering and the unlogged replies of one stream. A blocked command has a copy, for the
/// worker that serves it.
#[derive(Clone)]
pub(crate) struct Journal {
    registration: Arc<Registration>,
    /// The number of the current command.
    number: u64,
    /// The forwarding node has the replies to the commands before this one.
    settled: u64,
    /// Replies of commands that logged nothing. They cannot run again after a later write, so its
    /// record holds them.
    carried: Vec<u8>,
    /// The same for commands of a majority home, which may have been deposed. Only a record that a
    /// successor would void can hold them, so routing puts the next write in the term too.
    carried_in_term: Vec<u8>,
    /// The current command's reply is in the log.
    is_logged: bool,
    /// The position in the last [`Mark`].
    marked: Option<Lsn>,
}

/// Tells the forwarding node where a search for its commands can start. A stream without one is not
/// recorded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) stream: u64,
    /// The commands from this number on have no record up to the position of `token`.
    pub(crate) number: u64,
    pub(crate) token: String,
    /// The version of the slot map.
    pub(crate) slot_map: u64,
}

/// A reply that is about to be logged.
#[derive(Clone, Copy)]
pub(crate) enum Recorded<'a> {
    /// The output from this position on.
    Output(&'a ReplyBuf, u64),
    Bytes(&'a [u8]),
    Error(&'a CommandError),
}

impl Streams {
    /// Starts the journal of a new stream. Ids begin at the time, so that no restart or other
    /// leader repeats one.
    pub(crate) fn open(
        &self,
        (address, user): (Address, &[u8]),
        node: u128,
        now_ms: u64,
    ) -> Journal {
        let mut registry = lock(&self.0);
        registry.last_id = (registry.last_id + 1).max(now_ms << 20);
        let public_id = registry.last_id ^ node as u64;
        let id = logged_id(public_id, user);
        registry.open.insert(id, address);
        Journal {
            registration: Arc::new(Registration { public_id, id, registry: Arc::clone(&self.0) }),
            number: 0,
            settled: 0,
            carried: Vec::new(),
            carried_in_term: Vec::new(),
            is_logged: false,
            marked: None,
        }
    }

    /// The connection of a stream that may still log a record.
    pub(crate) fn find(&self, id: u64) -> Option<Address> {
        lock(&self.0).open.get(&id).copied()
    }
}

/// A stream's id in the log. It depends on the user, so that no other user can ask for the stream's
/// replies.
pub(crate) fn logged_id(public_id: u64, user: &[u8]) -> u64 {
    let digest =
        ring::digest::digest(&ring::digest::SHA256, &[&public_id.to_le_bytes(), user].concat());
    u64::from_le_bytes(std::array::from_fn(|at| digest.as_ref()[at]))
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.registry).open.remove(&self.id);
    }
}

impl Journal {
    /// Whether the current command's reply is in the log.
    pub(crate) fn has_logged_reply(&self) -> bool {
        self.is_logged
    }

    /// Whether replies of a majority home wait for a record.
    pub(crate) fn has_replies_in_term(&self) -> bool {
        !self.carried_in_term.is_empty()
    }

    /// Logs the current command's reply in the transaction that has run it.
    pub(crate) fn record(&mut self, txn: &mut Txn<'_>, reply: Recorded<'_>) {
        debug_assert!(!self.is_logged, "a command logs one reply, and is counted before the next");
        self.add(reply);
        if matches!(txn.basis(), Basis::Record(_)) {
            self.carried.append(&mut self.carried_in_term);
        }
        let Journal { number, settled, .. } = *self;
        let stream = self.registration.id;
        if !is_planted(Defect::ReplyNotLogged) {
            txn.complete(Completion { stream, number, settled, replies: &self.carried });
        }
        self.clear();
        self.is_logged = true;
    }

    /// Adds the current command's encoded messages to its record. Returns the stream's id and the
    /// command's number.
    pub(crate) fn add_messages(&mut self, encoded: &[u8]) -> (u64, u64) {
        put_reply_header(&mut self.carried, MESSAGES, encoded.len());
        self.carried.extend_from_slice(encoded);
        (self.registration.id, self.number)
    }

    /// Ends the current command. `reply` is `None` if the client does not get it.
    pub(crate) fn on_ran(&mut self, reply: Option<Recorded<'_>>) {
        if let (false, Some(reply)) = (std::mem::take(&mut self.is_logged), reply) {
            self.add(reply);
            if self.carried.len() > 2 * REPLY_BYTES_MAX {
                self.drop_oldest();
            }
        }
        self.number += 1;
    }

    /// Like [`Journal::on_ran`], for a command of a majority home.
    pub(crate) fn on_ran_in_term(&mut self, reply: Option<Recorded<'_>>) {
        std::mem::swap(&mut self.carried, &mut self.carried_in_term);
        self.on_ran(reply);
        std::mem::swap(&mut self.carried, &mut self.carried_in_term);
    }

    /// Notes that the forwarding node has all replies so far.
    pub(crate) fn on_settled(&mut self) {
        self.settled = self.number;
        self.clear();
    }

    /// The mark for a log that has reached `appended`, unless the last one still does. The current
    /// command must not have a record.
    pub(crate) fn mark(
        &mut self,
        appended: Lsn,
        place: impl FnOnce() -> (String, u64),
    ) -> Option<Mark> {
        assert!(!self.is_logged, "a mark must not hide the record of the current command");
        let is_new = self.marked.replace(appended) != Some(appended);
        let (token, slot_map) = is_new.then(place)?;
        Some(Mark { stream: self.registration.public_id, number: self.number, token, slot_map })
    }

    /// Has [`Journal::mark`] return a mark even if the log has not grown.
    pub(crate) fn repeat_mark(&mut self) {
        self.marked = None;
    }

    fn add(&mut self, reply: Recorded<'_>) {
        let mut begin = |len: usize| {
            let fits = (1..=REPLY_BYTES_MAX).contains(&len);
            fits.then(|| put_reply_header(&mut self.carried, self.number, len)).is_some()
        };
        match reply {
            Recorded::Output(out, start) if begin((out.position() - start) as usize) => {
                out.copy_from(start, &mut self.carried);
            }
            Recorded::Bytes(bytes) if begin(bytes.len()) => self.carried.extend_from_slice(bytes),
            Recorded::Error(error) => {
                let mut out = ReplyBuf::new();
                Reply::new(&mut out, Protocol::Resp2).error(&error.text());
                self.add(Recorded::Output(&out, 0));
            }
            Recorded::Output(..) | Recorded::Bytes(_) => {}
        }
    }

    /// The oldest replies are the most likely to have arrived.
    fn drop_oldest(&mut self) {
        let (mut kept, mut rest) = (&self.carried[..], &self.carried[..]);
        while take_reply(&mut rest).is_ok() && rest.len() >= REPLY_BYTES_MAX {
            kept = rest;
        }
        self.carried.drain(..self.carried.len() - kept.len());
    }

    fn clear(&mut self) {
        for replies in [&mut self.carried, &mut self.carried_in_term] {
            replies.clear();
            replies.shrink_to(KEPT_CAPACITY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Address = Address { id: 1, worker: 0, slot: 0 };

    fn numbers(journal: &Journal) -> Vec<u64> {
        let mut rest = &journal.carried[..];
        std::iter::from_fn(|| take_reply(&mut rest).ok()).map(|(number, _)| number).collect()
    }

    #[test]
    fn a_stream_is_open_until_the_copy_of_its_blocked_command_is_gone() {
        let streams = Streams::default();
        let journal = streams.open((ADDRESS, b"user"), 7, 1_000);
        let (id, copy) = (journal.registration.id, journal.clone());
        assert_ne!(streams.open((ADDRESS, b"user"), 7, 999).registration.id, id);
        assert_ne!(logged_id(journal.registration.public_id, b"other"), id);
        drop(journal);
        assert_eq!(streams.find(id), Some(ADDRESS));
        drop(copy);
        assert_eq!(streams.find(id), None);
    }

    #[test]
    fn the_newest_unlogged_replies_are_kept_until_they_have_arrived() {
        let mut journal = Streams::default().open((ADDRESS, b"user"), 7, 1_000);
        let (large, too_large) = (vec![b'x'; REPLY_BYTES_MAX / 2], vec![b'x'; REPLY_BYTES_MAX + 1]);
        for reply in [Some(&b":1\r\n"[..]), None, Some(&too_large), Some(&large)] {
            journal.on_ran(reply.map(Recorded::Bytes));
        }
        assert_eq!(numbers(&journal), [0, 3]);
        (0..3).for_each(|_| journal.on_ran(Some(Recorded::Bytes(&large))));
        assert_eq!(numbers(&journal), [5, 6]);
        journal.on_settled();
        assert_eq!((numbers(&journal), journal.settled), (vec![], 7));
    }
}
