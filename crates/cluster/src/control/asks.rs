//! This node's requests to the Raft leader. Each is retried until it is answered or times out.
//!
//! Retries carry the same [`RequestId`] and the same epoch, by which the Raft leader recognizes
//! them. A timeout does not mean that the request had no effect.

use std::collections::BTreeMap;

use trefoil_clock::Epoch;

use super::{Action, Control, Done, Request, RequestError, RequestId};
use crate::message::Message;

/// The recipient of a request's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// The driver, through [`Action::Answer`].
    Person,
    /// The pending proposal of an electable set.
    Wish,
}

/// The unanswered requests, by sequence number.
#[derive(Debug, Default)]
pub(super) struct Asks {
    last: u64,
    open: BTreeMap<u64, Asked>,
}

#[derive(Debug)]
struct Asked {
    request: Request,
    origin: Origin,
    /// The shard's epoch when the request was made.
    epoch: Epoch,
    next_ms: u64,
    until_ms: u64,
}

impl Asks {
    /// Schedules a retry of all requests, because the Raft leader has changed.
    pub(super) fn ask_at_once(&mut self, now_ms: u64) {
        self.open.values_mut().for_each(|asked| asked.next_ms = now_ms);
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.open.values().map(|asked| asked.next_ms.min(asked.until_ms)).min()
    }

    /// Stops retrying a request, which may still take effect.
    pub(super) fn withdraw(&mut self, seq: u64) {
        self.open.remove(&seq);
    }
}

impl Control {
    pub(super) fn ask(&mut self, now_ms: u64, request: Request, origin: Origin) -> RequestId {
        self.asks.last += 1;
        let seq = self.asks.last;
        let until_ms =
            now_ms.saturating_add(self.options.request_ms).saturating_add(request.takes_ms());
        let asked = Asked { request, origin, epoch: self.epoch(), next_ms: now_ms, until_ms };
        self.asks.open.insert(seq, asked);
        self.request_id(seq)
    }

    fn request_id(&self, seq: u64) -> RequestId {
        RequestId { node: self.own.node, generation: self.own.generation, seq }
    }

    /// Fails the requests that have timed out, and sends those that are due.
    pub(super) fn ask_again(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let over = |_: &u64, asked: &mut Asked| asked.until_ms <= now_ms;
        let over: Vec<(u64, Asked)> = self.asks.open.extract_if(.., over).collect();
        for (seq, asked) in over {
            self.conclude(now_ms, seq, asked.origin, Err(RequestError::Unanswered), out);
        }
        let leader = self.raft.leader();
        let next_ms = now_ms.saturating_add(self.options.ask_ms);
        let mut due = Vec::new();
        for (&seq, asked) in self.asks.open.iter_mut().filter(|(_, it)| it.next_ms <= now_ms) {
            asked.next_ms = next_ms;
            due.push((seq, asked.epoch, asked.request.clone()));
        }
        for (seq, epoch, request) in due {
            let id = self.request_id(seq);
            if let Some(leader) = leader {
                self.send(leader, Message::Ask { id, epoch, request }, out);
            }
        }
    }

    /// Handles the Raft leader's answer. Duplicates and answers to an earlier process are ignored.
    pub(super) fn on_answer(
        &mut self,
        now_ms: u64,
        id: RequestId,
        result: Result<Done, RequestError>,
        out: &mut Vec<Action>,
    ) {
        if id == self.request_id(id.seq)
            && let Some(asked) = self.asks.open.remove(&id.seq)
        {
            self.conclude(now_ms, id.seq, asked.origin, result, out);
        }
    }

    fn conclude(
        &mut self,
        now_ms: u64,
        seq: u64,
        origin: Origin,
        result: Result<Done, RequestError>,
        out: &mut Vec<Action>,
    ) {
        match origin {
            Origin::Person => {
                let id = self.request_id(seq);
                out.push(Action::Answer { id, result });
            }
            Origin::Wish => self.on_wish_answered(now_ms, seq, result.is_ok()),
        }
    }
}
