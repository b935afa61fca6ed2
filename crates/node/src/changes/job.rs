//! Does the work of one CHANGES command, while its connection is parked.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use trefoil_replica::feed::change_slots::{Cursor, Target};
use trefoil_replica::feed::changes::feed::{self, Batch, Start};
use trefoil_replica::feed::changes::{FeedError, fetch_from_any_copy};

use super::client::SlotClient;
use super::read::{BatchRead, POLL_MAX, RETRY_TIMEOUT, with_permissions};
use super::{FeedHost, PANICKED, Poll, Wait, uses_quorums};
use crate::node::Node;
use crate::session::change_reads::{Done, Job, Work};

/// The driver of one [`Job`].
pub struct JobDriver {
    node: Arc<Node>,
    job: Arc<Job>,
    phase: Phase,
}

enum Phase {
    New,
    /// The key of a new slot must be a stream or not exist.
    CheckingStream(Start, Box<SlotClient>),
    /// A cursor is being created.
    Starting {
        start: Start,
        begun: Duration,
        retry_at: Duration,
    },
    Reading(Cursor, BatchRead),
}

impl JobDriver {
    /// Creates the driver of a job that has been taken from its queue.
    #[must_use]
    pub fn new(node: Arc<Node>, job: Arc<Job>) -> JobDriver {
        JobDriver { node, job, phase: Phase::New }
    }

    /// Returns `None` once the job has its result. The caller then wakes the connection's worker.
    pub fn step(&mut self, host: &mut dyn FeedHost) -> Option<Wait> {
        let result = catch_unwind(AssertUnwindSafe(|| self.poll(host)));
        let result = match result.unwrap_or_else(|_| Err(FeedError::Invalid(PANICKED.into()))) {
            Ok(Poll::Pending(wait)) => return Some(wait),
            Ok(Poll::Ready(done)) => Ok(done),
            Err(error) => Err(error),
        };
        self.report_to_slot(&result);
        self.job.finish(result);
        None
    }

    /// Reports the result if the job is a consumer's read from its slot's position, or beyond.
    fn report_to_slot(&self, result: &Result<Done, FeedError>) {
        let Work::Read { from: Ok(cursor), query, .. } = &self.job.work else { return };
        let slots = self.node.replica.change_slots();
        if let Some(slot) = slots.iter().find(|slot| Some(slot.id) == cursor.slot)
            && slot.into.is_none()
            && slot.cursor.is_covered_by(cursor)
            && self.job.login.may_use_slot(slot)
        {
            if cursor.is_covered_by(&slot.cursor) {
                self.node.slot_errors.on_read(slot, result.as_ref().err());
            }
            let [own, read] =
                [&slot.pattern, &query.pattern].map(|it| it.as_deref().unwrap_or(b"*"));
            let has_events = matches!(result, Ok(Done::Read(_, batch)) if batch.count > 0);
            if has_events && own == read && !query.is_keys_only {
                self.node.slot_errors.on_events_sent(slot, cursor);
            }
        }
    }

    fn poll(&mut self, host: &mut dyn FeedHost) -> Result<Poll<Done>, FeedError> {
        let (node, job) = (&self.node, &self.job);
        self.phase = match &mut self.phase {
            Phase::New => {
                host.logs()?.log_in(&job.login);
                match &job.work {
                    Work::Fetch(request) => {
                        let fetched = with_permissions(node, host.logs()?, |logs| {
                            fetch_from_any_copy(&node.replica, logs, request)
                        })?;
                        return Ok(Poll::Ready(Done::Fetched(fetched.into())));
                    }
                    Work::FetchForLeader(request) => {
                        let fetched =
                            with_permissions(node, host.logs()?, |it| it.fetch(None, request))?;
                        return Ok(Poll::Ready(Done::Fetched(fetched.into())));
                    }
                    Work::StartInto(start, target) => check_stream(node, host, *start, target)?,
                    Work::Start(start) | Work::Read { from: Err(start), .. } => {
                        Phase::starting(*start, host.now())
                    }
                    Work::Read { from: Ok(cursor), .. } => {
                        return Ok(self.on_cursor(host.now(), cursor.clone()));
                    }
                }
            }
            Phase::CheckingStream(start, client) => match client.poll_append(host) {
                Ok(Poll::Pending(wait)) => return Ok(Poll::Pending(wait)),
                Err(error) if error.starts_with("WRONGTYPE") => return Err(FeedError::NotStream),
                // With `follower-writes moved`, a node cannot look at keys that it does not store.
                Err(error) if !error.starts_with("MOVED") => return Err(unwritable(&error)),
                _ => Phase::starting(*start, host.now()),
            },
            Phase::Starting { retry_at, .. } if host.now() < *retry_at => {
                return Ok(Poll::Pending(Wait::Until(*retry_at)));
            }
            Phase::Starting { start, begun, retry_at } => {
                return match feed::start(&node.replica, host.logs()?, *start) {
                    Err(error) if error.is_transient() && host.now() - *begun < RETRY_TIMEOUT => {
                        *retry_at = host.now() + POLL_MAX;
                        Ok(Poll::Pending(Wait::Until(*retry_at)))
                    }
                    result => Ok(self.on_cursor(host.now(), result?)),
                };
            }
            Phase::Reading(cursor, read) => {
                return Ok(match read.poll(node, host, cursor, || job.is_cancelled())? {
                    Poll::Ready(batch) => Poll::Ready(Done::Read(cursor.clone(), batch)),
                    Poll::Pending(wait) => Poll::Pending(wait),
                });
            }
        };
        Ok(Poll::Pending(Wait::NONE))
    }

    fn on_cursor(&mut self, now: Duration, cursor: Cursor) -> Poll<Done> {
        let Work::Read { query, block, .. } = &self.job.work else {
            return Poll::Ready(Done::Read(cursor, Batch::default()));
        };
        self.job.on_cursor();
        let read = BatchRead::new(now, &cursor, query.clone(), block.unwrap_or_default());
        self.phase = Phase::Reading(cursor, read);
        Poll::Pending(Wait::NONE)
    }
}

impl Phase {
    fn starting(start: Start, now: Duration) -> Phase {
        Phase::Starting { start, begun: now, retry_at: now }
    }
}

/// Begins to check a new slot's stream, if the slot can log in to the other nodes that it needs.
fn check_stream(
    node: &Arc<Node>,
    host: &dyn FeedHost,
    start: Start,
    target: &Target,
) -> Result<Phase, FeedError> {
    let needs_peers = node.replica.sharding.table().is_some() || uses_quorums(node);
    if needs_peers && !host.can_connect_as(&target.user) {
        return Err(FeedError::Invalid(format!(
            "a slot with INTO cannot log in to other nodes as user {} from aclfile; set \
             peer-secret or peer TLS on every node, or use a user created with ACL SETUSER",
            target.user.escape_ascii()
        )));
    }
    let mut client = SlotClient::new(Arc::clone(node), 0, target.clone());
    client.send_load().map_err(|error| unwritable(&error))?;
    Ok(Phase::CheckingStream(start, Box::new(client)))
}

fn unwritable(error: &str) -> FeedError {
    FeedError::Unavailable(format!("cannot write to the stream now: {error}"))
}
