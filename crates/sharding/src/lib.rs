//! The background work of a shard's leader: it sends and receives slots, deletes the keys that it
//! has given away, and keeps users, functions and policies the same in all shards.
//!
//! The decisions are in `trefoil_cluster::sharding`. The caller supplies the connections.

#![forbid(unsafe_code)]

mod catalog;
mod context;
mod export;
mod import;
mod link;
mod purge;

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use trefoil_replica::Spawn;

pub use context::{Context, Dial};
pub use import::serve;
pub use link::{Link, Stream};

/// How often a node checks whether it has become the leader.
const POLL: Duration = Duration::from_millis(50);
const UNSHARDED_POLL: Duration = Duration::from_secs(3_600);

/// Sends slots and purges keys whenever this node leads a shard, until the context is stopped.
///
/// # Errors
/// A thread cannot be started.
pub fn run(context: &Arc<Context>, spawn: Spawn) -> io::Result<()> {
    let sharding = &context.replica.sharding;
    loop {
        let seen = sharding.version();
        if sharding.is_enabled() {
            break;
        }
        sharding.wait(seen, UNSHARDED_POLL);
    }
    let shared = Arc::clone(context);
    spawn(
        thread::Builder::new().name("shard-catalog".into()),
        Box::new(move || catalog::run(&shared)),
    )?;
    let mut purge = purge::Purge::default();
    while !context.is_stopped() {
        let seen = sharding.version();
        let table = context.table().ok();
        let own =
            table.as_ref().and_then(|it| it.migration.as_ref().filter(|m| m.source.0 == it.own));
        if let Some(migration) = own {
            export::run(context, migration);
        } else if table.is_none() || !purge.step(context, seen).unwrap_or(false) {
            sharding.wait(seen, POLL);
        }
    }
    Ok(())
}
