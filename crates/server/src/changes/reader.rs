//! Does a job by repeating rounds of the feed until there are events, or the job's time is up.
//!
//! A waiting reader polls, so that the write path never has to wake it.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_node::session::change_reads::{Done, Job, Work};
use trefoil_replica::change_slots::Cursor;
use trefoil_replica::changes::feed::{self, Batch, Logs as _, Start};
use trefoil_replica::changes::{FeedError, Query};

use super::logs::ClusterLogs;

const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(20);
/// A transient error is reported once it has lasted this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// A reader whose filter matches nothing gets its cursor after this long, unless it blocks.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Reader {
    node: Arc<Node>,
    logs: ClusterLogs,
}

impl Reader {
    pub(super) fn new(node: &Arc<Node>) -> Result<Reader, FeedError> {
        Ok(Reader { node: Arc::clone(node), logs: ClusterLogs::new(node)? })
    }

    /// Sets the user of the next reads.
    pub(super) fn log_in(&mut self, login: &Login) {
        self.logs.log_in(login);
    }

    pub(super) fn run(&mut self, job: &Job) -> Result<Done, FeedError> {
        self.log_in(&job.login);
        match &job.work {
            Work::Fetch(request) => {
                Ok(Done::Fetched(self.with_permissions(|logs| logs.fetch(None, request))?.into()))
            }
            Work::Start(start) | Work::StartInto(start, _) => {
                Ok(Done::Read(self.start(*start)?, Batch::default()))
            }
            Work::Read { from, query, block } => {
                let mut cursor = from.clone().or_else(|start| self.start(start))?;
                job.on_cursor();
                let batch = self.read(&mut cursor, query, *block, || job.is_cancelled())?;
                Ok(Done::Read(cursor, batch))
            }
        }
    }

    fn start(&mut self, start: Start) -> Result<Cursor, FeedError> {
        let begun = Instant::now();
        loop {
            match feed::start(&self.node.replica, &mut self.logs, start) {
                Err(error) if error.is_transient() && begun.elapsed() < RETRY_TIMEOUT => {
                    thread::sleep(POLL_MAX);
                }
                result => return result,
            }
        }
    }

    /// Returns the next events, and advances the cursor past them.
    pub(super) fn read(
        &mut self,
        cursor: &mut Cursor,
        query: &Query,
        block: Option<Duration>,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Batch, FeedError> {
        let (node, begun) = (Arc::clone(&self.node), Instant::now());
        let (was_in_snapshot, block) = (cursor.is_in_snapshot(), block.unwrap_or_default());
        let (mut pause, mut failing_since) = (POLL_MIN, None);
        loop {
            let round = self.with_permissions(|logs| {
                if !logs.login.may_run("changes|read") {
                    return Err(FeedError::Denied);
                }
                let mut next = cursor.clone();
                feed::read(&node.replica, logs, &mut next, query).map(|batch| (next, batch))
            });
            match round {
                Ok((next, batch)) => {
                    (*cursor, failing_since) = (next, None);
                    let timeout = if batch.has_more { block.max(SCAN_TIMEOUT) } else { block };
                    let has_news = batch.count > 0 || cursor.is_in_snapshot() != was_in_snapshot;
                    if has_news || begun.elapsed() >= timeout || is_cancelled() {
                        return Ok(batch);
                    }
                    if batch.has_more {
                        continue;
                    }
                }
                Err(error) if !error.is_transient() => return Err(error),
                Err(_) if is_cancelled() => return Ok(Batch::default()),
                Err(error) => {
                    if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
                        return Err(error);
                    }
                }
            }
            thread::sleep(pause);
            pause = (pause + pause / 2).min(POLL_MAX);
        }
    }

    /// Runs `read` under the user's current permissions, and again if they change meanwhile.
    fn with_permissions<T>(
        &mut self,
        read: impl Fn(&mut ClusterLogs) -> Result<T, FeedError>,
    ) -> Result<T, FeedError> {
        loop {
            if !self.logs.login.refresh(&self.node) {
                return Err(FeedError::Denied);
            }
            let result = read(&mut self.logs)?;
            if self.logs.login.is_current(&self.node) {
                return Ok(result);
            }
        }
    }
}
