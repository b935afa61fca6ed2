//! Delays ONCE and XADD IDMP on a leaderless primary until a majority has confirmed their
//! [reservations](trefoil_store::reservation).

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::types::{earlier_entry, idempotence_key};
use trefoil_commands::{Call, CommandError, Flags, Hold, Traits};
use trefoil_replication::leaderless::Term;
use trefoil_store::reservation::{Reserved, reserve};
use trefoil_store::txn::{StripeId, Txn};
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::stored::ReplyKey;
use crate::session::Session;
use crate::session::transaction::{Queue, QueuedCall};
use crate::worker::Worker;
use crate::worker::memory::Room;

/// While all replicas are reachable, a revocation becomes causally stable well within this time.
const DOUBT_WAIT_MS: u64 = 3_000;

const UNCONFIRMED: CommandError = CommandError::Other(
    "NOQUORUM a majority of the replicas did not reserve the request's id in time; nothing was done",
);

/// A call that must not run twice.
struct Request<'a> {
    call: QueuedCall<'a>,
    reply_key: Vec<u8>,
    ttl_ms: u64,
}

impl Worker {
    /// Reserves the ids of a command, or of the transaction that it executes. Returns whether it
    /// may run now; otherwise it must be retried.
    pub(in crate::worker) fn reserve_ids(
        &mut self,
        session: &mut Session,
        term: Term,
        command: QueuedCall<'_>,
    ) -> Result<bool, CommandError> {
        let queue = session.queue().filter(|_| command.entry.is_exec());
        let calls = queue.into_iter().flat_map(Queue::calls).chain([command]);
        let requests: Vec<_> = calls.filter_map(|call| self.request_of(session, call)).collect();
        if requests.is_empty() || is_planted(Defect::OnceMergedTwice) {
            return Ok(true);
        }
        let reserved = Some((term, requests.iter().map(|it| it.reply_key.clone()).collect()));
        if !self.pass.is_inside() {
            // A command that waits for the exclusive gate has to renew its claim in every turn.
            return Ok(session.freshness.as_ref().is_some_and(|it| it.reserved == reserved));
        }
        if self.node.held(self.writer.now_ms).is_some() {
            self.node.note_held(session.address.id);
            return Ok(false);
        }
        let (room, mut may_run) = (self.room(), true);
        if self.node.log.holds_writes() || room == Room::Soon {
            return Ok(false);
        }
        for request in requests {
            let state = self.reserve_id(&request, room == Room::None)?;
            may_run &= self.is_ready(state, term)?;
        }
        session.freshness.get_or_insert_default().reserved = reserved.filter(|_| may_run);
        Ok(may_run)
    }

    fn request_of<'a>(&mut self, session: &Session, call: QueuedCall<'a>) -> Option<Request<'a>> {
        let QueuedCall { entry, db, args } = call;
        let (reply_key, ttl_ms) = if entry.spec.flags.has(Flags::WRAPS) {
            let (name, _) = ReplyKey::identify(session.login.name(), self.check_once(args).ok()?);
            (name, self.node.settings.once_ttl_ms.load(Relaxed))
        } else if entry.has(Traits::IDEMPOTENCE_KEY) {
            // Parsing locks no key and writes no reply.
            let txn = &mut Txn::several(&self.node.keyspace, &mut self.writer, db, &mut Vec::new());
            let mut unused = ReplyBuf::new();
            let (out, hold) = (Reply::new(&mut unused, session.protocol), Hold::Brief);
            let (string_len_max, first_key, wait) = (0, None, None);
            idempotence_key(&Call { args, txn, out, db, string_len_max, hold, first_key, wait })?
        } else {
            return None;
        };
        Some(Request { call, reply_key, ttl_ms })
    }

    fn reserve_id(
        &mut self,
        Request { call, reply_key, ttl_ms }: &Request<'_>,
        is_out_of_memory: bool,
    ) -> Result<Reserved, CommandError> {
        let key = self.node.keyspace.key(reply_key);
        self.stripes.clear();
        self.stripes.push(StripeId::of(&self.node.keyspace, call.db, &key));
        let may_write = self.admit_once(is_out_of_memory);
        let (state, _) = self.in_transaction(call.db, false, |_, txn| {
            let has_run = match call.entry.spec.flags.has(Flags::WRAPS) {
                true => txn.peek(&key).is_some(),
                false => earlier_entry(txn, &txn.key(call.args.get(1)), reply_key).is_some(),
            };
            match has_run {
                true => Ok(Reserved::Unnecessary),
                false => reserve(txn, reply_key, *ttl_ms, may_write),
            }
        });
        state
    }

    /// Whether a request may run. If not, this arranges a retry, or fails after a timeout.
    fn is_ready(&mut self, reserved: Reserved, term: Term) -> Result<bool, CommandError> {
        let (since_ms, timeout_ms, error) = match reserved {
            Reserved::Unnecessary => return Ok(true),
            Reserved::Held(_, lsn) if self.node.confirmed(term) >= Some(lsn) => return Ok(true),
            Reserved::Held(since_ms, _) => {
                (since_ms, self.node.settings.freshness.ack_timeout_ms.load(Relaxed), UNCONFIRMED)
            }
            Reserved::InDoubt(since_ms) => (since_ms, DOUBT_WAIT_MS, CommandError::IN_DOUBT),
        };
        if timeout_ms != 0 && self.writer.now_ms.abs_diff(since_ms) >= timeout_ms {
            return Err(error);
        }
        self.retry_later();
        Ok(false)
    }
}
