//! The start of a process without a data directory: a cache or a proxy.

use std::sync::Arc;

use trefoil_clock::{EpochTable, Hlc, Identity, Lsn};
use trefoil_config::settings::{Fsync, Settings};
use trefoil_replica::storage::wal::LogQueue;
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use crate::mail::Post;
use crate::node::{Node, load_users};

/// Creates an empty node that has no role and no lease clock yet.
///
/// # Errors
/// The configured ACL users cannot be loaded.
pub fn diskless_node(
    settings: Settings,
    history: (Identity, EpochTable),
    workers: usize,
    hash_seed: u64,
    post: Arc<dyn Post>,
) -> Result<Arc<Node>, String> {
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(KeyHasher::new(hash_seed), sequencer, workers + 1);
    let log = Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO));
    let node = Arc::new(Node::new(keyspace, log, history, workers, settings, post));
    load_users(&node)?;
    Ok(node)
}
