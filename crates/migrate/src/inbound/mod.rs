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

use std::io;
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use trefoil_replica::export::redis_links::SourceStatus;
use trefoil_replica::threads;

use crate::context::Context;
pub(crate) use circle::check_no_circle;
use ingest::Ingest;

/// The time within which a thread notices a change of the role or the source.
const POLL: Duration = Duration::from_millis(100);

/// The threads of the link. They sleep until REPLICAOF names a server that may be Redis.
pub struct Threads {
    context: Arc<Context>,
    threads: Vec<Thread>,
}

impl Threads {
    /// Starts the threads.
    pub fn start(context: &Arc<Context>) -> io::Result<Threads> {
        context.replica.redis.enable_probes();
        let mut threads = Vec::new();
        for (name, body) in [("redis-link", run as fn(&Context)), ("redis-monitor", monitor::run)] {
            let context = Arc::clone(context);
            let spawned = threads::spawn(name, move || body(&context))?;
            threads.push(spawned.thread().clone());
        }
        Ok(Threads { context: Arc::clone(context), threads })
    }

    /// Wakes the threads if they have work. Call it several times a second, from a thread that is
    /// awake anyway: the source can change by a command, a record, a snapshot or a failover.
    pub fn wake_if_needed(&self) {
        if is_needed(&self.context) {
            self.threads.iter().for_each(Thread::unpark);
        }
    }
}

/// Whether there is a source, what is left of one, or a server to identify.
fn is_needed(context: &Context) -> bool {
    let replica = &*context.replica;
    replica.redis_source().is_some()
        || replica.redis_coverage(replica.sharding.shard()).is_some_and(|it| it.is_following)
        || replica.redis.has_probes()
        || replica.replication.leader().is_some_and(|it| it.trouble.is_some() && it.node.is_none())
}

/// Sleeps for one poll, or until there is work.
fn pause(context: &Context) {
    if is_needed(context) { thread::sleep(POLL) } else { thread::park() }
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
        pause(context);
    }
}
