//! A connection: a socket, a session, and their input and output buffers.
//!
//! Invariants:
//! * `input` begins at the start of a frame.
//! * Replies are sent in order, and none before the record that it depends on is durable.
//! * An idle connection holds no buffers.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};

use trefoil_clock::{Lsn, SHARDS};
use trefoil_replica::WriteQuorum;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_wire::refusal::{ErrorReply, Refusal};
use trefoil_wire::resp::{Parser, Reply, ReplyBuf};

use super::backlog::Backlog;
use super::forward::Upstream;
use super::parsed::ParsedInput;
use super::socket::Socket;
use crate::node::Node;
use crate::node::pubsub::messages::Hold;
use crate::session::{Restrictions, Session};
use crate::table::Names;

/// The most slices in one vectored write.
const SLICES_MAX: usize = 32;

/// Longer output is worth a write of its own.
const CORKED_BYTES_MAX: usize = 8 << 10;

/// The bytes of unread replies above which a peer's requests are no longer processed.
pub(super) const CONGESTED_BYTES: u32 = 1 << 20;

/// A client, or a stream that another node has forwarded.
pub(super) struct Connection {
    pub(super) socket: Box<dyn Socket>,
    /// The socket is a stream of a forwarding link, which the environment does not know.
    pub(super) is_forwarded: bool,
    /// The socket leads to a gateway on the same thread, which has its own timeouts.
    pub(super) is_attached: bool,
    pub(super) session: Session,
    pub(super) parser: Parser,
    /// An incomplete frame, or requests that must be run again.
    pub(super) input: Vec<u8>,
    /// Set while the first command in `input` waits for a read barrier.
    pub(super) parsed: Option<Box<ParsedInput>>,
    pub(super) out: ReplyBuf,
    /// The position in `out` after the last push that cannot be sent again: a message, a MONITOR
    /// line or the end of a subscription. Discarding it must close the connection.
    pub(super) pushed_to: u64,
    /// The parts of `out` that wait for records, in order. Each starts within the unsent output.
    waits: VecDeque<Wait>,
    /// Set while output waits until another process has a message that the client has published.
    hold: Option<Box<Hold>>,
    /// The forwarding state, once a command has been forwarded.
    pub(super) upstream: Option<Box<Upstream>>,
    /// Set while the peer reads slowly.
    pub(super) backlog: Option<Box<Backlog>>,
    /// The known minimum length of the frame at the start of `input`, in bytes.
    pub(super) want: u32,
    /// The bytes of unsent output above which its requests are no longer processed.
    pub(super) congested_from: u32,
    /// When input last arrived, in seconds of the worker's clock.
    pub(super) active_s: u32,
    /// In the event loop's `flush` list.
    pub(super) in_flush_list: bool,
    /// In the queue of subscribers with pending messages, which also continues [`Sent::Yielded`].
    pub(super) in_subscriber_list: bool,
    /// In the event loop's `ready` list.
    pub(super) in_ready_list: bool,
    /// In the event loop's `waiting` list, because replies wait for the log.
    pub(super) in_waiting_list: bool,
    /// A command must be retried. No input is read until it has run.
    pub(super) parked: bool,
    /// Input may have arrived while its commands were held back.
    pub(super) has_unread: bool,
    /// Backpressure: no input is read or run until the peer has read more of its replies.
    pub(super) congested: bool,
    /// The peer has closed its sending side, so its commands must not block.
    pub(super) peer_ended: bool,
    /// More input may be available after a short read, so reading continues until `WouldBlock`.
    pub(super) reads_until_blocked: bool,
    /// The send buffer is full. An event will report when it has room.
    write_blocked: bool,
    /// To be closed once `out` is sent.
    pub(super) closing: bool,
    /// To be closed without sending `out`.
    pub(super) aborted: bool,
    /// It is closing in place of a reply, so it must not get any later one.
    pub(super) is_muted: bool,
    pub(super) cork: Cork,
}

/// Lets the replies to a short pipeline leave in one write. With quorums they become ready at
/// different times, and a write for each part costs more than the commands, here and in the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cork {
    /// Replies leave when they are ready. A client that sends more without waiting stays here.
    Off,
    /// All unanswered commands have arrived together.
    Ready,
    /// Some of their replies wait for the others, at most until the next tick.
    Holding,
}

const _: () = assert!(size_of::<Connection>() <= 512, "an idle connection must be cheap");

/// The log position up to which replies may be sent.
#[derive(Clone, Copy)]
pub(super) struct Released<'n> {
    usual: Lsn,
    /// The leader's lease holds, or none is needed. Replies that depend on no record wait for this.
    has_lease: bool,
    /// The node from which the position for other write quorums is read, with its role generation
    /// and its number of corrections.
    node: Option<(&'n Node, u64, u64)>,
    by_shard: Option<&'n ShardPositions>,
}

/// Release positions that have been computed: the last one for each lowest shard of a quorum.
pub(super) struct ShardPositions([Cell<Option<(WriteQuorum, Lsn)>>; SHARDS as usize + 1]);

impl Default for ShardPositions {
    fn default() -> ShardPositions {
        ShardPositions([const { Cell::new(None) }; _])
    }
}

impl ShardPositions {
    fn get_or_compute(&self, quorum: WriteQuorum, compute: impl FnOnce() -> Lsn) -> Lsn {
        let lowest = quorum.shards.and_then(|shards| shards.iter().next());
        let slot = &self.0[lowest.map_or(0, |shard| shard.0 as usize)];
        if let Some((_, position)) = slot.get().filter(|(known, _)| *known == quorum) {
            return position;
        }
        let position = compute();
        slot.set(Some((quorum, position)));
        position
    }
}

impl<'n> Released<'n> {
    pub(super) fn of(
        node: &'n Node,
        role_generation: u64,
        corrections: u64,
        usual: Lsn,
    ) -> Released<'n> {
        // In this order: a node that has stopped leading needs no lease.
        let has_lease = usual > Lsn::ZERO
            || (node.replica.control_plane.lease.holds()
                && node.replica.replication.role_generation() == role_generation);
        Released {
            usual,
            has_lease,
            node: Some((node, role_generation, corrections)),
            by_shard: None,
        }
    }

    /// Reuses the positions in `by_shard`. No command may run while they are in use, because a read
    /// lease that was granted meanwhile would have to hold its reply back.
    pub(super) fn cached(self, by_shard: &'n ShardPositions) -> Released<'n> {
        Released { by_shard: Some(by_shard), ..self }
    }

    /// Whether more replies can be released than when this value was computed.
    pub(super) fn is_outdated(self, node: &Node) -> bool {
        node.replica.released() > self.usual
            || (!self.has_lease && node.replica.control_plane.lease.holds())
    }

    fn covers(self, wait: &Wait) -> bool {
        if wait.lsn == Lsn::ZERO { self.has_lease } else { wait.lsn <= self.by(wait.holders) }
    }

    /// The position for a session's own write quorum; see [`Session::write_quorum`].
    fn by(self, holders: Option<WriteQuorum>) -> Lsn {
        match (holders, self.node) {
            // After a role change, nothing is sent until the loop has handled that change.
            (Some(quorum), Some((node, role_generation, corrections))) => {
                let read = || {
                    let released = node.replica.released_in(role_generation, holders);
                    released
                        .filter(|_| node.replica.corrections() == corrections)
                        .unwrap_or(Lsn::ZERO)
                };
                self.by_shard.map_or_else(read, |it| it.get_or_compute(quorum, read))
            }
            // The final commit position of a former leader covers only the default quorum.
            (Some(quorum), None) if quorum.word > Some(0) || quorum.term.is_some() => Lsn::ZERO,
            _ => self.usual,
        }
    }
}

/// Output that waits for a record. All later output waits with it.
struct Wait {
    /// The position of its first byte.
    position: u64,
    lsn: Lsn,
    /// The value of [`Session::write_quorum`] when the command ran.
    holders: Option<WriteQuorum>,
    /// The number of replies from here to the next wait.
    replies: u32,
    /// Only messages and events depend on `lsn`. None of them is void.
    is_for_messages: bool,
    /// The first timer tick that found it waiting. The time that a slow command ran does not count.
    since_ms: Option<u64>,
}

/// The record that a reply waits for, given the one that it depends on. Under a lease every reply
/// depends on record 1 at least. An empty log has no such record, so the reply then waits for the
/// lease alone.
#[inline]
pub(super) fn awaited_record(lsn: Lsn, node: &Node) -> Lsn {
    if lsn == Lsn(1) { lsn.min(node.replica.keyspace.sequencer().last_lsn()) } else { lsn }
}

/// The outcome of writing a connection's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sent {
    /// All output has been sent.
    All,
    /// Output remains, which waits for the peer or for the log.
    Pending,
    /// More output can be sent, after the other connections have had their turn.
    Yielded,
    /// The connection has entered [`Cork::Holding`].
    Corked,
    /// The connection must be closed.
    Closed,
}

impl Connection {
    pub(super) fn new(socket: Box<dyn Socket>, session: Session, now_s: u32) -> Connection {
        Connection {
            peer_ended: false,
            reads_until_blocked: socket.reads_in_pieces(),
            socket,
            is_forwarded: false,
            is_attached: false,
            session,
            parser: Parser::new(),
            input: Vec::new(),
            parsed: None,
            out: ReplyBuf::new(),
            waits: VecDeque::new(),
            hold: None,
            upstream: None,
            backlog: None,
            want: 0,
            congested_from: CONGESTED_BYTES,
            active_s: now_s,
            in_flush_list: false,
            in_subscriber_list: false,
            in_ready_list: false,
            in_waiting_list: false,
            parked: false,
            has_unread: false,
            congested: false,
            write_blocked: false,
            closing: false,
            aborted: false,
            is_muted: false,
            pushed_to: 0,
            cork: Cork::Off,
        }
    }

    /// Adds the connection's `key` to the flush list, unless it is there already.
    #[inline]
    pub(super) fn enlist(&mut self, key: usize, flush: &mut Vec<usize>) {
        if !self.in_flush_list {
            self.in_flush_list = true;
            flush.push(key);
        }
    }

    /// Adds the connection's `key` to the waiting list, if it has replies that wait for a record.
    #[inline]
    pub(super) fn enlist_if_waiting(&mut self, key: usize, waiting: &mut Vec<usize>) {
        if !self.in_waiting_list && self.is_waiting() {
            self.in_waiting_list = true;
            waiting.push(key);
        }
    }

    /// More requests have arrived.
    #[inline]
    pub(super) fn on_received(&mut self) {
        self.session.on_received();
        let is_idle = self.out.is_empty() && !self.is_forwarding();
        self.cork = if is_idle { Cork::Ready } else { Cork::Off };
    }

    /// Whether the replies that are ready should wait for others that will follow shortly.
    fn is_corked(&self, released: Released<'_>) -> bool {
        let awaits_barrier =
            || self.session.freshness.as_ref().is_some_and(|it| it.waits_since_ms.is_some());
        released.node.is_some_and(|(node, ..)| node.replica.merging.waits_for_acks())
            && self.cork != Cork::Off
            && !self.closing
            && self.out.len() <= CORKED_BYTES_MAX
            && (self.is_waiting()
                || (self.parked && awaits_barrier())
                || self.upstream.as_ref().is_some_and(|upstream| upstream.expects_prompt_reply()))
    }

    /// Whether more input may be waiting after a short read. For a gateway, that can change.
    #[inline]
    pub(super) fn reads_again(&self) -> bool {
        self.reads_until_blocked
            || (self.session.names == Names::Gateway && self.socket.reads_in_pieces())
    }

    /// Whether its commands are currently held back.
    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.parked | self.closing | self.congested
    }

    /// Whether its unsent output exceeds the congestion bound.
    #[inline]
    pub(super) fn exceeds_congestion_bound(&self) -> bool {
        self.out.len() > self.congested_from as usize
    }

    /// Whether a reply may have to wait for record `lsn`. `released` holds for the default write
    /// quorum.
    pub(super) fn waits(&self, lsn: Lsn, released: Lsn) -> bool {
        let has_own = self.session.write_quorum().is_some();
        lsn > if has_own { Lsn::ZERO } else { released }
    }

    /// Holds the output from `position` on until `holders` have record `lsn`.
    #[inline]
    pub(super) fn wait_for(&mut self, position: u64, lsn: Lsn, holders: Option<WriteQuorum>) {
        self.extend_waits(position, lsn, holders).is_for_messages = false;
    }

    /// Like [`Connection::wait_for`], for a message that is known to be valid.
    pub(super) fn wait_for_message(
        &mut self,
        position: u64,
        lsn: Lsn,
        holders: Option<WriteQuorum>,
    ) {
        self.extend_waits(position, lsn, holders);
    }

    /// Returns the last wait, which covers the output from `position` on.
    #[inline]
    fn extend_waits(&mut self, position: u64, lsn: Lsn, holders: Option<WriteQuorum>) -> &mut Wait {
        let earliest = self.waits.back().map_or(self.out.sent(), |last| last.position);
        debug_assert!(
            (earliest..=self.out.position()).contains(&position),
            "a wait starts in the unsent output, after the earlier waits"
        );
        if self.waits.back().is_none_or(|last| last.lsn < lsn || last.holders != holders) {
            self.waits.push_back(Wait {
                position,
                lsn,
                holders,
                replies: 0,
                is_for_messages: true,
                since_ms: None,
            });
        }
        self.waits.back_mut().expect("it has a wait")
    }

    /// Truncates the output at `position`. The waits that started later now start there.
    pub(super) fn truncate_output(&mut self, position: u64) {
        self.out.truncate_to(position);
        self.pushed_to = self.pushed_to.min(position);
        let later = self.waits.iter_mut().rev().take_while(|wait| wait.position > position);
        later.for_each(|wait| wait.position = position);
    }

    /// Counts a new reply, which waits if the earlier ones do.
    pub(super) fn count_reply(&mut self) {
        if let Some(last) = self.waits.back_mut() {
            last.replies += 1;
        }
    }

    /// Replies with an error, unless the connection is closed instead.
    pub(super) fn reply_error(&mut self, node: &Node, error: &ErrorReply) {
        self.session.on_tracked_error(error);
        if self.session.closes_on(node, error) {
            self.close_instead(node, error);
        }
        if !self.is_muted {
            Reply::new(&mut self.out, self.session.protocol).error(error.text());
            self.count_reply();
        }
    }

    /// Closes the connection after its earlier replies, in place of `error`.
    pub(super) fn close_instead(&mut self, node: &Node, error: &ErrorReply) {
        self.closing = true;
        if !std::mem::replace(&mut self.is_muted, true) && !self.session.is_peer() {
            self.session.on_closed_by_outage(node, error);
        }
    }

    /// Forgets the newest replies, which have been taken out of the output.
    pub(super) fn uncount_replies(&mut self, mut count: u32) {
        for wait in self.waits.iter_mut().rev() {
            let taken = count.min(wait.replies);
            wait.replies -= taken;
            count -= taken;
        }
    }

    /// Whether any reply waits for a log record, or for the acknowledgement of a message.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waits.is_empty() || self.hold.is_some()
    }

    /// Holds the replies of publishing commands whose tickets are above `released`.
    #[inline]
    pub(super) fn hold_for_messages(
        &mut self,
        released: u64,
        key: usize,
        waiting: &mut Vec<usize>,
    ) {
        let ticket = self.session.take_message_ticket();
        if ticket > released || self.hold.is_some() {
            Hold::update(&mut self.hold, ticket, released, self.out.sent()..self.out.position());
            self.enlist_if_waiting(key, waiting);
        }
    }

    /// Whether it has been a subscriber of clients' messages since before this time.
    pub(super) fn has_subscribed_before(&self, at_ms: i64) -> bool {
        self.session.subscribed_ms().is_some_and(|since_ms| since_ms < at_ms)
            && self.needs_all_pushes()
    }

    fn needs_all_pushes(&self) -> bool {
        !self.is_attached && !self.session.is_sentinel()
    }

    /// Replaces the first reply that has timed out or cannot be released, and all later ones,
    /// with -UNKNOWN. Returns their number.
    pub(super) fn fail_overdue_replies(
        &mut self,
        node: &Node,
        released: Released<'_>,
        now_ms: u64,
        timeout_ms: u64,
    ) -> u64 {
        let unseen = self.waits.iter_mut().rev().take_while(|wait| wait.since_ms.is_none());
        unseen.for_each(|wait| wait.since_ms = Some(now_ms));
        if self.upstream.as_ref().is_some_and(|upstream| upstream.has_unsettled_output()) {
            return 0;
        }
        self.forget_released(released);
        let is_deposed = |wait: &Wait| wait.holders.is_some_and(|it| node.replica.is_deposed(it));
        let is_unwritten = |wait: &Wait| {
            let log = &node.replica.log;
            (log.health() == LogHealth::Stalled && wait.lsn > log.appended())
                || (log.stalled_ms() >= timeout_ms && wait.lsn > node.replica.acknowledged())
        };
        let is_late = |wait: &Wait| {
            let waited_ms = wait.since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
            wait.replies > 0 && (waited_ms >= timeout_ms || is_deposed(wait) || is_unwritten(wait))
        };
        let Some(first) = self.waits.iter().position(is_late) else { return 0 };
        let refusal = if is_unwritten(&self.waits[first]) {
            Refusal::Unwritten
        } else {
            Refusal::Unacknowledged
        };
        self.give_up_replies(node, first, refusal)
    }

    /// Replaces the replies from wait number `first` on with an error, and returns their number. A
    /// recorded stream ends instead, so that its node asks for their outcome.
    fn give_up_replies(&mut self, node: &Node, first: usize, refusal: Refusal) -> u64 {
        let position = self.waits[first].position;
        self.closing |= self.pushed_to > position && self.needs_all_pushes();
        self.discard_output(position);
        let unknown = self.waits.drain(first..).map(|wait| u64::from(wait.replies)).sum();
        if self.session.journal.is_some() {
            self.closing = true;
            return 0;
        }
        // The discarded output may have confirmed a subscription.
        self.closing |= self.has_subscribed_before(i64::MAX);
        // An earlier wait may be given up later, and these errors with it.
        (0..unknown).for_each(|_| self.reply_error(node, &refusal.into()));
        unknown
    }

    /// Replaces the waiting replies with -UNKNOWN, unless their records were committed before the
    /// role changed. Returns their number.
    pub(super) fn fail_uncommitted_replies(&mut self, node: &Node, committed: Lsn) -> u64 {
        let has_lease = committed > Lsn::ZERO;
        self.forget_released(Released { usual: committed, has_lease, node: None, by_shard: None });
        self.fail_replies_from(node, (!self.waits.is_empty()).then_some(0))
    }

    /// Replaces the first waiting reply that may show a void record, and all later ones,
    /// with -UNKNOWN. Returns their number.
    pub(super) fn fail_void_replies(&mut self, node: &Node, corrections: u64) -> u64 {
        let is_void = |wait: &Wait| {
            !wait.is_for_messages && node.replica.may_show_void(wait.holders, corrections)
        };
        self.fail_replies_from(node, self.waits.iter().position(is_void))
    }

    fn fail_replies_from(&mut self, node: &Node, first: Option<usize>) -> u64 {
        let Some(first) = first else { return 0 };
        if self.upstream.as_ref().is_some_and(|upstream| upstream.has_unsettled_output()) {
            // The relay still refers to the output after the lost reply, so it cannot be replaced.
            self.waits.clear();
            self.abort();
            return 0;
        }
        self.give_up_replies(node, first, Refusal::Unacknowledged)
    }

    fn forget_released(&mut self, released: Released<'_>) {
        while self.waits.front().is_some_and(|wait| released.covers(wait)) {
            self.waits.pop_front();
        }
    }

    /// The position up to which output may be sent.
    fn sendable(&mut self, released: Released<'_>) -> u64 {
        self.forget_released(released);
        let upto = self.waits.front().map_or(self.out.position(), |wait| wait.position);
        debug_assert!(
            (self.out.sent()..=self.out.position()).contains(&upto),
            "a wait starts in the unsent output"
        );
        let upto = self.hold.as_ref().map_or(upto, |hold| upto.min(hold.from));
        match &self.upstream {
            None => upto,
            Some(upstream) => upto.min(upstream.held_from()),
        }
    }

    /// Whether replies to forwarded commands are outstanding.
    pub(super) fn is_forwarding(&self) -> bool {
        self.session.restrictions.has(Restrictions::IN_FLIGHT)
    }

    /// Whether it has commands that will finish soon: forwarded ones, or parked ones that don't
    /// block.
    pub(super) fn has_commands_in_progress(&self) -> bool {
        self.is_forwarding() || (self.parked && self.session.waiting.is_none())
    }

    /// Records that the socket is writable. Returns whether output was waiting for that.
    pub(super) fn on_writable(&mut self) -> bool {
        std::mem::take(&mut self.write_blocked) || self.socket.has_unsent()
    }

    /// Whether the socket's send buffer is full.
    pub(super) fn is_write_blocked(&self) -> bool {
        self.write_blocked
    }

    /// Closes the connection in the next flush, and discards its unsent output.
    pub(super) fn abort(&mut self) {
        self.closing = true;
        self.aborted = true;
    }

    /// Writes the output that has been released.
    pub(super) fn send(&mut self, released: Released<'_>) -> Sent {
        if self.aborted {
            return Sent::Closed;
        }
        if self.write_blocked {
            return Sent::Pending;
        }
        if self.socket.has_unsent() && self.socket.send_unsent().is_err() {
            return Sent::Closed;
        }
        let sendable = self.sendable(released);
        if self.out.sent() < sendable && self.is_corked(released) {
            let is_new = std::mem::replace(&mut self.cork, Cork::Holding) == Cork::Ready;
            return if is_new { Sent::Corked } else { Sent::Pending };
        }
        let upto = self.out.round_end(sendable);
        while self.out.sent() < upto {
            match self.write_some(upto) {
                Ok(0) => return Sent::Closed,
                Ok(written) => self.out.advance(written),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.write_blocked = true;
                    return Sent::Pending;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Sent::Closed,
            }
        }
        if upto < sendable {
            Sent::Yielded
        } else if !self.out.is_empty() || self.socket.has_unsent() {
            Sent::Pending
        } else if self.closing && !self.is_forwarding() {
            Sent::Closed
        } else {
            Sent::All
        }
    }

    fn write_some(&mut self, upto: u64) -> io::Result<usize> {
        let first = self.out.next_slice(upto);
        if first.len() as u64 == upto - self.out.sent() {
            return self.socket.write(first);
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = self.out.io_slices(upto, &mut slices);
        self.socket.write_vectored(&slices[..count])
    }

    /// Frees unused buffers.
    pub(super) fn release_buffers(&mut self) {
        self.socket.release_buffers();
        if self.out.is_empty() {
            if self.out.memory() > 0 {
                self.out.shrink();
            }
            self.waits.shrink_to_fit();
        }
        if self.input.capacity() > 2 * self.input.len() {
            self.input.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestNode;

    /// A socket that takes every byte.
    struct Sink;

    impl Socket for Sink {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(ErrorKind::WouldBlock.into())
        }

        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }
    }

    impl Connection {
        pub(in crate::event_loop) fn for_tests() -> Connection {
            crate::worker::install_commands(std::iter::empty(), &[]);
            Connection::new(Box::new(Sink), TestNode::with_workers(1).client().session, 0)
        }
    }

    #[test]
    fn a_wait_in_discarded_output_moves_to_the_end_of_the_rest() {
        let mut connection = Connection::for_tests();
        connection.out.extend(b"+local\r\n");
        let forwarded = connection.out.position();
        connection.out.extend(b"+forwarded\r\n");
        connection.wait_for(connection.out.position(), Lsn(2), None);
        connection.out.extend(b"+message\r\n");

        // The forwarded command's lane fails, and then the node's role changes.
        connection.discard_output(forwarded);
        let released = Released { usual: Lsn(1), has_lease: true, node: None, by_shard: None };
        assert_eq!(connection.send(released), Sent::All);
        let node = TestNode::with_workers(1).node;
        assert_eq!(connection.fail_uncommitted_replies(&node, Lsn(1)), 0);
        assert_eq!((connection.out.sent(), connection.is_waiting()), (forwarded, false));
    }
}
