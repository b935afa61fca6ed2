//! A connection's consistency settings, probes and forwarding state.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId, RegionId, Shards};
use trefoil_commands::Flags;
use trefoil_config::settings::{QUORUMS, Quorums, Settings};
use trefoil_replica::{TermCheck, WriteQuorum};
use trefoil_replication::leaderless::{QUORUM, Term};
use trefoil_replication::single_leader::Consistency;

use super::IdleMark;
use super::clock::ConnectionClock;
use super::forwarded::ForwardedRequest;
use super::probe::{Probe, ReadIndex};
use super::retry::RetryBackoff;
use crate::node::Node;
use crate::session::tracking::ReadTracker;
use crate::session::{Restrictions, Session};
use crate::table::Entry;

/// How long a connection keeps its new target after forwarding to a node has failed, in
/// milliseconds.
const STAYS_MS: u64 = 60_000;

/// Per-connection consistency state. It is boxed because connections to a leader need none.
#[derive(Default)]
pub struct Freshness {
    /// The level set with CONSISTENCY, or `None` for the default.
    pub consistency: Option<Consistency>,
    pub(super) clock: ConnectionClock,
    /// Covers what the leader had acknowledged when the connection opened.
    pub(crate) probe: Probe,
    /// Covers what it had acknowledged when the last commands arrived, or were forwarded.
    pub(crate) read_index: ReadIndex,
    /// The node's early pushes that `probe` covers, and whether no input has arrived since then.
    pushes: (u64, bool),
    /// The newest record that a reply has had to wait for.
    pub awaited: Lsn,
    /// When the pending read began to wait, in Unix milliseconds.
    pub waits_since_ms: Option<u64>,
    /// When an edit began to wait for a write in doubt, and when it was last tried.
    pub(crate) doubt_wait_ms: Option<(u64, u64)>,
    /// The node that has this connection's forwarded commands and watched keys.
    pub(crate) at: Option<NodeId>,
    /// Those commands are a proxy's reads on a follower, which have a stream of their own.
    pub(crate) reads_on_follower: bool,
    /// Those commands are for this home, which also has a stream of its own.
    pub(crate) at_home: Option<RegionId>,
    /// The command that is about to be forwarded.
    pub(crate) forwarded: Option<ForwardedRequest>,
    /// Set by SESSION IDLE, for the next blocking command.
    pub(super) announced_doubt: Option<IdleMark>,
    /// The number of forwarded commands without a reply.
    pub(crate) in_flight: u32,
    /// The bytes of forwarded commands that are kept in case they must be sent again.
    pub(crate) kept_bytes: usize,
    /// The backoff for commands that the leader did not execute.
    backoff: Option<RetryBackoff>,
    /// The connection keeps its current target until this time, in Unix milliseconds.
    stays_until_ms: u64,
    /// The forwarding stream must be closed, because its watched keys no longer matter.
    gives_up: bool,
    /// Set if the client is a forwarding node: the role generation in which it connected. Only the
    /// header of a stream may set it, because it exempts some commands from ACL rules.
    pub(crate) peer_generation: Option<u64>,
    /// On such a session, the node or proxy that forwards the commands.
    pub(crate) sender: Option<NodeId>,
    /// CONSISTENCY R and W, as indexes into [`trefoil_config::settings::QUORUMS`]. `None` selects
    /// the keyspace's value.
    pub quorums: [Option<u8>; 2],
    /// The last command runs in the term of a majority home, whatever the session's quorums are.
    has_majority_home: bool,
    /// The shards that the last command touched, under partial replication.
    pub(crate) shards: Option<Shards>,
    /// The term in which the last command ran, if it was conditional and this node its primary.
    pub(crate) term: Option<Term>,
    /// How a majority confirms that term.
    pub(crate) term_check: TermCheck,
    /// For [`TermCheck::Record`], the first record that is newer than the command.
    pub(crate) fence: Lsn,
    /// The last command whose ids were cleared to run: its term, whether it may flush, and its
    /// reply keys.
    pub(crate) reserved: Option<(Term, bool, Vec<Vec<u8>>)>,
    /// The shards of the watched keys in leaderless mode, and the primary that ran the last WATCH.
    pub(crate) watched_partitions: Option<(Shards, RegionId)>,
    /// Restricts keyspace scans to these shards, for another node's scatter-gather.
    pub within: Option<Shards>,
    /// The read barrier that covers all commands received so far, or 0.
    pub(crate) question: u64,
    /// The shards that the read barrier covers.
    pub(crate) asked_about: Shards,
    /// The shards for which any of its commands has needed a read barrier.
    pub(crate) used_partitions: Shards,
    /// The shards of the command that is being forwarded, unless it is ordered against all others.
    pub(crate) forwarded_shards: Option<Shards>,
    /// When the read barrier was requested, and when a command last used it. Unix milliseconds.
    pub(crate) asked_ms: u64,
    pub(crate) used_ms: u64,
    /// Set between SESSION READS START and STOP.
    pub recorded_reads: Option<ReadTracker>,
}

impl Freshness {
    /// The levels that replace the keyspace's for the last command.
    #[inline]
    fn levels(&self) -> [Option<u8>; 2] {
        if self.has_majority_home { [Some(QUORUM); 2] } else { self.quorums }
    }

    /// Probes again if the node has sent an early push. Commands that had arrived at the last check
    /// cannot react to a later push, so a read that waits is never set back.
    pub(crate) fn notice_pushes(&mut self, node: &Node) {
        let (covered, is_checked) = &mut self.pushes;
        if !std::mem::replace(is_checked, true) {
            let count = node.early_pushes.count();
            if std::mem::replace(covered, count) != count {
                self.probe = Probe::None;
            }
        }
    }
}

impl Node {
    /// Whether `default-consistency auto` makes this node's reads linearizable.
    pub fn is_linearizable_under_auto(&self) -> bool {
        let topology = self.topology();
        let serves_copies = topology.is_read_replica()
            || topology.is_proxy() && self.replica.settings.proxy.reads_from_replica();
        topology.is_managed() && !topology.is_leaderless() && !serves_copies
    }
}

impl Session {
    /// Whether the session clock covers what the leader had acknowledged when the connection
    /// opened.
    pub(crate) fn is_probe_done(&self) -> bool {
        self.freshness.as_ref().is_some_and(|it| it.probe == Probe::Done)
    }

    /// Whether the leader has answered the probe with a position that is not applied yet.
    pub(crate) fn is_behind_probe(&self) -> bool {
        let is_behind = |probe| matches!(probe, Probe::Behind(_));
        self.freshness
            .as_ref()
            .is_some_and(|it| is_behind(it.probe) || is_behind(it.read_index.probe))
    }

    /// The progress of the wait for a read index.
    pub(crate) fn read_index(&self) -> Probe {
        self.freshness.as_ref().map_or(Probe::None, |it| it.read_index.probe)
    }

    pub(crate) fn term(&self) -> Option<Term> {
        self.freshness.as_ref()?.term
    }

    /// The shards and their primary, while the session watches keys in leaderless mode.
    pub(crate) fn watched_partitions(&self) -> Option<(Shards, RegionId)> {
        self.freshness.as_ref()?.watched_partitions.filter(|_| self.is_watching())
    }

    /// Whether the connection has chosen a level with CONSISTENCY.
    pub(crate) fn has_own_consistency(&self) -> bool {
        self.freshness.as_ref().is_some_and(|freshness| freshness.consistency.is_some())
    }

    /// The level that the connection or `default-consistency` has set.
    fn chosen_consistency(&self, settings: &Settings) -> Option<Consistency> {
        let chosen = self.freshness.as_ref().and_then(|freshness| freshness.consistency);
        chosen.or_else(|| settings.freshness.consistency())
    }

    /// Whether its reads see every acknowledged write. Under `auto` they do, in addition to the
    /// guarantees of a session, unless the client has asked for a copy.
    pub fn is_linearizable(&self, node: &Node) -> bool {
        match self.chosen_consistency(&node.replica.settings) {
            Some(level) => level == Consistency::Linearizable,
            None => node.is_linearizable_under_auto() && !self.is_readonly(),
        }
    }

    /// The session's read consistency level, which is `Session` under `auto`.
    pub fn consistency(&self, settings: &Settings) -> Consistency {
        self.chosen_consistency(settings).unwrap_or_default()
    }

    /// Says whether the current command runs in the term of a majority home.
    #[inline]
    pub(crate) fn set_majority_home(&mut self, has_majority_home: bool) {
        if has_majority_home != self.has_majority_home() {
            let freshness = self.freshness.get_or_insert_default();
            freshness.has_majority_home = has_majority_home;
            freshness.term_check = TermCheck::default();
        }
    }

    #[inline]
    pub(crate) fn has_majority_home(&self) -> bool {
        self.freshness.as_ref().is_some_and(|it| it.has_majority_home)
    }

    /// The record that the current command's reply waits for, given the last one that it has read
    /// or written. The reply of a long or blocked command comes in a later turn than its fence.
    #[inline]
    pub(crate) fn fenced(&self, depends_on: Lsn) -> Lsn {
        match self.freshness.as_deref() {
            Some(Freshness { term: Some(_), term_check: TermCheck::Record, fence, .. }) => {
                depends_on.max(*fence)
            }
            _ => depends_on,
        }
    }

    /// The read and write quorums of the current command.
    pub fn quorums(&self, node: &Node) -> Quorums {
        let Quorums { reads, writes } = node.replica.quorums();
        let chosen = self.freshness.as_ref().map(|it| it.levels()).filter(|it| *it != [None; 2]);
        let Some(levels) = chosen.filter(|_| node.topology().merges()) else {
            return Quorums { reads, writes };
        };
        let [r, w] = levels.map(|word| Some(node.replica.merging.quorum_size(word?)));
        Quorums { reads: r.unwrap_or(reads), writes: w.unwrap_or(writes) }
    }

    /// Whether the current command's reads and its writes ask for more than one replica.
    pub(crate) fn needs_replicas(&self, node: &Node) -> [bool; 2] {
        self.quorum_levels(node).map(|level| level > 0 || self.has_majority_home())
    }

    /// Whether the session itself has a read and a write quorum, and so uses primaries.
    pub(crate) fn has_both_quorums(&self, node: &Node) -> bool {
        self.quorum_levels(node).iter().all(|level| *level > 0)
    }

    /// The session's `r` and `w`, as indexes into [`QUORUMS`].
    #[must_use]
    pub fn quorum_levels(&self, node: &Node) -> [u8; 2] {
        let [r, w] = self.freshness.as_ref().map(|it| it.quorums).unwrap_or_default();
        let policy = node.topology().merges().then_some(&node.replica.settings.replication);
        [
            r.or_else(|| Some(policy?.read_quorum.load(Relaxed))).unwrap_or(0),
            w.or_else(|| Some(policy?.write_quorum.load(Relaxed))).unwrap_or(0),
        ]
    }

    /// Whether a command may write, and be answered before a majority of the replicas has that.
    #[inline]
    pub(crate) fn lacks_majority(&self, node: &Node, entry: &Entry) -> bool {
        let may_write =
            entry.spec.flags.has(Flags::WRITE) || entry.is_exec() || entry.runs_script();
        may_write && !node.replica.merging.is_majority(self.quorums(node).writes)
    }

    /// Lets the current command's reply leave without a write quorum.
    pub fn waive_write_quorum(&mut self) {
        self.freshness.get_or_insert_default().shards = Some(Shards::NONE);
    }

    /// The write quorum for the last command's reply, or `None` for the keyspace's default.
    #[must_use]
    pub fn write_quorum(&self) -> Option<WriteQuorum> {
        let freshness = &**self.freshness.as_ref()?;
        let Freshness { shards, term, term_check: check, .. } = *freshness;
        let [_, word] = freshness.levels();
        let is_usual = word.is_none() && shards.is_none() && term.is_none();
        (!is_usual).then_some(WriteQuorum { word, shards, term, check })
    }

    /// The write quorum for output that may depend on any shard.
    #[must_use]
    pub fn write_quorum_of_all(&self) -> Option<WriteQuorum> {
        self.freshness.as_ref()?.quorums[1].map(WriteQuorum::of_level)
    }

    /// The values set with CONSISTENCY R and W.
    #[must_use]
    pub fn quorum_overrides(&self) -> [Option<&'static str>; 2] {
        let levels = self.freshness.as_ref().map(|freshness| freshness.quorums).unwrap_or_default();
        levels.map(|word| QUORUMS.get(usize::from(word?)).copied())
    }

    /// Invalidates the read barrier and the read index, which do not cover newly received commands.
    pub fn on_received(&mut self) {
        if let Some(freshness) = &mut self.freshness {
            freshness.question = 0;
            freshness.read_index = ReadIndex::default();
            freshness.pushes.1 = false;
            self.routes.iter_mut().for_each(|routes| routes.homes.on_received());
        }
    }

    /// Notes that the session clock covers all that the first-read probe would.
    pub(super) fn skip_probe(&mut self) {
        self.freshness.get_or_insert_default().probe = Probe::Done;
    }

    /// Makes the next read wait for all that the leader has acknowledged until then.
    pub fn probe_again(&mut self) {
        if let Some(freshness) = &mut self.freshness {
            freshness.probe = Probe::None;
        }
    }

    /// Takes the request after a command returned `Flow::Forward`.
    pub fn take_forwarded_request(&mut self) -> Option<ForwardedRequest> {
        let freshness = self.freshness.as_mut()?;
        // An earlier read barrier does not cover what the other node is about to write.
        let written = freshness.forwarded_shards.take().unwrap_or(Shards::ALL);
        freshness.asked_about = freshness.asked_about.without(written);
        freshness.read_index = ReadIndex::default();
        freshness.forwarded.take()
    }

    /// Takes the flag that asks for a new connection to the leader.
    pub fn take_reconnect(&mut self) -> bool {
        self.freshness.as_mut().is_some_and(|freshness| std::mem::take(&mut freshness.gives_up))
    }

    /// Records the number of forwarded commands in flight and the bytes kept for resending.
    pub fn set_in_flight(&mut self, commands: usize, kept_bytes: usize) {
        let freshness = self.freshness.get_or_insert_default();
        freshness.in_flight = u32::try_from(commands).unwrap_or(u32::MAX);
        freshness.kept_bytes = kept_bytes;
        match commands {
            0 => self.restrictions.clear(Restrictions::IN_FLIGHT),
            _ => self.restrictions.set(Restrictions::IN_FLIGHT),
        }
    }

    /// Starts a backoff after node `by` did not execute a command. Returns whether to retry.
    pub fn try_back_off(&mut self, node: &Node, by: NodeId, now_ms: u64) -> bool {
        self.expects_successor(node) && self.back_off(node, by, now_ms)
    }

    /// Whether another node takes over by itself when a forwarding target fails.
    fn expects_successor(&self, node: &Node) -> bool {
        let topology = node.topology();
        topology.is_managed()
            || topology.has_partitions()
            || node.replica.merging.serializes(&node.replica, self.quorums(node))
            || self.orders_across_zones(node)
            || node.replica.homes_version() != 0
    }

    /// Starts a backoff that does not end. It is overdue where [`Session::try_back_off`] gives up.
    pub(crate) fn back_off_indefinitely(&mut self, node: &Node, by: NodeId, now_ms: u64) {
        let timeout_ms = node.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        let timeout_ms = if self.expects_successor(node) { timeout_ms } else { 0 };
        let freshness = self.freshness.get_or_insert_default();
        freshness.stays_until_ms = now_ms + STAYS_MS;
        freshness.backoff = Some(RetryBackoff::next(freshness.backoff, by, now_ms, timeout_ms));
    }

    /// Whether the session backs off from this node, and has been retrying for `leader-wait`.
    pub(crate) fn is_overdue(&self, node: NodeId, now_ms: u64) -> bool {
        let backoff = self.freshness.as_ref().and_then(|freshness| freshness.backoff);
        backoff.is_some_and(|it| it.is_overdue && it.holds(node, now_ms))
    }

    /// Like [`Session::try_back_off`], also without automatic failover, for when a leader is known
    /// to be there.
    pub(crate) fn back_off(&mut self, node: &Node, by: NodeId, now_ms: u64) -> bool {
        let timeout_ms = node.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        let freshness = self.freshness.get_or_insert_default();
        freshness.stays_until_ms = now_ms + STAYS_MS;
        freshness.backoff = RetryBackoff::once_more(freshness.backoff, by, now_ms, timeout_ms);
        freshness.backoff.is_some()
    }

    /// A forwarding connection failed to come up after this long. Without this, attempts that time
    /// out would each look like the first one and be repeated forever.
    pub fn on_connect_failed(&mut self, attempt_ms: u64) {
        if let Some(backoff) = self.freshness.as_mut().and_then(|it| it.backoff.as_mut()) {
            backoff.extend(attempt_ms);
        }
    }

    /// Whether a recent forwarding failure pins the connection to its current target.
    pub(crate) fn stays(&self, now_ms: u64) -> bool {
        self.freshness.as_ref().is_some_and(|freshness| now_ms < freshness.stays_until_ms)
    }

    /// Whether the backoff for this leader is still running.
    pub(crate) fn is_backing_off(&self, leader: NodeId, now_ms: u64) -> bool {
        let backoff = self.freshness.as_ref().and_then(|freshness| freshness.backoff);
        backoff.is_some_and(|it| it.holds(leader, now_ms))
    }

    /// Resets the backoff after a leader has executed a forwarded command.
    pub(crate) fn end_backoff(&mut self) {
        if let Some(freshness) = &mut self.freshness {
            freshness.backoff = None;
        }
    }

    /// Whether the session watches keys on the leader, and so needs its forwarding stream.
    #[must_use]
    pub fn needs_leader(&self) -> bool {
        self.restrictions.has(Restrictions::AT_LEADER)
    }

    /// Notes a forwarded WATCH. Reads go to the leader until EXEC.
    pub(crate) fn begin_watching(&mut self) {
        self.restrictions.set(Restrictions::AT_LEADER);
    }

    /// Notes that the session no longer watches keys on the leader.
    pub(crate) fn end_watching(&mut self) {
        self.restrictions.clear(Restrictions::AT_LEADER);
    }

    /// Handles a lost forwarding connection. Its watches are gone, so the next EXEC aborts.
    pub fn on_leader_lost(&mut self) {
        if self.needs_leader() {
            self.end_watching();
            self.lose_watch();
        }
    }

    /// Discards the state that this connection had on the leader.
    pub(crate) fn abandon_leader(&mut self) {
        if self.needs_leader() {
            self.on_leader_lost();
            self.freshness.get_or_insert_default().gives_up = true;
        }
    }

    /// Whether the client is another node that forwards commands.
    #[must_use]
    pub fn is_peer(&self) -> bool {
        self.freshness.as_ref().is_some_and(|freshness| freshness.peer_generation.is_some())
    }

    /// Starts a new session for RESET, keeping track of commands still in flight.
    pub fn reset_freshness(&mut self) {
        self.reset_routing();
        self.history.has_used_data = false;
        self.history.uses_tokens = false;
        let Some(before) = self.freshness.take() else { return };
        let watched = self.needs_leader();
        self.end_watching();
        self.freshness.get_or_insert_default().gives_up = before.gives_up || watched;
    }
}
