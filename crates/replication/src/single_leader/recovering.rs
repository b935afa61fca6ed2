//! Recovery of a leader after a crash: it collects its members' log positions before it leads again
//! (safety rule 2).
//!
//! The leader has lost its unsynced records, which followers may have and clients may have seen
//! acknowledged. It waits for enough reports to intersect every commit quorum (safety rule 9),
//! pulls the missing records from the most advanced member, and then leads a new epoch. It serves
//! nothing until then.
//!
//! Invariants:
//!
//! * Pulled records continue the local log, in the local history.
//! * The new epoch is higher than every epoch seen.

mod messages;

use trefoil_clock::{ClusterId, Epoch, EpochTable, Hlc, Lsn, NodeId, Position, ShardId, SortedMap};
use trefoil_wire::peer::{Fence, Heartbeat, Message};

use crate::single_leader::{Acks, LinkId};

/// Settings of a recovering leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveringOptions {
    /// This node.
    pub node: NodeId,
    /// The cluster that its history belongs to.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// The electable set, as persisted.
    pub members: Vec<NodeId>,
    /// The acknowledgement rule under which records were committed.
    pub acks: Acks,
    /// With `async`: how long to wait for all members.
    pub async_wait_ms: u64,
    /// The interval between heartbeats on each link.
    pub heartbeat_ms: u64,
    /// A link is closed after this long without a message.
    pub link_timeout_ms: u64,
}

/// An action for the driver to perform, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveringAction {
    /// Send a message, fenced by [`Recovering::fence`].
    Send {
        /// The member's link.
        link: LinkId,
        /// The message.
        message: Message<'static>,
    },
    /// Append the runs of the current message to the log and apply them to the store.
    Append {
        /// The last record in the runs.
        last: Lsn,
    },
    /// Close the link.
    Close {
        /// The link.
        link: LinkId,
    },
    /// A member knows a newer epoch, or another leader of this node's epoch. This node must not
    /// lead unless an operator calls for [`Recovering::force`].
    StepDown {
        /// The newest epoch seen.
        epoch: Epoch,
    },
    /// The log has every record that may have been committed: sync it, then lead in `epoch`. Links
    /// stay open and pass to a [`crate::single_leader::Leader`] through
    /// [`crate::single_leader::Leader::on_link`]. Their nodes send a new Follow request.
    Lead {
        /// The new epoch, higher than every epoch seen.
        epoch: Epoch,
    },
}

/// The state machine of a leader that is recovering from a crash.
#[derive(Debug)]
pub struct Recovering {
    options: RecoveringOptions,
    end: Position,
    epochs: EpochTable,
    /// The newest epoch seen, including this node's own.
    newest: Epoch,
    links: SortedMap<LinkId, Waiting>,
    /// The link from which the tail is being pulled.
    pulling: Option<LinkId>,
    started_ms: u64,
    next_beat_ms: u64,
    stage: Stage,
    accepts_doubt: bool,
}

/// A member that is connected to the recovering leader.
#[derive(Debug)]
struct Waiting {
    node: NodeId,
    heard_at_ms: u64,
    /// The end of its log, once it has reported it.
    end: Option<Position>,
    /// It may have lost records, so its report counts only once all members have reported.
    in_doubt: bool,
}

/// The phase of the recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Gathering,
    /// Another node has led since. Only an operator can proceed.
    Superseded,
    /// The Lead action has been emitted.
    Done,
}

impl Recovering {
    /// Creates a recovering leader whose log ends at `end`. Without members, it pushes the Lead
    /// action to `out` immediately.
    #[must_use]
    pub fn new(
        options: RecoveringOptions,
        end: Position,
        epochs: EpochTable,
        now_ms: u64,
        out: &mut Vec<RecoveringAction>,
    ) -> Recovering {
        let newest = epochs.last().map(|entry| entry.epoch).unwrap_or_default();
        let mut recovering = Recovering {
            options,
            end,
            epochs,
            newest,
            links: SortedMap::new(),
            pulling: None,
            started_ms: now_ms,
            next_beat_ms: now_ms,
            stage: Stage::Gathering,
            accepts_doubt: true,
        };
        recovering.proceed(now_ms, out);
        recovering
    }

    /// Never counts a member that may have lost records, because this node has set aside damaged
    /// log that may then hold their only copy.
    pub fn require_intact_reports(&mut self) {
        self.accepts_doubt = false;
    }

    /// The fence sent with each of this node's messages.
    #[must_use]
    pub fn fence(&self) -> Fence {
        Fence {
            cluster: self.options.cluster,
            shard: self.options.shard,
            epoch: self.epochs.last().map(|entry| entry.epoch).unwrap_or_default(),
            sender: self.options.node,
        }
    }

    /// Reports that a link to a follower has completed its handshake. Closes any older link to the
    /// same node.
    pub fn on_link(
        &mut self,
        now_ms: u64,
        link: LinkId,
        node: NodeId,
        out: &mut Vec<RecoveringAction>,
    ) {
        let old = self.links.iter().find(|(_, waiting)| waiting.node == node).map(|it| *it.0);
        if let Some(old) = old {
            self.close(now_ms, old, out);
        }
        self.links.insert(link, Waiting { node, heard_at_ms: now_ms, end: None, in_doubt: false });
    }

    /// Reports that a link has closed. Its node's report no longer counts.
    pub fn on_link_down(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<RecoveringAction>) {
        self.links.remove(&link);
        if self.pulling == Some(link) {
            self.pulling = None;
            self.proceed(now_ms, out);
        }
    }

    /// Leads with the local log as it is, on an operator's request.
    pub fn force(&mut self, out: &mut Vec<RecoveringAction>) {
        if self.stage != Stage::Done {
            self.lead(out);
        }
    }

    /// When to call [`Recovering::on_timeout`] next.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.stage != Stage::Gathering {
            return None;
        }
        let beat = (!self.links.is_empty()).then_some(self.next_beat_ms);
        let waits = self.waits_for_all() && self.pulling.is_none();
        let end_of_wait = self.started_ms.saturating_add(self.options.async_wait_ms);
        beat.into_iter().chain(waits.then_some(end_of_wait)).min()
    }

    /// Runs the timers that are due.
    pub fn on_timeout(&mut self, now_ms: u64, out: &mut Vec<RecoveringAction>) {
        if self.stage != Stage::Gathering {
            return;
        }
        let timeout_ms = self.options.link_timeout_ms;
        let silent = |it: &Waiting| now_ms.saturating_sub(it.heard_at_ms) >= timeout_ms;
        let closed: Vec<LinkId> =
            self.links.iter().filter(|(_, it)| silent(it)).map(|(&link, _)| link).collect();
        for link in closed {
            self.close(now_ms, link, out);
        }
        if now_ms >= self.next_beat_ms {
            self.next_beat_ms = now_ms + self.options.heartbeat_ms;
            for &link in self.links.keys() {
                out.push(RecoveringAction::Send { link, message: self.heartbeat() });
            }
        }
        self.proceed(now_ms, out);
    }

    /// A heartbeat that only keeps the link alive. Followers ignore its positions before a Welcome.
    fn heartbeat(&self) -> Message<'static> {
        let (commit, safe) = (Lsn::ZERO, Lsn::ZERO);
        Message::Heartbeat(Heartbeat { id: 0, end: self.end.lsn, commit, safe, clock: Hlc(0) })
    }

    /// The number of reports that count, and the number required.
    #[must_use]
    pub fn reports(&self) -> (usize, usize) {
        let reporters = || self.links.values().filter(|waiting| waiting.end.is_some());
        let has_all = self.accepts_doubt && reporters().count() == self.options.members.len();
        let reported = reporters().filter(|waiting| has_all || !waiting.in_doubt).count();
        (reported, self.options.acks.reports_needed(self.options.members.len()))
    }

    /// The current end of the local log.
    #[must_use]
    pub fn end(&self) -> Position {
        self.end
    }

    fn waits_for_all(&self) -> bool {
        self.options.acks.needed(self.options.members.len()) == Some(0)
    }

    /// Pulls missing records, starts leading, or keeps waiting.
    fn proceed(&mut self, now_ms: u64, out: &mut Vec<RecoveringAction>) {
        if self.stage != Stage::Gathering || self.pulling.is_some() {
            return;
        }
        let (reported, needed) = self.reports();
        let waited = now_ms.saturating_sub(self.started_ms) >= self.options.async_wait_ms;
        if reported < needed && !(self.waits_for_all() && waited) {
            return;
        }
        let ends = self.links.iter().filter_map(|(&link, it)| Some((it.end?, link)));
        match ends.max() {
            Some((end, link)) if end > self.end => {
                self.pulling = Some(link);
                let message = Message::Pull { after: self.end };
                out.push(RecoveringAction::Send { link, message });
            }
            _ => self.lead(out),
        }
    }

    fn lead(&mut self, out: &mut Vec<RecoveringAction>) {
        self.stage = Stage::Done;
        self.pulling = None;
        out.push(RecoveringAction::Lead { epoch: self.newest.next() });
        for (&link, waiting) in &self.links {
            if waiting.end.is_some() {
                out.push(RecoveringAction::Send { link, message: Message::Restart });
            }
        }
    }

    fn close(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<RecoveringAction>) {
        out.push(RecoveringAction::Close { link });
        self.on_link_down(now_ms, link, out);
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        assert_eq!(
            self.epochs.position(self.end.lsn),
            self.end,
            "the log end must match the epoch table"
        );
        let pulls_from = self.pulling.map(|link| self.links.get(&link).and_then(|it| it.end));
        assert!(pulls_from.is_none_or(|end| end.is_some()), "the recovery source has not reported");
        let own = self.epochs.last().map(|entry| entry.epoch).unwrap_or_default();
        assert!(self.newest >= own, "the newest epoch is at least the own one");
    }
}
