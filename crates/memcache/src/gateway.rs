//! One connection's translator: requests in, commands out; replies in, responses out.
//!
//! Both inputs may be split at any byte. Buffers are reused, so a request allocates nothing once
//! the connection is warm.

use std::sync::Arc;

use crate::counters::Counters;
use crate::format::{Format, Operation};
use crate::line::{put_error, put_line};
use crate::queue::{Fifo, Pending, Queue};
use crate::reply::{self, Reply};
use crate::request::{Login, Requests, Step};
use crate::stats::Service;
use crate::{binary, meta, text};

/// The start of the error for a write whose outcome is uncertain.
const UNKNOWN: &[u8] = b"UNKNOWN ";

/// Translates between a memcached client and the server's RESP command path.
pub struct Gateway {
    service: Arc<Service>,
    worker: usize,
    requests: Requests,
    /// Decided by the connection's first byte.
    is_binary: Option<bool>,
    /// Where the parser stopped. [`Step::Consumed`] holds the bytes that are yet to be discarded.
    stopped_at: Step,
    partial_request: Vec<u8>,
    partial_reply: Vec<u8>,
    /// The first error among the commands of the current request. It ends the request's response.
    failure: Option<Vec<u8>>,
    /// One of the commands of the current request may have changed data.
    may_have_written: bool,
    responses: Fifo,
}

impl Gateway {
    /// Creates the gateway of a connection that is served by worker number `worker`.
    #[must_use]
    pub fn new(service: Arc<Service>, worker: usize, login: Login) -> Gateway {
        let item_size_max = service.item_size_max;
        Gateway {
            service,
            worker,
            requests: Requests { queue: Queue::default(), login, item_size_max },
            is_binary: None,
            stopped_at: Step::Consumed(0),
            partial_request: Vec::new(),
            partial_reply: Vec::new(),
            failure: None,
            may_have_written: false,
            responses: Fifo::default(),
        }
    }

    /// Takes bytes from the client and adds the complete requests to [`Gateway::commands`].
    pub fn on_requests(&mut self, bytes: &[u8]) {
        let total = self.partial_request.len() + bytes.len();
        let may_be_complete = match self.stopped_at {
            Step::Closed => return,
            Step::Consumed(discarded) => {
                let rest = self.parse(bytes, discarded);
                return self.partial_request.extend_from_slice(rest);
            }
            Step::NeedsBytes(len) => total >= len,
            Step::NeedsNewline(len_max) => total >= len_max || bytes.contains(&b'\n'),
        };
        self.partial_request.extend_from_slice(bytes);
        if may_be_complete {
            let mut input = std::mem::take(&mut self.partial_request);
            let parsed = total - self.parse(&input, 0).len();
            input.drain(..parsed);
            self.partial_request = input;
        }
    }

    /// Parses requests from offset `at` on, and returns the incomplete one at the end.
    fn parse<'a>(&mut self, input: &'a [u8], mut at: usize) -> &'a [u8] {
        while at < input.len() {
            let rest = &input[at..];
            self.stopped_at = match self.is_binary.get_or_insert(rest[0] == binary::MAGIC) {
                true => binary::parse(&mut self.requests, rest),
                false => text::parse(&mut self.requests, rest),
            };
            match self.stopped_at {
                Step::Consumed(len) => at += len,
                Step::Closed => return &[],
                Step::NeedsBytes(_) | Step::NeedsNewline(_) => return rest,
            }
        }
        self.stopped_at = Step::Consumed(at - input.len());
        &[]
    }

    /// The RESP commands that the server has not taken yet.
    #[inline]
    #[must_use]
    pub fn commands(&self) -> &[u8] {
        self.requests.queue.commands.unread()
    }

    /// Moves as much of [`Gateway::commands`] as fits into `room`, and returns its length.
    #[inline]
    pub fn take_commands(&mut self, room: &mut [u8]) -> usize {
        let len = room.len().min(self.commands().len());
        room[..len].copy_from_slice(&self.commands()[..len]);
        self.requests.queue.commands.consume(len);
        len
    }

    /// Takes RESP2 replies from the server and adds their translation to [`Gateway::responses`].
    pub fn on_replies(&mut self, bytes: &[u8]) {
        if self.partial_reply.is_empty() {
            let rest = self.answer_all(bytes);
            return self.partial_reply.extend_from_slice(rest);
        }
        let mut input = std::mem::take(&mut self.partial_reply);
        input.extend_from_slice(bytes);
        let answered = input.len() - self.answer_all(&input).len();
        input.drain(..answered);
        self.partial_reply = input;
    }

    fn answer_all<'a>(&mut self, mut input: &'a [u8]) -> &'a [u8] {
        while let Some(reply) = reply::take(&mut input) {
            // The server sends an unrequested reply only right before it closes the connection.
            let Some(pending) = self.requests.queue.pending.pop_front() else { continue };
            self.record(pending.operation, &reply);
            match pending.format {
                Format::Prelude | Format::Value { is_last: false, .. } => {
                    self.on_part(pending, &reply);
                }
                _ if self.failure.is_some() || self.may_have_written => {
                    self.on_last_part(pending, &reply);
                }
                _ => self.respond(pending, &reply),
            }
            self.requests.queue.contexts.consume(pending.context_len as usize);
        }
        input
    }

    /// Handles a reply to a request that has several commands.
    fn on_part(&mut self, pending: Pending, reply: &Reply<'_>) {
        self.may_have_written |= pending.operation != Operation::Get
            && match reply {
                Reply::Done(_) => true,
                Reply::Refused(_) => false,
                Reply::Error(error) => error.starts_with(UNKNOWN),
            };
        match (reply, &self.failure) {
            (Reply::Error(error), None) => self.failure = Some(error.to_vec()),
            (_, None) => self.respond(pending, reply),
            (_, Some(_)) => {}
        }
    }

    /// Ends such a request. After a write, the error of another command would wrongly tell the
    /// client that nothing was executed.
    fn on_last_part(&mut self, pending: Pending, reply: &Reply<'_>) {
        self.on_part(pending, reply);
        let may_have_written = std::mem::take(&mut self.may_have_written);
        let Some(mut error) = self.failure.take() else { return };
        if may_have_written && !error.starts_with(UNKNOWN) {
            let cause = error.strip_suffix(b"; nothing was done").unwrap_or(&error);
            error = [UNKNOWN, b"the request may have been executed in part: ", cause].concat();
        }
        self.respond(pending, &Reply::Error(&error));
    }

    /// Updates the counters and the login state.
    #[inline]
    fn record(&mut self, operation: Operation, reply: &Reply<'_>) {
        self.service.counters[self.worker].count(operation, reply);
        let login = &mut self.requests.login;
        match (operation, reply) {
            (Operation::Login, Reply::Done(_)) => *login = Login::Done,
            (Operation::Login, _) if *login == Login::Pending => {
                *login = Login::Required;
                if let Step::NeedsBytes(_) | Step::NeedsNewline(_) = self.stopped_at {
                    // The next request was measured against the limits of a logged-in client.
                    self.stopped_at = Step::NeedsBytes(0);
                }
            }
            (Operation::ResetStats, Reply::Done(_)) => {
                self.service.counters.iter().for_each(Counters::reset);
            }
            _ => {}
        }
    }

    #[inline]
    fn respond(&mut self, pending: Pending, reply: &Reply<'_>) {
        let context = &self.requests.queue.contexts.unread()[..pending.context_len as usize];
        let out = &mut self.responses.tail;
        match (pending.format, reply) {
            (Format::Value { with_cas, is_last }, Reply::Done(_) | Reply::Refused(_)) => {
                if let Reply::Done(item) = reply {
                    text::response::value(out, context, item, with_cas.then_some(item.cas));
                }
                if is_last {
                    put_line(out, b"END");
                }
            }
            (Format::Silent | Format::Prelude, _) => {}
            (Format::Fixed, _) => put_line(out, context),
            (Format::Meta, _) => meta::response::encode(out, context, reply),
            (Format::Binary(header), _) => {
                binary::response::encode(out, header, context, reply, &self.service);
            }
            (Format::BinaryError(header, status), _) => {
                binary::response::error(out, header, status);
            }
            (Format::Stats(report), Reply::Done(info)) => {
                text::response::stats(out, &self.service.report(report, info.value));
            }
            (Format::Listing, Reply::Done(listing)) => {
                out.extend_from_slice(listing.value);
                put_line(out, b"END");
            }
            (_, Reply::Error(error)) => put_error(out, error),
            (Format::Status | Format::Stats(_) | Format::Listing, _) => {
                text::response::status(out, pending.operation, reply);
            }
        }
    }

    /// The bytes that are ready for the client.
    #[inline]
    #[must_use]
    pub fn responses(&self) -> &[u8] {
        self.responses.unread()
    }

    /// Drops the first `len` bytes of [`Gateway::responses`].
    #[inline]
    pub fn on_sent(&mut self, len: usize) {
        self.responses.consume(len);
    }

    /// Whether credentials await the server's answer. Requests behind them may have any size, so
    /// the caller should get that answer before it reads more.
    #[inline]
    #[must_use]
    pub fn is_logging_in(&self) -> bool {
        self.requests.login == Login::Pending
    }

    /// The bytes of its buffers.
    #[must_use]
    pub fn memory(&self) -> usize {
        let Queue { commands, pending, contexts } = &self.requests.queue;
        let fifos = [commands, contexts, &self.responses].map(|fifo| &fifo.tail);
        let buffers = fifos.into_iter().chain([&self.partial_request, &self.partial_reply]);
        buffers.map(Vec::capacity).sum::<usize>() + pending.capacity() * size_of::<Pending>()
    }

    /// Frees the buffers that are empty.
    pub fn release_buffers(&mut self) {
        let Queue { commands, pending, contexts } = &mut self.requests.queue;
        let fifos = [commands, contexts, &mut self.responses].map(|fifo| &mut fifo.tail);
        let buffers = fifos.into_iter().chain([&mut self.partial_request, &mut self.partial_reply]);
        buffers.filter(|buffer| buffer.is_empty()).for_each(Vec::shrink_to_fit);
        if pending.is_empty() {
            pending.shrink_to_fit();
        }
    }
}
