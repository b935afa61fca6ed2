//! Delays ONCE and XADD IDMP on a leaderless primary if they need a
//! [reservation](trefoil_store::reservation), or find one of an earlier attempt.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::types::{earlier_entry, idempotence_key, may_be_idempotent};
use trefoil_commands::{Call, CommandError, Flags, Hold, Traits};
use trefoil_replication::leaderless::Term;
use trefoil_store::reservation::{Reserved, exists, reserve};
use trefoil_store::txn::StripeId;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::once_intent;
use super::stored::ReplyKey;
use crate::session::transaction::{Queue, QueuedCall};
use crate::session::{Session, Suspended};
use crate::worker::Worker;
use crate::worker::executor::{Locks, Permit, Progress, Scope};

/// While all replicas are reachable, a revocation becomes causally stable well within this time.
const DOUBT_WAIT_MS: u64 = 3_000;

const UNCONFIRMED: CommandError = CommandError::Refused(Refusal::IdNotReserved);

/// A call that must not run twice.
struct Request {
    db: u8,
    /// The stream, for XADD IDMP.
    stream: Option<Vec<u8>>,
    reply_key: Vec<u8>,
    ttl_ms: u64,
}

/// Whether a queued command is a flush, or a script that could call one.
fn may_flush(QueuedCall { entry, args, .. }: QueuedCall<'_>) -> bool {
    let (entry, _) = entry.unwrapped(args);
    let is_flush = entry.spec.flags.has(Flags::EXCLUSIVE) && entry.spec.keys.is_empty();
    entry.spec.flags.has(Flags::WRITE) && (is_flush || entry.runs_script())
}

impl Worker {
    /// Reserves the ids of a command, or of the transaction that it executes, where necessary.
    /// Returns whether it may run now; otherwise it must be retried.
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
        let may_flush = queue.is_some_and(|queue| queue.calls().any(may_flush))
            || matches!(&session.suspended, Some(Suspended::Script(it)) if it.reserves_id);
        let reply_keys = requests.iter().map(|it| it.reply_key.clone()).collect();
        let reserved = Some((term, may_flush, reply_keys));
        if !self.executor.may_touch_data() {
            // A command that waits for the exclusive gate has to renew its claim in every turn.
            return Ok(session.freshness.as_ref().is_some_and(|it| it.reserved == reserved));
        }
        let Ok(admission) = self.executor.admit(once_intent(session)) else { return Ok(false) };
        let mut may_run = true;
        for request in requests {
            self.executor.collect_stripes(|keyspace, stripes| {
                let key = keyspace.key(&request.reply_key);
                stripes.push(StripeId::of(keyspace, request.db, &key));
            });
            let Ok(permit) = self.executor.lock(admission, Locks::Stripes) else {
                return Ok(false);
            };
            let state = self.reserve_id(session, &request, may_flush, permit)?;
            may_run &= self.is_ready(state, term)?;
        }
        session.freshness.get_or_insert_default().reserved = reserved.filter(|_| may_run);
        Ok(may_run)
    }

    fn request_of(&mut self, session: &Session, call: QueuedCall<'_>) -> Option<Request> {
        let QueuedCall { entry, db, args } = call;
        let (reply_key, ttl_ms) = if entry.spec.flags.has(Flags::WRAPS) {
            let (name, _) = ReplyKey::identify(session.login.name(), self.check_once(args).ok()?);
            (name, self.replica.settings.once_ttl_ms.load(Relaxed))
        } else if entry.has(Traits::IDEMPOTENCE_KEY) && may_be_idempotent(args) {
            // Parsing locks no key and writes no reply.
            let mut reader = self.executor.parser();
            let txn = &mut reader.unlocked(db);
            let mut unused = ReplyBuf::new();
            let (out, hold) = (Reply::new(&mut unused, session.protocol), Hold::Brief);
            let (string_len_max, first_key, is_in_script, wait) = (0, None, false, None);
            let call =
                Call { args, txn, out, db, string_len_max, hold, first_key, is_in_script, wait };
            idempotence_key(&call)?
        } else {
            return None;
        };
        let stream = (!entry.spec.flags.has(Flags::WRAPS)).then(|| args.get(1).to_vec());
        Some(Request { db, stream, reply_key, ttl_ms })
    }

    fn reserve_id(
        &mut self,
        session: &mut Session,
        Request { db, stream, reply_key, ttl_ms }: &Request,
        may_flush: bool,
        permit: Permit,
    ) -> Result<Reserved, CommandError> {
        let scope = Scope { session, out: &mut ReplyBuf::new() };
        let state = self.transact_nested(permit, *db, scope, |worker, txn, _| {
            if !may_flush && !exists(txn, reply_key) {
                return Ok(Progress::Pending(Ok(Reserved::Unnecessary)));
            }
            let has_run = match stream {
                Some(stream) => earlier_entry(txn, &txn.key(stream), reply_key).is_some(),
                None => txn.peek(&txn.key(reply_key)).is_some(),
            };
            Ok(Progress::Pending(match has_run {
                true => Ok(Reserved::Unnecessary),
                false => reserve(txn, reply_key, *ttl_ms, worker.admit_once()),
            }))
        });
        // An error that says that the reservation is unconfirmed must not wait for it.
        self.executor.take_dependency();
        match state? {
            Progress::Pending(state) => state,
            Progress::Replied => unreachable!("a reservation has no reply"),
        }
    }

    /// Whether a request may run. If not, this arranges a retry, or fails after a timeout.
    fn is_ready(&mut self, reserved: Reserved, term: Term) -> Result<bool, CommandError> {
        let (since_ms, timeout_ms, error) = match reserved {
            Reserved::Unnecessary => return Ok(true),
            Reserved::Held(_, lsn) if self.replica.confirmed(term) >= Some(lsn) => return Ok(true),
            Reserved::Held(since_ms, _) => (
                since_ms,
                self.replica.settings.freshness.ack_timeout_ms.load(Relaxed),
                UNCONFIRMED,
            ),
            Reserved::InDoubt(since_ms) => (since_ms, DOUBT_WAIT_MS, CommandError::IN_DOUBT),
        };
        if timeout_ms != 0 && self.now_ms().abs_diff(since_ms) >= timeout_ms {
            return Err(error);
        }
        self.router().retry_later();
        Ok(false)
    }
}
