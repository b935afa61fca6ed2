//! Runs the changes feed: one thread for each connection that reads it, and one for each slot
//! with INTO. Their decisions are in [`trefoil_node::changes`].

mod appenders;
mod host;
mod logs;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use trefoil_node::changes::{FeedHost as _, JobDriver};
use trefoil_node::mail::{Address, Mail};
use trefoil_node::node::Node;
use trefoil_node::session::change_reads::JobQueue;
use trefoil_replica::feed::changes::FeedError;
use trefoil_replica::threads;

pub(crate) use appenders::Appenders;
use host::ThreadHost;
pub(crate) use host::install_mailboxes;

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
    let (mut host, queue) = (ThreadHost::new(node, Arc::default()), Arc::clone(queue));
    host.logs()?;
    READERS
        .try_update(Relaxed, Relaxed, |count| (count < READERS_MAX).then_some(count + 1))
        .map_err(|_| {
            FeedError::Unavailable(format!(
                "{READERS_MAX} connections already read the feed on this node"
            ))
        })?;
    let node = Arc::clone(node);
    let spawned = threads::spawn("changes", move || {
        serve(&node, host, &queue, client);
        READERS.fetch_sub(1, Relaxed);
    });
    spawned.map(drop).map_err(unavailable).inspect_err(|_| _ = READERS.fetch_sub(1, Relaxed))
}

fn serve(node: &Arc<Node>, mut host: ThreadHost, queue: &JobQueue, client: Address) {
    while let Some(job) = queue.next(IDLE_TIMEOUT) {
        let mut driver = JobDriver::new(Arc::clone(node), job);
        host.run(|host| driver.step(host));
        node.post.post(client.worker, Mail::Wake);
    }
}
