//! Compares a leader's data with that of its followers, while writes continue.
//!
//! The leader samples some stripes, each under its lock together with the last LSN, and sends those
//! LSNs in a mark. The same thread sends the log, so the mark precedes every later record on each
//! link. A follower samples the stripes when it has applied exactly those records. All nodes then
//! hash their samples in slices, and the followers reply with the hashes.

mod follower;
mod leader;
mod pass;
mod resync;
mod round;

use trefoil_clock::NodeId;
use trefoil_log::Disk;
use trefoil_replication::single_leader::{LinkId, RowState};
use trefoil_wire::peer::{Mark, Message};

use super::{Part, Peers};

/// The bytes that are hashed in each millisecond, which takes about a tenth of it.
const SLICE_BYTES: usize = 128 << 10;

/// The state of the comparison in both roles.
#[derive(Default)]
pub(super) struct Comparison {
    leader: leader::LeaderSide,
    follower: Option<follower::Marked>,
    resync: resync::Resync,
    /// When there is work before the next status report.
    pub(super) due_ms: Option<u64>,
}

impl<D: Disk> Peers<D> {
    /// Advances the comparison. While it is idle, it runs only with the status report.
    pub(super) fn compare_followers(&mut self) {
        self.watch_mark();
        let is_due = self.comparison.due_ms.take_if(|due_ms| *due_ms <= self.now_ms).is_some();
        if is_due || self.is_report_due() {
            self.advance_resync();
            self.hash_marked();
            self.advance_pass();
        }
    }

    /// Handles a message that the role's state machine has seen, unless that has closed the link.
    pub(super) fn on_comparison_message(&mut self, link: LinkId, message: &Message<'_>) {
        match message {
            Message::Mark(mark) if self.streaming_link() == Some(link) => self.on_mark(mark),
            Message::MarkReply(reply) if self.online_links().iter().any(|it| it.1 == link) => {
                match self.part {
                    Part::Leading(_) => self.on_mark_reply(reply),
                    _ => self.put_as_follower(message),
                }
            }
            _ => {}
        }
    }

    fn compare_again_soon(&mut self) {
        self.comparison.due_ms.get_or_insert(self.now_ms + 1);
    }

    /// The followers to which this leader or relay is sending records.
    fn online_links(&mut self) -> Vec<(NodeId, LinkId)> {
        let rows = self.part.sender().map(|sender| sender.core.rows(self.now_ms));
        let rows = rows.into_iter().flatten();
        rows.filter(|row| matches!(row.state, RowState::CatchingUp | RowState::Streaming))
            .filter_map(|row| Some((row.node, row.link?)))
            .collect()
    }

    fn send_mark(&mut self, mark: Mark) {
        let message = Message::Mark(mark);
        for (_, link) in self.online_links() {
            self.put_as_leader(link, &message);
        }
    }
}
