//! A command that is being forwarded to the leader, or to a node that stores its keys.

use std::sync::Arc;

use trefoil_clock::{NodeId, RegionId};
use trefoil_commands::{RouteClass, Traits};
use trefoil_replica::merging::homes::Prefix;
use trefoil_replica::merging::state::Endpoint;

use crate::fan_out::ScatterGather;
use crate::node::pubsub::RelaySource;
use crate::session::transaction::Queue;
use crate::session::{BlockingCall, Restrictions, Session};
use crate::table::{Entry, TABLE};

/// How a command is forwarded, and how its reply is handled.
pub struct ForwardedRequest {
    /// The target node.
    pub to: NodeId,
    /// The target's address, if it is a shard owner instead of this node's leader.
    pub endpoint: Option<Arc<Endpoint>>,
    /// Set if the target leads another region, which is the home of the keys.
    pub home: Option<RegionId>,
    /// The prefix that the wait is counted for, if that region is the default home of the keys.
    pub waiting_prefix: Option<Box<Prefix>>,
    /// Whether to relay the reply; false under CLIENT REPLY OFF or SKIP.
    pub heard: bool,
    /// The command may change data, so its outcome is unknown if the reply is lost.
    pub writes: bool,
    /// If it changes anything, the target logs its reply in the same record.
    pub is_recorded: bool,
    /// It was sent to a former leader, whose record of it a promotion could still bring back.
    pub may_have_run: bool,
    /// The forwarding timeout does not apply, as for WAIT.
    pub is_timeout_exempt: bool,
    /// Set if it is a data command that may block.
    pub blocking: Option<Box<BlockingCall>>,
    /// For EXEC: the locally queued commands, which are sent to the target first.
    pub queue: Option<Box<Queue>>,
    /// For EXEC: it depends on a WATCH made over the current forwarding connection.
    pub watched: bool,
    /// A proxy sends this read to a follower.
    pub is_follower_read: bool,
    /// Set if the command is split across several nodes.
    pub spread: Option<Box<ScatterGather>>,
    /// For EXEC: the database that is selected once the transaction has run.
    pub selects: Option<u8>,
    /// The previously selected database, in case the reply is taken back.
    pub deselected: Option<u8>,
}

impl ForwardedRequest {
    /// Whether it is a blocking command that takes an element.
    pub(crate) fn is_blocking_pop(&self) -> bool {
        self.writes && self.blocking.is_some()
    }

    /// Whether an earlier attempt may have taken an element.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.blocking.as_ref().is_some_and(|call| call.doubt.is_some())
    }
}

impl Session {
    /// Set if the session carries messages that were published on another node.
    #[must_use]
    pub fn relay(&self) -> Option<RelaySource> {
        self.routes.as_ref()?.relay
    }

    /// If the session is a proxy's read stream, the role generation in which it was opened.
    pub(crate) fn read_stream_generation(&self) -> Option<u64> {
        self.routes.as_ref()?.read_stream_generation
    }

    /// Whether another node has opened this session only to read from this one.
    #[must_use]
    pub fn is_read_stream(&self) -> bool {
        self.read_stream_generation().is_some()
    }

    /// Whether this is a stream, and the command selects the database or other context for the
    /// commands after it.
    pub(crate) fn depends_on_success_of(&self, entry: &Entry) -> bool {
        self.names.is_stream()
            && entry.has(Traits::SETS_STREAM_CONTEXT)
            // A read stream answers this at admission, and closes itself if that fails.
            && !(entry.full_name == "session|resume" && self.read_stream_generation().is_some())
            // Inside a transaction, these commands are the client's, and are only queued.
            && (entry.is_multi() || !self.restrictions.has(Restrictions::IN_MULTI))
    }

    /// Whether this is a stream, and outside a transaction the command is its dialer's own. A
    /// client's MULTI has run on the client's node, which sends another.
    #[inline]
    pub(crate) fn is_stream_protocol(&self, entry: &Entry) -> bool {
        self.names.is_stream() && (entry.has(Traits::STREAM_PROTOCOL) || entry.is_multi())
    }

    /// Whether the current command is of this class.
    #[must_use]
    pub fn is_running(&self, class: RouteClass) -> bool {
        TABLE.by_id(self.command).is_some_and(|entry| entry.spec.route == class)
    }
}
