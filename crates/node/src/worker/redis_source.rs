//! Admission while the cluster follows a Redis server: clients only read, and no key expires by
//! itself.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::Flags;
use trefoil_replica::redis_links::LinkPhase;
use trefoil_wire::resp::ReplyBuf;

use super::route::{READONLY, STALE};
use super::{Flow, Ran, Worker};
use crate::session::{Restrictions, Session};
use crate::table::Entry;

const LOADING: &str = "LOADING Redis is loading the dataset in memory";

impl Worker {
    #[inline]
    pub(super) fn notice_redis_source(&mut self) {
        self.node.notice_redis_source();
        self.writer.hides_expired |= self.node.follows_redis();
    }

    /// Returns `None` if the command may proceed. A follower leaves writes to its leader to refuse.
    pub(super) fn admit_by_redis_source(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if !self.node.follows_redis() {
            return None;
        }
        let queue = session.queue().filter(|_| entry.is_exec());
        let flags = queue.map_or(entry.spec.flags, |queue| queue.flags());
        let reads = flags.has(Flags::READONLY)
            || queue.map_or(entry.runs_script(), |queue| queue.runs_script());
        let writes = queue.map_or(entry.surely_writes(), |queue| queue.surely_writes());
        let text = if writes && self.node.replication.is_leading() {
            READONLY
        } else if reads && self.node.is_loading_from_redis() {
            LOADING
        } else if reads && self.refuses_stale_redis_data() {
            STALE
        } else {
            return None;
        };
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(Ran::independent(Flow::Retry));
        }
        Some(self.refuse_or_abort(session, entry, text, out))
    }

    /// Only the node that runs the link knows whether it is up.
    fn refuses_stale_redis_data(&self) -> bool {
        !self.node.settings.replication.serve_stale_data.load(Relaxed)
            && self.node.redis.status().phase() != LinkPhase::Streaming
            && self.node.own_redis_source().is_some()
    }
}
