//! Passes the replies to forwarded commands on to the client, in request order.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_replication::single_leader::Token;
use trefoil_wire::refusal::{Code, ErrorReply, Outage};
use trefoil_wire::resp::client::{Value, decode};
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::super::connection::Connection;
use super::failure::LaneFailure;
use super::scan::Outcome;
use super::transaction::take_owed_replies;
use super::{Expected, Held, ReplyKind, Resume, Split, Target, Upstream, pin};
use crate::journal::REPLY_BYTES_MAX;
use crate::node::Node;
use crate::session::unknown_instead_of;
use crate::worker::NOT_DONE;

/// The longest reply to a command that this node sends for itself.
const OWN_BYTES_MAX: usize = 64 << 10;
/// The longest reply that is buffered for a client: an error, which a script can make long, or one
/// node's part of a combined reply.
const BUFFERED_BYTES_MAX: usize = 512 << 20;

impl Upstream {
    /// Relays replies until the oldest one is missing or the client is too slow. An error concerns
    /// the lane of the oldest reply.
    pub(super) fn receive(
        &mut self,
        client: &mut Connection,
        node: &Node,
        now_ms: u64,
    ) -> Result<(), LaneFailure> {
        if let Err(failure) = self.receive_handoff(&mut client.session, node, now_ms) {
            // An inquiry could not end either.
            self.inquiry = None;
            return Err(failure);
        }
        self.receive_zone_sync(node, now_ms)?;
        if self.inquiry.is_some() && !self.receive_outcome(client, node, now_ms)? {
            return Ok(());
        }
        while let Some(first) = self.expected.front().filter(|_| !self.is_paused(client)) {
            if let ReplyKind::Local(reply) = first.kind {
                self.pass_on_local(reply, client, node);
                self.expected.pop_front();
                continue;
            }
            if let ReplyKind::Lost(error) = &first.kind {
                client.reply_error(node, error);
                self.expected.pop_front();
                continue;
            }
            if let ReplyKind::Merge = first.kind {
                if !self.is_merged() {
                    break;
                }
                self.pop_answered();
                self.settle();
                client.session.end_backoff();
                continue;
            }
            let at = first.lane;
            let Some(input) = self.lanes[at].take_input()? else { break };
            self.progress_ms = now_ms;
            let used = self.on_bytes(&input[self.lanes[at].consumed..], client, node)?;
            let lane = &mut self.lanes[at];
            lane.consumed += used;
            lane.replied += used as u64;
            if lane.consumed < input.len() {
                lane.input = input;
            }
        }
        if self.answered.is_empty() {
            debug_assert!(self.held.is_none(), "a command is kept while its reply is held back");
            self.settle();
        }
        if self.expected.is_empty() {
            let replies = take_owed_replies(client.session.queue_mut());
            client.answer_queued(replies);
        }
        if client.session.login.changes_users {
            node.await_users_on_proxy();
        }
        self.on_idle_mark(client);
        self.end_blocking(&mut client.session);
        for at in 0..self.lanes.len() {
            if self.lanes[at].is_idle() && !self.lanes[at].is_reusable() {
                self.reset_lane(at, &mut client.session);
            }
        }
        self.report(&mut client.session);
        Ok(())
    }

    /// Whether the client must read first. Held replies can't drain until more has been received,
    /// and a reply that waits for its quorum can't time out while a later one is incomplete.
    pub(super) fn is_paused(&self, client: &Connection) -> bool {
        client.exceeds_congestion_bound()
            && self.held_from() == u64::MAX
            && !(self.reply.begun_at.is_some() && client.is_waiting())
    }

    /// Consumes bytes of the oldest reply, and returns their number.
    fn on_bytes(
        &mut self,
        bytes: &[u8],
        client: &mut Connection,
        node: &Node,
    ) -> Result<usize, LaneFailure> {
        let (used, outcome) = self.reply.scan.feed(bytes).map_err(|_| fatal(MALFORMED))?;
        let begins = !std::mem::replace(&mut self.reply.has_begun, outcome.is_none());
        if let ReplyKind::Reply(forwarded) = &mut self.expected[0].kind {
            client.answer_queued(take_owed_replies(forwarded.queue.as_deref_mut()));
            let (piece, heard) = (&bytes[..used], forwarded.heard && !client.is_muted);
            let first = self.reply.own.first().or(piece.first().filter(|_| begins)).copied();
            if first == Some(b'+') && pin::is_expected(forwarded, &client.session) {
                self.collect(piece, BUFFERED_BYTES_MAX)?;
                if outcome.is_some() {
                    self.on_pinned(client).ok_or_else(|| fatal(MALFORMED))?;
                }
                return Ok(used);
            } else if first == Some(b'-') {
                // An error is buffered first, because it may not be for the client.
                self.collect(piece, BUFFERED_BYTES_MAX)?;
                if outcome.is_some() {
                    self.on_error(heard, client, node)?;
                }
            } else if outcome.is_some_and(|it| begins && self.on_cancelled_reply(it, client)) {
                // The client was answered here.
            } else if heard {
                self.pass_on(piece, outcome.is_some(), client);
            }
            if let Some(outcome) = outcome {
                self.on_replied(outcome, client, node);
            }
        } else if let Some(value) = self.take_own(&bytes[..used], outcome)? {
            self.on_own(value, client, node)?;
        }
        Ok(used)
    }

    pub(super) fn pop_answered(&mut self) -> Option<Expected> {
        let expected = self.expected.pop_front()?;
        let lane = &mut self.lanes[expected.lane];
        debug_assert!(
            lane.answered <= expected.range.start && expected.range.end <= lane.end(),
            "a lane's commands are answered once and in order"
        );
        lane.answered = expected.range.end;
        Some(expected)
    }

    /// Handles the buffered error reply to one of the client's commands.
    fn on_error(
        &mut self,
        heard: bool,
        client: &mut Connection,
        node: &Node,
    ) -> Result<(), LaneFailure> {
        let mut whole = std::mem::take(&mut self.reply.own);
        if let Some(refused) = refusal(&whole[1..]) {
            return Err(refused);
        }
        let mut error = ErrorReply::parse(whole[1..].trim_ascii_end());
        let blocking = self.request(&self.expected[0]).filter(|it| it.blocking.is_some());
        // No command follows a blocking one, so it can be sent again without changing the order.
        if blocking.is_some()
            && matches!(error.outage(), Some(Outage::Unavailable | Outage::Leaving))
            && client.session.waits_out_outages(node)
        {
            return Err(LaneFailure::Refused(None));
        }
        if heard && self.request(&self.expected[0]).is_some_and(|it| it.may_have_run) {
            error = unknown_instead_of(error, node);
            let mut reply = ReplyBuf::new();
            Reply::new(&mut reply, client.session.protocol).error(error.text());
            whole = reply.into_bytes();
        }
        client.session.on_tracked_error(&error);
        let is_in_doubt = blocking.is_some_and(|it| it.is_in_doubt() && !client.session.is_peer());
        if heard && (is_in_doubt || client.session.closes_on(node, &error)) {
            client.close_instead(node, &error);
        } else if heard {
            self.pass_on(&whole, true, client);
        }
        Ok(())
    }

    fn on_replied(&mut self, outcome: Outcome, client: &mut Connection, node: &Node) {
        client.session.on_outstanding_answered();
        // A reply that is held back may still have to be requested again.
        if self.held.is_none() {
            client.session.end_backoff();
        }
        let Some(mut expected) = self.pop_answered() else { return };
        let ReplyKind::Reply(forwarded) = &mut expected.kind else { return };
        // A blocked command has woken, or a client has been sent its own write's invalidation.
        if (forwarded.is_timeout_exempt && outcome == Outcome::Value)
            || (forwarded.writes && client.session.is_tracking())
        {
            node.early_pushes.add();
        }
        super::home_waits::on_reply(
            forwarded,
            self.progress_ms.checked_sub(expected.since_ms),
            node,
        );
        if let (Outcome::Value, Some(resume)) = (outcome, &mut self.resume) {
            *resume = Resume::Accepted;
        }
        if let (Outcome::Value, Some(db)) = (outcome, forwarded.selects) {
            forwarded.deselected = Some(client.session.db);
            client.session.select(db);
            self.lanes[expected.lane].context.db = db;
        }
        if forwarded.heard && self.held.is_some() {
            self.answered.push_back(expected);
        }
    }

    fn collect(&mut self, piece: &[u8], bytes_max: usize) -> Result<(), LaneFailure> {
        self.reply.own.extend_from_slice(piece);
        if self.reply.own.len() > bytes_max { Err(fatal("its reply is too long")) } else { Ok(()) }
    }

    /// Buffers a reply that is meant for this node, and returns it once it is complete.
    fn take_own(
        &mut self,
        piece: &[u8],
        end: Option<Outcome>,
    ) -> Result<Option<Value>, LaneFailure> {
        let is_part = self.split.is_some();
        self.collect(piece, if is_part { BUFFERED_BYTES_MAX } else { OWN_BYTES_MAX })?;
        if end.is_none() {
            return Ok(None);
        }
        let decoded = decode(&self.reply.own);
        self.reply.own.clear();
        match decoded {
            Ok(Some((value, _))) => Ok(Some(value)),
            _ => Err(fatal(MALFORMED)),
        }
    }

    fn on_own(
        &mut self,
        value: Value,
        client: &mut Connection,
        node: &Node,
    ) -> Result<(), LaneFailure> {
        if let Value::Error(text) = &value
            && let Some(refused) = refusal(text)
        {
            return Err(refused);
        }
        if let (ReplyKind::Part, Some(split)) = (&self.expected[0].kind, &mut self.split) {
            split.gather.on_answer(value);
            self.pop_answered();
            if self.expected.is_empty() {
                self.end_split(client, node);
            }
            return Ok(());
        }
        match (self.expected.front().map(|expected| &expected.kind), &value) {
            // EXEC reports any error in a queued command.
            (Some(ReplyKind::Queued), _) => {}
            // A reply that was replaced with UNKNOWN does not stop the commands after it.
            (Some(ReplyKind::Own), Value::Error(text))
                if Code::of_bytes(text) != Some(Code::Unknown) =>
            {
                return Err(LaneFailure::Rejected(ErrorReply::parse(text)));
            }
            (_, Value::Error(text)) => return Err(fatal(&String::from_utf8_lossy(text))),
            (Some(ReplyKind::Reads(declared)), Value::Array(keys)) => {
                let keys = keys.iter().filter_map(Value::as_bytes);
                for key in keys.filter(|key| !declared.contains(*key)) {
                    client.session.on_untracked_read(Some(key));
                }
            }
            (Some(ReplyKind::Reads(_)), _) => client.session.on_untracked_read(None),
            (Some(ReplyKind::Token), Value::Bulk(token))
                if self.lanes[self.expected[0].lane].hands_off =>
            {
                self.expected[0].kind = ReplyKind::Merge;
                match self.lanes[self.expected[0].lane].target {
                    Target::Primary => self.zone_sync.receive(),
                    _ => self.await_merge(token),
                }
                return Ok(());
            }
            (Some(ReplyKind::Token), _) => {
                let token = value.as_bytes().and_then(|text| Token::decode(text).ok());
                let token = token.filter(|token| {
                    token.cluster == node.replica.replication.cluster()
                        || self.is_in_former_cluster(node)
                });
                let token = token.ok_or_else(|| fatal("it did not report its log position"))?;
                self.settle_at(token.position, &mut client.session, node);
                client.session.end_backoff();
            }
            _ => {}
        }
        self.pop_answered();
        Ok(())
    }

    /// Replies to a split command after all its parts were answered.
    pub(super) fn end_split(&mut self, client: &mut Connection, node: &Node) {
        let Some(Split { gather, forwarded, .. }) = self.split.take().map(|it| *it) else { return };
        client.session.on_outstanding_answered();
        client.session.end_backoff();
        if forwarded.writes && gather.is_partial() {
            client.session.on_unknown_outcome();
            node.replica.replication.unknown.fetch_add(1, Relaxed);
        }
        if !forwarded.heard || client.is_muted {
            return;
        }
        let start = client.out.position();
        gather.reply(forwarded.writes, &mut Reply::new(&mut client.out, client.session.protocol));
        if forwarded.may_have_run || client.session.waits_out_outages(node) {
            let mut reply = Vec::new();
            client.out.copy_from(start, &mut reply);
            if let Some(error) = reply.strip_prefix(b"-") {
                client.out.truncate_to(start);
                let mut error = ErrorReply::parse(error.trim_ascii_end());
                if forwarded.may_have_run {
                    error = unknown_instead_of(error, node);
                }
                return client.reply_error(node, &error);
            }
        }
        client.count_reply();
    }

    /// Appends a piece of a reply to the client's output. The last piece of a leader's reply is
    /// held back until the session's position covers it.
    fn pass_on(&mut self, piece: &[u8], is_end: bool, client: &mut Connection) {
        // A pub/sub message or a MONITOR line must not land inside a reply. A slot move can end the
        // client's last subscription between two pieces.
        if client.session.is_listener() || !self.reply.partial.is_empty() {
            self.reply.partial.extend_from_slice(piece);
            if is_end {
                let whole = std::mem::take(&mut self.reply.partial);
                self.append(&whole, is_end, client);
            }
            return;
        }
        self.append(piece, is_end, client);
    }

    fn append(&mut self, piece: &[u8], is_end: bool, client: &mut Connection) {
        let position = client.out.position();
        let start = *self.reply.begun_at.get_or_insert(position);
        let from = if self.reply.len <= REPLY_BYTES_MAX { start } else { position };
        self.reply.len += piece.len();
        client.out.extend(piece);
        if !is_end {
            return;
        }
        (self.reply.begun_at, self.reply.len) = (None, 0);
        if !self.reply.pushes.is_empty() {
            client.out.extend(&std::mem::take(&mut self.reply.pushes).into_bytes());
        }
        client.count_reply();
        if self.lanes[self.expected[0].lane].reports_position() {
            self.held.get_or_insert(Held { from, start, replies: 0 }).replies += 1;
        }
    }
}

const MALFORMED: &str = "its reply is malformed";

fn fatal(reason: &str) -> LaneFailure {
    LaneFailure::Fatal(reason.to_string())
}

/// Parses a NOTDONE error, with which the target reports that it has not run the command.
fn refusal(text: &[u8]) -> Option<LaneFailure> {
    let rest = text.strip_prefix(NOT_DONE.as_bytes())?.strip_prefix(b" ")?;
    let mut parts = rest.trim_ascii_end().splitn(2, |byte| *byte == b' ');
    let position = Token::decode(parts.next()?).ok().map(|token| token.position);
    Some(match position.zip(parts.next()) {
        Some((position, error)) => LaneFailure::Cutover(position, ErrorReply::parse(error)),
        None => LaneFailure::Refused(position),
    })
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{ClusterId, Epoch, Lsn, Position};

    use super::*;
    use crate::clients::Mark;

    #[test]
    fn a_reply_stays_whole_if_the_last_subscription_ends_between_its_pieces() {
        let (mut client, mut upstream) = (Connection::for_tests(), Upstream::default());
        client.session.record.mark(Mark::PUBSUB);
        upstream.pass_on(b"$4\r\n", false, &mut client);
        client.session.record.unmark(Mark::PUBSUB);
        upstream.pass_on(b"ab", false, &mut client);
        assert_eq!((client.out.len(), &upstream.reply.partial[..]), (0, &b"$4\r\nab"[..]));
    }

    #[test]
    fn a_refusal_is_distinguished_from_other_errors_and_may_carry_a_position() {
        let position = Position { epoch: Epoch(3), lsn: Lsn(9) };
        let token = Token::new(ClusterId(2), position).encode();
        let refused = refusal(format!("{NOT_DONE} {token}\r\n").as_bytes());
        assert!(matches!(refused, Some(LaneFailure::Refused(Some(at))) if at == position));
        let refused = refusal(format!("{NOT_DONE} this node does not lead\r\n").as_bytes());
        assert!(matches!(refused, Some(LaneFailure::Refused(None))));
        for text in ["ERR nothing", "NOTDONEYET x", "MASTERDOWN this node does not lead", "NOTDONE"]
        {
            assert!(refusal(text.as_bytes()).is_none(), "{text}");
        }
    }
}
