//! Settles the commands of a lane that has failed.
//!
//! Invariants: each command is answered once or run again; a command that may have changed data is
//! never run again; neither is an earlier command of its lane, which could then see that change.
//! [`super::inquiry`] comes first, and usually leaves no command in doubt.

use trefoil_clock::{NodeId, Position};
use trefoil_wire::refusal::{Code, ErrorReply, Outage, Refusal};
use trefoil_wire::resp::Parser;

use super::super::connection::Connection;
use super::cancel::Cancel;
use super::frames::Frames;
use super::idle::resume_idle_pop;
use super::transaction::take_owed_replies;
use super::{Expected, Incoming, ReplyKind, Resume, Split, Target, Upstream, naming};
use crate::node::Node;
use crate::session::transaction::Queue;
use crate::session::{ForwardedRequest, Session, Silence, Suspended, unknown_instead_of};
use crate::table::Names;

/// The reason for giving up a lane.
#[derive(Debug)]
pub(in crate::event_loop) enum LaneFailure {
    /// The stream has ended, or its target was replaced. The commands that were sent may have run.
    Gone(String),
    /// Like `Gone`, after `forward-timeout`.
    TimedOut,
    /// The stream has failed, and the leader has supplied the replies that its log holds.
    Resolved {
        /// Those replies are committed up to here.
        position: Position,
        /// A recorded command without a reply has not run, and never will.
        is_complete: bool,
        /// The target still leads, but did not answer within `forward-timeout`.
        is_late: bool,
    },
    /// The target is no longer the leader, and has run none of the unanswered commands. If it
    /// reports a position, the answered ones are committed up to there.
    Refused(Option<Position>),
    /// Like `Refused`, because the target is fenced or not open yet. Holds the client's error.
    Cutover(Position, ErrorReply),
    /// Like `Gone`, but a retry would fail in the same way.
    Fatal(String),
    /// The other end answered a change of context with this error. It has run none of the later
    /// commands, and a retry would fail in the same way.
    Rejected(ErrorReply),
}

/// The progress of a forwarded command when its lane failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The target has certainly not run it.
    NotRun,
    /// The target may have run it.
    Sent,
    /// The reply has arrived, but must not be released.
    Answered,
}

/// How an unsettled command is resolved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Disposition {
    /// The command is retried.
    Again,
    /// The client is told that it may have run.
    Unknown,
    /// The client is told that it had no effect.
    Failed,
}

/// Resolves commands in request order, given each one's stage and whether it may change data.
pub(super) fn dispositions(commands: &[(Stage, bool)], tries_again: bool) -> Vec<Disposition> {
    let is_unknown = |&(stage, writes): &(Stage, bool)| writes && stage != Stage::NotRun;
    // Only the commands after the last unknown one can run again.
    let again_from = commands.iter().rposition(is_unknown).map_or(0, |last| last + 1);
    let disposition = |(at, command): (usize, &(Stage, bool))| match is_unknown(command) {
        true => Disposition::Unknown,
        false if tries_again && at >= again_from => Disposition::Again,
        false => Disposition::Failed,
    };
    commands.iter().enumerate().map(disposition).collect()
}

impl LaneFailure {
    /// Classifies the reason for which a stream was closed. The commands are not retried if it
    /// starts with NOAUTH, WRONGPASS or ERR: wrong credentials stay wrong.
    pub(super) fn of_close(reason: String) -> LaneFailure {
        let is_final =
            matches!(Code::of(&reason), Some(Code::NoAuth | Code::WrongPass | Code::Err));
        if is_final { LaneFailure::Fatal(reason) } else { LaneFailure::Gone(reason) }
    }

    /// The error for a command whose last attempt has not run, and that is not retried.
    pub(super) fn error(&self, forwarded: &ForwardedRequest, node: &Node) -> ErrorReply {
        let mut error = self.refusal(forwarded);
        if forwarded.queue.is_some() {
            error = error.aborting_transaction();
        }
        if forwarded.may_have_run { unknown_instead_of(error, node) } else { error }
    }

    fn refusal(&self, forwarded: &ForwardedRequest) -> ErrorReply {
        let is_about_session = |error: &ErrorReply| {
            matches!(error.refusal(), Some(Refusal::HistoryLost | Refusal::TokenBeyondLog))
        };
        match self {
            LaneFailure::Rejected(error) if is_about_session(error) => return error.clone(),
            LaneFailure::Cutover(_, error) => return error.clone(),
            _ => {}
        }
        let whom = match (&forwarded.endpoint, forwarded.home) {
            (_, Some(_)) => "key's home",
            (Some(_), None) => "replica",
            (None, None) => "leader",
        };
        Refusal::CannotForward.with(&[&whom, &self.reason()])
    }

    /// The error for a write that may have run.
    pub(super) fn doubt(&self, forwarded: &ForwardedRequest) -> ErrorReply {
        let cause = match self {
            _ if forwarded.may_have_run => "a former leader may have received it",
            LaneFailure::Resolved { is_complete: true, .. } => "this command's reply is not logged",
            LaneFailure::Resolved { .. } => {
                "a former leader or another region or shard may have received it"
            }
            _ => self.reason(),
        };
        Refusal::WriteReplyLost.with(&[&cause])
    }

    /// Whether it is expected to pass without a change of the client or its user.
    pub(super) fn is_outage(&self) -> bool {
        match self {
            LaneFailure::Fatal(_) | LaneFailure::Cutover(..) => false,
            LaneFailure::Rejected(error) => error.outage() == Some(Outage::Unavailable),
            // The other node may have ended the stream with an error.
            _ => !Refusal::UnknownUser.is_cause_of(self.reason()),
        }
    }

    fn is_refusal(&self) -> bool {
        matches!(self, LaneFailure::Refused(_) | LaneFailure::Rejected(_)) || self.is_cutover()
    }

    /// The position up to which the lane's replies are known to be committed.
    fn committed(&self) -> Option<Position> {
        match *self {
            LaneFailure::Refused(position) => position,
            LaneFailure::Cutover(position, _) | LaneFailure::Resolved { position, .. } => {
                Some(position)
            }
            _ => None,
        }
    }

    pub(super) fn is_cutover(&self) -> bool {
        matches!(self, LaneFailure::Cutover(..))
    }

    /// The cause, for error messages.
    pub(super) fn reason(&self) -> &str {
        match self {
            LaneFailure::Gone(reason) | LaneFailure::Fatal(reason) => reason,
            LaneFailure::Cutover(_, error) | LaneFailure::Rejected(error) => error.text(),
            LaneFailure::TimedOut | LaneFailure::Resolved { is_late: true, .. } => {
                "it is not responding"
            }
            LaneFailure::Resolved { .. } => "the connection was lost",
            LaneFailure::Refused(_) => "it is no longer the leader",
        }
    }
}

/// The result of giving up a lane.
#[derive(Default, Debug)]
pub(in crate::event_loop) struct Resolution {
    /// The number of commands that were answered with -UNKNOWN.
    pub(in crate::event_loop) unknown: u64,
    /// Commands were put back at the start of the client's input.
    pub(in crate::event_loop) again: bool,
}

impl Upstream {
    /// How far an unanswered command has come, given that the oldest one's lane has failed.
    pub(super) fn stage(&self, expected: &Expected, failure: &LaneFailure) -> Stage {
        let has_not_run = match failure {
            LaneFailure::Resolved { is_complete, .. } => {
                // Without its WATCH, EXEC could only reply that it has not run.
                let is_repeatable =
                    |it: &ForwardedRequest| it.is_recorded && !(it.may_have_run && it.watched);
                *is_complete && self.request(expected).is_none_or(is_repeatable)
            }
            _ => failure.is_refusal(),
        };
        let is_refused = has_not_run && expected.lane == self.expected[0].lane;
        let is_unsent = expected.range.end > self.lanes[expected.lane].written;
        if is_refused || is_unsent { Stage::NotRun } else { Stage::Sent }
    }

    /// The client's command that a reply belongs to, or a part of.
    pub(super) fn request<'a>(&'a self, expected: &'a Expected) -> Option<&'a ForwardedRequest> {
        match &expected.kind {
            ReplyKind::Reply(forwarded) => Some(forwarded),
            ReplyKind::Part => self.split.as_ref().map(|split| &split.forwarded),
            _ => None,
        }
    }

    fn owes_reads(&self) -> bool {
        self.expected.iter().any(|it| matches!(it.kind, ReplyKind::Reads(_)))
    }

    fn has_blocking_pop(&self) -> bool {
        self.expected
            .iter()
            .filter_map(|it| self.request(it))
            .any(ForwardedRequest::is_blocking_pop)
    }

    fn owes_only_position(&self, at: usize) -> bool {
        self.expected.iter().all(|it| it.lane != at || matches!(it.kind, ReplyKind::Token))
    }

    /// Releases the replies of a failed lane that are known to be committed.
    fn settle_committed(
        &mut self,
        at: usize,
        failure: &LaneFailure,
        session: &mut Session,
        node: &Node,
    ) {
        if let Some(position) = failure.committed()
            && self.lanes[at].target == Target::Leader
        {
            self.settle_at(position, session, node);
            session.routes().homes.is_returned = matches!(failure, LaneFailure::Refused(_));
        }
        if self.lanes[at].hands_off && matches!(failure, LaneFailure::Resolved { .. }) {
            // The inquiry has waited until this region had the writes of the recovered replies.
            self.settle();
        }
    }

    /// Removes all unsettled commands and resets their lanes.
    fn take_unsettled(
        &mut self,
        failure: &LaneFailure,
        session: &mut Session,
    ) -> Vec<(Stage, ForwardedRequest, Vec<u8>)> {
        let mut stages = vec![Stage::Answered; self.answered.len()];
        stages.extend(self.expected.iter().map(|expected| self.stage(expected, failure)));
        let mut commands = Vec::new();
        if let Some(Split { gather, forwarded, frame }) = self.split.take().map(|it| *it) {
            let has_not_run = !gather.may_have_run() && !stages.contains(&Stage::Sent);
            commands.push((
                if has_not_run { Stage::NotRun } else { Stage::Sent },
                forwarded,
                frame,
            ));
        }
        for (stage, expected) in
            stages.into_iter().zip(self.answered.drain(..).chain(self.expected.drain(..)))
        {
            if let ReplyKind::Reply(forwarded) = expected.kind {
                let mut frame = self.lanes[expected.lane].bytes(&expected.range).to_vec();
                naming::translate(&mut frame, 0, Names::Original, session.names);
                commands.push((stage, forwarded, frame));
            }
        }
        for at in 0..self.lanes.len() {
            if !self.lanes[at].is_idle() {
                self.reset_lane(at, session);
            }
        }
        (self.held, self.blocked, self.since_position_request) = (None, None, 0);
        commands
    }
}

impl Connection {
    /// Gives up the lane of the oldest outstanding reply. A client that has already received part
    /// of that reply is disconnected.
    pub(super) fn on_lane_failed(
        &mut self,
        upstream: &mut Upstream,
        failure: &LaneFailure,
        node: &Node,
        now_ms: u64,
    ) -> Resolution {
        let Some(at) = upstream.expected.front().map(|first| first.lane) else {
            return Resolution::default();
        };
        upstream.settle_committed(at, failure, &mut self.session, node);
        if !failure.is_refusal() {
            node.replica.vitals.suspect_forwarding();
        }
        if let LaneFailure::Rejected(error) = failure
            && error.refusal() == Some(Refusal::TokenBeyondLog)
        {
            self.session.drop_claim();
        }
        self.take_back_replies(upstream);
        upstream.progress_ms = now_ms;
        let is_resolved = matches!(failure, LaneFailure::Resolved { .. });
        // An invalidation may have overtaken a reply that was relayed a second time.
        if is_resolved || upstream.owes_reads() {
            self.session.on_untracked_read(None);
        }
        let is_repeated = is_resolved || !upstream.answered.is_empty();
        // The time for which a command was blocked on its target does not count as an attempt.
        let has_not_begun =
            upstream.lanes[at].written == 0 || matches!(failure, LaneFailure::Rejected(_));
        if has_not_begun || (is_repeated && upstream.blocked.is_none()) {
            self.session.on_connect_failed(now_ms.saturating_sub(upstream.used_ms));
        }
        if upstream.split.is_some() && upstream.owes_only_position(at) {
            // The part is committed, and the next read's probe covers it.
            self.session.probe_again();
            upstream.reset_lane(at, &mut self.session);
            upstream.expected.retain(|expected| expected.lane != at);
            if upstream.expected.is_empty() {
                upstream.end_split(self, node);
            }
            return Resolution::default();
        }
        let cancel = upstream.cancelled();
        let tries_again = cancel.is_none()
            && (failure.is_cutover() || !(upstream.has_blocking_pop() && self.relays_pops()))
            && self.schedule_retry(failure, upstream.lanes[at].to, node, now_ms);
        let is_sharded = node.topology().is_sharded();
        if is_sharded {
            // A rerouted write may reach this follower's leader without advancing the session.
            self.session.probe_again();
        }
        let has_parts = node.topology().has_other_logs() || upstream.is_in_former_cluster(node);
        if has_parts && tries_again && upstream.reroute_part(at, failure, &mut self.session) {
            return Resolution::default();
        }
        let is_interleaved =
            upstream.split.is_none() && upstream.expected.iter().any(|it| it.lane != at);
        if is_interleaved || upstream.is_draining {
            return upstream.reroute(at, failure, tries_again, &mut self.session, node);
        }
        let idle = upstream.idle_mark().filter(|_| self.session.waits_out_outages(node));
        let mut commands = upstream.take_unsettled(failure, &mut self.session);
        if let (Some(mark), [pop], true) = (idle, &mut commands[..], tries_again) {
            resume_idle_pop(pop, mark, node);
        }
        self.session.on_forwarded_lost(commands.len());
        self.answer_or_retry(cancel, commands, failure, tries_again, node)
    }

    /// Starts the backoff for the commands that `target` has not run. Returns false if they fail
    /// instead.
    fn schedule_retry(
        &mut self,
        failure: &LaneFailure,
        target: NodeId,
        node: &Node,
        now_ms: u64,
    ) -> bool {
        match failure {
            _ if self.closing => false,
            _ if failure.is_outage() && self.session.waits_out_outages(node) => {
                self.session.back_off_indefinitely(node, target, now_ms);
                true
            }
            LaneFailure::Fatal(_) | LaneFailure::Rejected(_) => false,
            LaneFailure::Resolved { is_late, .. } => {
                !is_late && self.session.back_off(node, target, now_ms)
            }
            LaneFailure::Cutover(..) => self.session.back_off(node, target, now_ms),
            _ => self.session.try_back_off(node, target, now_ms),
        }
    }

    /// Removes the unsettled replies from the output, and restores the database that they have
    /// changed. A client that would silently lose a push with them is disconnected.
    pub(super) fn take_back_replies(&mut self, upstream: &mut Upstream) {
        let held = upstream.held.take();
        self.uncount_replies(held.as_ref().map_or(0, |held| held.replies));
        match held.map(|held| held.start).or(upstream.reply.begun_at) {
            Some(start) if self.out.sent() > start || self.pushed_to > start => self.abort(),
            Some(start) => self.discard_output(start),
            None => {}
        }
        upstream.reply = Incoming::default();
        upstream.resume = upstream.resume.and(Some(Resume::Sent));
        for expected in upstream.answered.iter_mut().rev() {
            if let ReplyKind::Reply(forwarded) = &mut expected.kind
                && let Some(db) = forwarded.deselected.take()
            {
                self.session.select(db);
            }
        }
    }

    /// Answers each unsettled command with an error, or puts it back into the input.
    fn answer_or_retry(
        &mut self,
        cancel: Option<Cancel>,
        commands: Vec<(Stage, ForwardedRequest, Vec<u8>)>,
        failure: &LaneFailure,
        tries_again: bool,
        node: &Node,
    ) -> Resolution {
        // A pop that is in doubt can be sent again with its mark, but not be reported as failed.
        let is_final = !tries_again && !self.session.is_peer();
        let stage = |(stage, forwarded, _): &(Stage, ForwardedRequest, Vec<u8>)| {
            (
                if is_final && forwarded.is_in_doubt() { Stage::Sent } else { *stage },
                forwarded.writes,
            )
        };
        let stages: Vec<_> = commands.iter().map(stage).collect();
        let (mut resolution, mut frames) = (Resolution::default(), Frames::default());
        let dispositions = dispositions(&stages, tries_again);
        let retried = &commands[dispositions.partition_point(|it| *it != Disposition::Again)..];
        let open = retried.first().and_then(|_| self.session.take_unanswered_queue());
        let first_exec = retried.iter().find(|(_, forwarded, _)| forwarded.queue.is_some());
        // Any WATCH after the first EXEC runs again too.
        match first_exec.map(|(_, forwarded, _)| forwarded.watched) {
            Some(true) => self.session.lose_watch(),
            Some(false) => self.session.unwatch(),
            None => {}
        }
        for (disposition, (_, mut forwarded, frame)) in dispositions.into_iter().zip(commands) {
            if disposition != Disposition::Again {
                self.answer_queued(take_owed_replies(forwarded.queue.as_deref_mut()));
            }
            let cancel = cancel
                .filter(|_| forwarded.is_timeout_exempt && disposition != Disposition::Unknown);
            if let Some(cancel) = cancel {
                self.answer_cancelled(&forwarded, cancel);
                continue;
            }
            match disposition {
                Disposition::Again => self.put_back(forwarded, &frame, &mut frames),
                // The client's node has the mark with which the pop can be sent again.
                Disposition::Unknown if forwarded.is_blocking_pop() && self.relays_pops() => {
                    self.close_instead(node, &failure.doubt(&forwarded));
                }
                Disposition::Unknown => {
                    resolution.unknown += 1;
                    self.reply_with_error(&forwarded, &failure.doubt(&forwarded), node);
                }
                Disposition::Failed => {
                    self.reply_with_error(&forwarded, &failure.error(&forwarded, node), node);
                }
            }
        }
        if let Some(call) = self.session.blocking_call().filter(|_| failure.is_cutover()) {
            // A relay then returns the pop to the client's node, and does not send it again.
            call.is_interrupted = true;
        }
        resolution.again = !frames.bytes.is_empty();
        if resolution.again {
            self.prepend_input(frames, open.as_ref());
        }
        resolution
    }

    /// Has `frames` run next, and then the transaction that was `open` behind them.
    pub(super) fn prepend_input(&mut self, mut frames: Frames, open: Option<&Queue>) {
        if let Some(queue) = open {
            frames.put_transaction(queue, self.session.names);
        }
        self.session.prepend_repeats(&frames.may_have_run);
        frames.bytes.append(&mut self.input);
        self.input = frames.bytes;
        self.parsed = None;
        self.parser = Parser::new();
        self.want = 0;
    }

    fn reply_with_error(&mut self, forwarded: &ForwardedRequest, error: &ErrorReply, node: &Node) {
        if forwarded.heard {
            self.reply_error(node, error);
        }
    }

    /// Appends a command to `frames`, and restores the session state in which it was received.
    pub(super) fn put_back(
        &mut self,
        forwarded: ForwardedRequest,
        frame: &[u8],
        frames: &mut Frames,
    ) {
        match forwarded.queue {
            Some(queue) if queue.is_unanswered => {
                frames.put_transaction(&queue, self.session.names);
            }
            Some(queue) => self.session.put_queue_back(*queue),
            None => {}
        }
        // The session keeps the state of its next command only.
        if let Some(mut call) = forwarded.blocking.filter(|_| frames.bytes.is_empty()) {
            call.is_interrupted = !self.session.is_peer() || call.unpinned.is_some();
            self.session.suspended = Some(Suspended::Blocking(call));
        }
        if !forwarded.heard && self.session.silence != Silence::Always {
            frames.put_words(&[b"CLIENT", b"REPLY", b"SKIP"], self.session.names);
        }
        frames.put(frame, forwarded.may_have_run);
    }
}

#[cfg(test)]
mod tests {
    use super::Disposition::{Again, Failed, Unknown};
    use super::Stage::{Answered, NotRun, Sent};
    use super::*;
    use crate::testing::TestNode;

    const READ: bool = false;
    const WRITE: bool = true;

    #[test]
    fn commands_that_have_not_run_are_retried() {
        let commands = [(NotRun, WRITE), (NotRun, READ), (NotRun, WRITE)];
        assert_eq!(dispositions(&commands, true), [Again, Again, Again]);
        assert_eq!(dispositions(&commands, false), [Failed, Failed, Failed]);
    }

    #[test]
    fn a_write_that_may_have_run_is_unknown_and_never_retried() {
        for stage in [Sent, Answered] {
            for tries_again in [true, false] {
                assert_eq!(dispositions(&[(stage, WRITE)], tries_again), [Unknown], "{stage:?}");
            }
        }
        let commands = [(Sent, WRITE), (Sent, READ), (NotRun, WRITE)];
        assert_eq!(dispositions(&commands, true), [Unknown, Again, Again]);
    }

    #[test]
    fn reads_are_retried_at_every_stage() {
        let commands = [(Answered, READ), (Sent, READ), (NotRun, READ)];
        assert_eq!(dispositions(&commands, true), [Again, Again, Again]);
    }

    #[test]
    fn replies_keep_the_order_of_the_commands() {
        let commands = [(Sent, READ), (Answered, WRITE), (Sent, READ), (Sent, WRITE), (Sent, READ)];
        let expected = [Failed, Unknown, Failed, Unknown, Again];
        assert_eq!(
            dispositions(&commands, true),
            expected,
            "the first read can't be answered later"
        );
    }

    /// A connection whose local reply waits for record 2, followed by two held forwarded replies.
    fn with_held_replies() -> (Connection, Upstream) {
        let mut connection = Connection::for_tests();
        connection.wait_for(0, trefoil_clock::Lsn(2), None);
        connection.out.extend(b"+local\r\n");
        let start = connection.out.position();
        connection.out.extend(b"+first\r\n+second\r\n");
        (0..3).for_each(|_| connection.count_reply());
        let held = Some(super::super::Held { from: start, start, replies: 2 });
        (connection, Upstream { held, ..Upstream::default() })
    }

    #[test]
    fn discarded_replies_get_no_error_and_close_only_a_client_that_loses_a_push() {
        let (mut connection, mut upstream) = with_held_replies();
        connection.take_back_replies(&mut upstream);
        assert_eq!(
            connection
                .fail_uncommitted_replies(&TestNode::with_workers(1).node, trefoil_clock::Lsn(1)),
            1
        );
        assert!(!connection.closing);

        let (mut connection, mut upstream) = with_held_replies();
        connection.pushed_to = connection.out.position();
        connection.take_back_replies(&mut upstream);
        assert!(connection.aborted);

        let (mut connection, _) = with_held_replies();
        connection.pushed_to = connection.out.position();
        connection.fail_uncommitted_replies(&TestNode::with_workers(1).node, trefoil_clock::Lsn(1));
        assert!(connection.closing);
    }

    #[test]
    fn a_role_change_closes_a_connection_whose_lost_reply_precedes_held_ones() {
        let (mut connection, upstream) = with_held_replies();
        connection.upstream = Some(Box::new(upstream));
        connection.fail_uncommitted_replies(&TestNode::with_workers(1).node, trefoil_clock::Lsn(1));
        assert!(connection.aborted);
    }
}
