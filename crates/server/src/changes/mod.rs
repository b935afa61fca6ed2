//! Runs the changes feed: one thread for each connection that reads it.

mod into;
mod logs;
mod reader;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use trefoil_node::mail::{Address, Mail};
use trefoil_node::node::Node;
use trefoil_node::session::change_reads::{JobQueue, Work};
use trefoil_replica::changes::FeedError;

pub(crate) use into::{Appenders, install_mailboxes};
use reader::Reader;

const READERS_MAX: usize = 128;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

static READERS: AtomicUsize = AtomicUsize::new(0);

/// Starts a connection's thread.
pub(crate) fn start_reader(
    node: &Arc<Node>,
    queue: &Arc<JobQueue>,
    client: Address,
) -> Result<(), FeedError> {
    let unavailable = |error| FeedError::Unavailable(format!("cannot start a reader: {error}"));
    let (reader, queue) = (Reader::new(node)?, Arc::clone(queue));
    READERS
        .fetch_update(Relaxed, Relaxed, |count| (count < READERS_MAX).then_some(count + 1))
        .map_err(|_| {
            FeedError::Unavailable(format!(
                "{READERS_MAX} connections already read the feed on this node"
            ))
        })?;
    let node = Arc::clone(node);
    let spawned = thread::Builder::new().name("changes".into()).spawn(move || {
        serve(&node, reader, &queue, client);
        READERS.fetch_sub(1, Relaxed);
    });
    spawned.map(drop).map_err(unavailable).inspect_err(|_| _ = READERS.fetch_sub(1, Relaxed))
}

fn serve(node: &Node, mut reader: Reader, queue: &JobQueue, client: Address) {
    while let Some(job) = queue.next(IDLE_TIMEOUT) {
        let result = catch_unwind(AssertUnwindSafe(|| {
            if let Work::StartInto(_, target) = &job.work {
                into::check_stream(node, target)?;
            }
            reader.run(&job)
        }));
        let panicked = |_| Err(FeedError::Invalid("internal error; see the server log".into()));
        job.finish(result.unwrap_or_else(panicked));
        node.post.post(client.worker, Mail::Wake);
    }
}
