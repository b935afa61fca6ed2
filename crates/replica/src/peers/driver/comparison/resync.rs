//! The full sync that `trefoil repair` orders for a follower whose data differs.
//!
//! The snapshot starts after every record that the follower has acknowledged, and the old data
//! stays in use until the snapshot has arrived. A lost link cancels the request.

use trefoil_log::Disk;
use trefoil_replication::single_leader::LinkId;
use trefoil_wire::peer::Message;

use crate::peers::driver::{Part, Peers};

/// The progress of a requested full sync.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) enum Resync {
    #[default]
    Idle,
    /// The request was sent on this link.
    Requested(LinkId),
    Installing,
}

impl<D: Disk> Peers<D> {
    pub(super) fn advance_resync(&mut self) {
        let Some(wanted) = self.replica.follower_comparison.resync_from() else { return };
        let (leader, link) = match &self.part {
            _ if self.change.is_some() => return,
            Part::Following(following) => (following.leader_node, following.link()),
            _ => (None, None),
        };
        match (self.comparison.resync, self.streaming_link()) {
            (Resync::Idle, Some(link)) if leader == Some(wanted) => {
                tracing::warn!("repair: requesting a full sync; the old files are kept as aside-*");
                self.comparison.resync = Resync::Requested(link);
                self.put_as_follower(&Message::Resync);
            }
            (Resync::Requested(requested), _) if link == Some(requested) => {}
            _ => {
                self.comparison.resync = Resync::Idle;
                self.replica.follower_comparison.end_resync();
            }
        }
    }

    /// Called before a snapshot is installed. Returns whether it is for a repair.
    pub(in crate::peers::driver) fn begin_repair_install(&mut self) -> bool {
        let is_repair = self.comparison.resync != Resync::Idle;
        if is_repair {
            self.comparison.resync = Resync::Installing;
        }
        is_repair
    }
}
