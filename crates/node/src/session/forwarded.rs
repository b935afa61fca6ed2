//! A command on its way to the leader, or to a node that has its keys.

use std::sync::Arc;

use trefoil_clock::NodeId;
use trefoil_replica::regions::Home;

use crate::fan_out::ScatterGather;
use crate::session::transaction::Queue;

/// How a command goes to the leader, and what is done with its reply.
pub struct ForwardedRequest {
    /// Who is to do it.
    pub to: NodeId,
    /// Where that is, if it does not lead this node but has what does not lie here.
    pub home: Option<Arc<Home>>,
    /// The reply is passed on. If not, the client does not want to hear it (CLIENT REPLY).
    pub heard: bool,
    /// It may change data: whether it did is unknown if the answer is lost.
    pub writes: bool,
    /// It may take as long as it likes (WAIT).
    pub patient: bool,
    /// EXEC: the commands that were queued here, to be queued there first.
    pub queue: Option<Box<Queue>>,
    /// EXEC: it depends on keys that are watched over the connection that there is.
    pub watched: bool,
    /// It is about more than lies on one node, and goes to several.
    pub spread: Option<Box<ScatterGather>>,
    /// The database that is selected once this (EXEC) was carried out.
    pub selects: Option<u8>,
}
