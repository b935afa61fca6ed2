//! Follows a Redis or Valkey server, or all primaries of a cluster, by PSYNC.
//!
//! The catalog names the source and holds the position in its stream. The leader applies the stream
//! as ordinary writes, so after a restart or a failover the next leader continues with a partial
//! resync.

mod circle;
mod client;
mod cluster;
mod follow;
mod full_sync;
mod ingest;
mod monitor;
mod stream;

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use trefoil_replica::export::redis_links::SourceStatus;

use crate::context::Context;
pub(crate) use circle::check_no_circle;
use ingest::Ingest;

/// The time within which a thread notices a change of the role or the source.
const POLL: Duration = Duration::from_millis(100);

/// Starts the threads. They stay idle until REPLICAOF names a Redis server.
pub fn start(context: &Arc<Context>) -> io::Result<()> {
    context.replica.redis.enable_probes();
    for (name, body) in [("redis-link", run as fn(&Context)), ("redis-monitor", monitor::run)] {
        let context = Arc::clone(context);
        thread::Builder::new().name(name.into()).spawn(move || body(&context))?;
    }
    Ok(())
}

fn run(context: &Context) {
    let replica = &*context.replica;
    while !context.is_stopped() {
        let is_concluded = cluster::conclude(context);
        match replica.own_redis_source() {
            Some(source) if source.is_cluster => cluster::follow(context, &source),
            Some(source) if is_concluded => follow::run(Ingest::new(context, &source)),
            _ => {}
        }
        *replica.redis.status() = SourceStatus::default();
        thread::sleep(POLL);
    }
}
