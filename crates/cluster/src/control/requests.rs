//! This node's requests to the Raft leader. Each is retried until it is answered or times out.
//!
//! Retries carry the same [`RequestId`] and the same epoch, by which the Raft leader recognizes
//! them. A timeout does not mean that the request had no effect.

use trefoil_clock::{Epoch, SortedMap};

use super::{Action, Control, Done, Request, RequestError, RequestId};
use crate::message::Message;

/// The recipient of a request's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Requester {
    /// The driver, through [`Action::Answer`].
    Driver,
    /// The pending proposal of an electable set.
    Proposal,
}

/// The unanswered requests, by sequence number.
#[derive(Debug, Default)]
pub(super) struct OutgoingRequests {
    last: u64,
    open: SortedMap<u64, OutgoingRequest>,
}

#[derive(Debug)]
struct OutgoingRequest {
    request: Request,
    requester: Requester,
    /// The shard's epoch when the request was made.
    epoch: Epoch,
    next_ms: u64,
    until_ms: u64,
}

impl OutgoingRequests {
    /// Schedules a retry of all requests, because the Raft leader has changed.
    pub(super) fn retry_at_once(&mut self, now_ms: u64) {
        self.open.values_mut().for_each(|pending| pending.next_ms = now_ms);
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.open.values().map(|pending| pending.next_ms.min(pending.until_ms)).min()
    }

    /// Stops retrying a request, which may still take effect.
    pub(super) fn withdraw(&mut self, seq: u64) {
        self.open.remove(&seq);
    }
}

impl Control {
    pub(super) fn send_request(
        &mut self,
        now_ms: u64,
        request: Request,
        requester: Requester,
    ) -> RequestId {
        self.requests.last += 1;
        let seq = self.requests.last;
        let until_ms =
            now_ms.saturating_add(self.options.request_ms).saturating_add(request.takes_ms());
        let pending =
            OutgoingRequest { request, requester, epoch: self.epoch(), next_ms: now_ms, until_ms };
        self.requests.open.insert(seq, pending);
        self.request_id(seq)
    }

    fn request_id(&self, seq: u64) -> RequestId {
        RequestId { node: self.own.node, generation: self.own.generation, seq }
    }

    /// Fails the requests that have timed out, and sends those that are due.
    pub(super) fn retry_requests(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let over = |_: &u64, pending: &mut OutgoingRequest| pending.until_ms <= now_ms;
        let over: Vec<(u64, OutgoingRequest)> = self.requests.open.extract_if(.., over).collect();
        for (seq, pending) in over {
            self.conclude(now_ms, seq, pending.requester, Err(RequestError::Unanswered), out);
        }
        let leader = self.raft.leader();
        let next_ms = now_ms.saturating_add(self.options.ask_ms);
        let mut due = Vec::new();
        for (&seq, pending) in self.requests.open.iter_mut().filter(|(_, it)| it.next_ms <= now_ms)
        {
            pending.next_ms = next_ms;
            due.push((seq, pending.epoch, pending.request.clone()));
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
            && let Some(pending) = self.requests.open.remove(&id.seq)
        {
            self.conclude(now_ms, id.seq, pending.requester, result, out);
        }
    }

    fn conclude(
        &mut self,
        now_ms: u64,
        seq: u64,
        requester: Requester,
        result: Result<Done, RequestError>,
        out: &mut Vec<Action>,
    ) {
        match requester {
            Requester::Driver => {
                let id = self.request_id(seq);
                out.push(Action::Answer { id, result });
            }
            Requester::Proposal => self.on_proposal_answered(now_ms, seq, result.is_ok()),
        }
    }
}
