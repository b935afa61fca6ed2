//! What a controller sees, and what it wants done.

use std::collections::BTreeMap;

use trefoil_clock::{NodeId, ShardId};

use super::{ControllerOptions, Damping};
use crate::control::{Done, Event, RequestError, RequestId};
use crate::message::Message;
use crate::raft::{Config, Index, ProgressRow, Quorum};
use crate::state::{Command, ControlState};

/// What a controller goes by besides what it was told.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sight<'a> {
    pub(crate) now_ms: u64,
    /// All that is agreed upon.
    pub(crate) state: &'a ControlState,
    pub(crate) config: &'a Config,
    pub(crate) quorum: &'a Quorum,
    /// Whether the configuration is agreed upon, and another one may be proposed.
    pub(crate) may_reconfigure: bool,
    /// Up to here everything is agreed upon.
    pub(crate) committed: Index,
    /// This node's own log is on its disk up to here.
    pub(crate) durable: Index,
    /// What the raft leader knows of the others.
    pub(crate) progress: &'a [ProgressRow],
    /// Each shard's recent failovers.
    pub(crate) damping: &'a BTreeMap<ShardId, Damping>,
    /// The current options, which may have changed since the controller was built.
    pub(crate) options: &'a ControllerOptions,
    /// Whether strangers may be taken in now.
    pub(crate) may_admit: bool,
}

impl Sight<'_> {
    /// Until when a shard's next automatic failover is delayed.
    pub(super) fn damped_until_ms(&self, shard: ShardId) -> Option<u64> {
        self.damping.get(&shard)?.held_until_ms(self.now_ms, self.options)
    }
}

/// What is to be done, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    /// Have it agreed upon.
    Propose {
        command: Command,
        purpose: Purpose,
    },
    /// Have other members take part.
    Reconfigure {
        config: Config,
        asker: Option<RequestId>,
    },
    /// Hand leadership of the control plane on.
    Transfer(NodeId),
    Tell {
        to: NodeId,
        message: Message,
    },
    Answer {
        id: RequestId,
        result: Result<Done, RequestError>,
    },
    Event(Event),
}

/// What a proposal is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A revocation or a grant; one at a time in each shard.
    Failover(ShardId),
    /// A step of a rebalance; one at a time.
    Rebalance,
    /// Somebody waits for it.
    Asked(RequestId),
    /// A node wants to be a member, as it now is.
    Joining(NodeId),
    /// Maintenance that is proposed again if it is lost.
    Upkeep,
}
