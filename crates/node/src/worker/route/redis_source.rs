//! Routing while the cluster follows a Redis server: clients only read, and no key expires by
//! itself.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::Flags;
use trefoil_replica::export::redis_links::LinkPhase;
use trefoil_wire::refusal::Refusal;

use super::{Route, Router};
use crate::session::Session;
use crate::table::Entry;

impl Router<'_> {
    /// Returns `None` if the command may proceed. A follower leaves writes to its leader to refuse.
    pub(super) fn redis_source_obstacle(&self, session: &Session, entry: &Entry) -> Option<Route> {
        if !self.replica.follows_redis() {
            return None;
        }
        let queue = session.queue().filter(|_| entry.is_exec());
        let flags = queue.map_or(entry.spec.flags, |queue| queue.flags());
        let reads = flags.has(Flags::READONLY)
            || queue.map_or(entry.runs_script(), |queue| queue.runs_script());
        let writes = queue.map_or(entry.surely_writes(), |queue| queue.surely_writes());
        let refusal = if writes && self.replica.replication.is_leading() {
            Refusal::ReadOnly
        } else if reads && self.replica.is_loading_from_redis() {
            Refusal::Loading
        } else if reads && self.refuses_stale_redis_data() {
            Refusal::StaleData
        } else {
            return None;
        };
        Some(Route::refuse(refusal))
    }

    /// Only the node that runs the link knows whether it is up.
    fn refuses_stale_redis_data(&self) -> bool {
        !self.replica.settings.replication.serve_stale_data.load(Relaxed)
            && self.replica.redis.status().phase() != LinkPhase::Streaming
            && self.replica.own_redis_source().is_some()
    }
}
