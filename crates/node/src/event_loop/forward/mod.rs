//! Forwards commands to the leader or to other replicas, over multiplexed peer links.
//!
//! A client has one lane, a stream of RESP, for each node that it uses. Its commands go out on all
//! lanes at once. Only the lane that owes the oldest reply is read, which restores request order;
//! the other lanes' replies wait in their flow-control windows.
//!
//! The remote session starts in database 0 with RESP2. This node adds commands of its own: those
//! that set the [`Context`], and a `SESSION RESUME` before a session's first command, so that the
//! leader refuses a session whose writes it lacks. They have their original names, which the target
//! accepts outside a transaction whatever `rename-command` says. If one that sets the context
//! fails, or `SESSION RESUME` or MULTI does, the target closes the stream after the error.
//!
//! The target declines commands with [`NOT_DONE`](crate::worker::NOT_DONE). It also sends marks
//! beside the replies: see [`inquiry`], [`idle`] and [`pause`].
//!
//! Invariants:
//! * Nothing is sent before the target has accepted the stream, and a command that was not sent
//!   whole has not run.
//! * The leader's replies are held back until a `SESSION TOKEN` after them has advanced the
//!   session. So are a home's, until this region has merged what that token covers. No command of
//!   another lane comes between them and their token.
//! * No command runs after one that failed to set its context, such as its database.
//! * A command is kept until its reply is released to the client.

mod cancel;
mod drive;
mod failure;
mod follower_read;
mod frames;
mod handoff;
mod home_waits;
mod idle;
mod inbound;
mod inquiry;
mod lane;
mod local;
mod naming;
mod pause;
mod pin;
mod relay;
mod reroute;
mod resume;
mod scan;
mod transaction;
mod zone_sync;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{NodeId, Shards};
use trefoil_commands::RouteClass;
use trefoil_replication::single_leader::Consistency;
use trefoil_wire::Args;
use trefoil_wire::refusal::ErrorReply;
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::{Protocol, ReplyBuf};

use crate::event_loop::stream_header::StreamClient;
use crate::fan_out::{Part, ScatterGather};
use crate::journal::REPLY_BYTES_MAX;
use crate::node::Node;
use crate::session::{BlockingCall, ForwardedRequest, Identity, Session};
use crate::table::{Names, TABLE};
use crate::worker::Worker;
use cancel::Blocked;
use handoff::Handoff;
use inquiry::Inquiry;
use lane::{Context, Lane, Target};
use local::LocalReply;
use resume::Resume;
use scan::ReplyScan;
use zone_sync::ZoneSync;

pub(super) use drive::Upstreams;
pub(super) use idle::IdleMarks;
pub(super) use inbound::{count_command, send_mark};

/// The most commands between two requests for the leader's position.
const BATCH_MAX: u32 = 64;

/// The forwarding state of one client.
#[derive(Default)]
pub(super) struct Upstream {
    /// Indexes are stable: a lane is reset, but never removed.
    lanes: Vec<Lane>,
    /// The lane that carried the last WATCH.
    watch_lane: Option<usize>,
    /// The ACL user of all lanes.
    identity: Identity,
    /// The client as the lanes' targets know it.
    client: Option<Box<StreamClient>>,
    /// On a proxy, the cluster of all lanes; see [`Node::proxy_moves`].
    moves: u32,
    /// The session's author, or 0.
    author: u64,
    split: Option<Box<Split>>,
    /// Set if the last command sent is a blocking one.
    blocked: Option<Blocked>,
    /// Set if the last command sent is the client's SESSION RESUME.
    resume: Option<Resume>,
    /// Commands whose replies are held back, in order.
    answered: VecDeque<Expected>,
    /// The outstanding replies of all lanes, in request order.
    expected: VecDeque<Expected>,
    /// The replies of local commands in `expected`.
    local: ReplyBuf,
    /// A lane has failed in mid-pipeline. New commands wait until `expected` is empty.
    is_draining: bool,
    /// The lane of the oldest reply has failed, and the leader is being asked what it ran.
    inquiry: Option<Box<Inquiry>>,
    handoff: Handoff,
    zone_sync: ZoneSync,
    reply: Incoming,
    held: Option<Held>,
    /// Commands sent since the leader was last asked for its position.
    since_position_request: u32,
    /// When the last command was forwarded, in Unix milliseconds.
    used_ms: u64,
    /// The forwarding timeout starts no earlier than this.
    progress_ms: u64,
    /// A pinned read was put back into the client's input, which has yet to be scheduled.
    has_pinned: bool,
    /// Membership in the lists of [`Upstreams`].
    touched: bool,
    listed: bool,
    readable: bool,
}

/// The reply that is being received.
#[derive(Default)]
struct Incoming {
    scan: ReplyScan,
    has_begun: bool,
    /// Its bytes so far, if it is an error or is meant for this node.
    own: Vec<u8>,
    /// Its bytes so far, if the client also receives pub/sub messages.
    partial: Vec<u8>,
    /// Its start in the client's output.
    begun_at: Option<u64>,
    /// Its length in the client's output.
    len: usize,
    /// Pushes that wait for its end.
    pushes: ReplyBuf,
}

/// A command that is split across nodes. Nothing else is in flight with it.
struct Split {
    gather: ScatterGather,
    forwarded: ForwardedRequest,
    /// The whole command.
    frame: Vec<u8>,
}

struct Expected {
    kind: ReplyKind,
    lane: usize,
    /// The command's number in its lane.
    number: u64,
    /// The command's offsets in its lane.
    range: Range<u64>,
    /// When it was queued; `u64::MAX` if it may block.
    since_ms: u64,
}

enum ReplyKind {
    /// A reply for the client.
    Reply(ForwardedRequest),
    /// The reply to a command that has run on this node.
    Local(LocalReply),
    /// An error for the client, in place of a reply from a lane that has failed.
    Lost(ErrorReply),
    /// QUEUED, which the client receives from this node.
    Queued,
    /// The leader's position.
    Token,
    /// A home's token has arrived, and this region has yet to merge the writes that it covers.
    Merge,
    /// The reply to a command that the later ones depend on, such as a change of the lane's
    /// [`Context`].
    Own,
    /// One node's part of a split command.
    Part,
    /// The keys that a script has read. Holds the keys that are tracked already.
    Reads(BTreeSet<Arc<[u8]>>),
}

/// Replies in the client's output that may not be sent yet.
struct Held {
    from: u64,
    /// The start of the first of them. Its bytes before `from` may have been sent.
    start: u64,
    /// Their number.
    replies: u32,
}

/// Queues a command to be sent at the end of the turn. Returns true if the client must be added to
/// [`Upstreams::touched`].
pub(super) fn enqueue(
    session: &mut Session,
    upstream: &mut Option<Box<Upstream>>,
    args: Args<'_>,
    worker: &mut Worker,
) -> bool {
    let with_source = worker.attach_scripts(session, args);
    let args = with_source.as_ref().map_or(args, |command| command.args());
    let Some(mut forwarded) = session.take_forwarded_request() else { return false };
    let upstream = upstream.get_or_insert_default();
    debug_assert!(upstream.blocked.is_none(), "nothing follows an unanswered blocking command");
    debug_assert!(upstream.split.is_none(), "nothing is in flight with a split command");
    debug_assert!(upstream.inquiry.is_none(), "nothing is forwarded during an inquiry");
    worker.stats.on_forwarded(session, args);
    upstream.used_ms = worker.now_ms();
    upstream.author = session.author();
    upstream.resume = None;
    if upstream.expected.is_empty() {
        upstream.resume = Resume::of(session);
        upstream.drop_stale_lanes(session, &forwarded);
    }
    if forwarded.is_timeout_exempt {
        upstream.blocked = Some(Blocked::new(session.block_remotely(&worker.node)));
        // A command behind others in flight has no state yet.
        forwarded.blocking = forwarded.blocking.take().or_else(|| {
            let call = BlockingCall::new(TABLE.by_id(session.command)?, args, upstream.used_ms)?;
            Some(session.with_announced_doubt(call))
        });
    }
    let shortened = forwarded.blocking.as_ref().and_then(|it| it.shortened(args, upstream.used_ms));
    let args = shortened.as_ref().map_or(args, |command| command.args());
    match forwarded.spread.take() {
        Some(gather) => upstream.scatter(session, args, *gather, forwarded, &worker.node),
        None => upstream.push(session, args, forwarded, &worker.node),
    }
    upstream.report(session);
    !std::mem::replace(&mut upstream.touched, true)
}

impl Upstream {
    /// The position in the client's output from which bytes may not be sent yet.
    #[inline]
    pub(super) fn held_from(&self) -> u64 {
        // A reply that is short enough to be in the log is sent whole, so that it can be recovered.
        let partial = self.reply.begun_at.filter(|_| self.reply.len <= REPLY_BYTES_MAX);
        self.held.as_ref().map(|held| held.from).or(partial).unwrap_or(u64::MAX)
    }

    /// Whether replies are outstanding, and no command blocks.
    pub(super) fn expects_prompt_reply(&self) -> bool {
        !self.expected.is_empty() && self.blocked.is_none()
    }

    /// Whether the client's output ends in replies that are incomplete or may be taken back.
    pub(super) fn has_unsettled_output(&self) -> bool {
        self.held.is_some() || self.reply.begun_at.is_some()
    }

    /// The buffer for pushes, while the client's output ends in the middle of a reply.
    pub(super) fn after_reply(&mut self) -> Option<&mut ReplyBuf> {
        self.reply.begun_at.map(|_| &mut self.reply.pushes)
    }

    /// Whether this is a proxy that has left the cluster of the lanes. Ask after reading any state
    /// that a move changes.
    fn is_in_former_cluster(&self, node: &Node) -> bool {
        self.moves != node.proxy_moves()
    }

    /// Whether a blocked command keeps a proxy from leaving its region. With the lane's mark, an
    /// inquiry can tell that a pop has not run, so it is sent again after the move.
    fn delays_move(&self, lane: &Lane, node: &Node) -> bool {
        let writes = || self.expected.iter().filter_map(|it| self.request(it)).any(|it| it.writes);
        self.blocked.is_some() && node.proxy.is_settling() && (lane.mark.is_some() || !writes())
    }

    /// Updates the session's window. A full window makes later commands wait on this node.
    fn report(&mut self, session: &mut Session) {
        if self.is_draining && self.expected.is_empty() {
            self.is_draining = false;
            // A rerouted write may have reached this follower's leader after its last token.
            session.probe_again();
        }
        let is_full = self.blocked.is_some()
            || self.split.is_some()
            || (self.resume.is_some() && !self.expected.is_empty())
            || self.is_draining
            || self.lanes.iter().any(|lane| lane.has_failed);
        let kept_bytes =
            self.lanes.iter().fold(self.local.len(), |sum, lane| sum + lane.output.len());
        session.set_in_flight(self.expected.len(), if is_full { usize::MAX } else { kept_bytes });
    }

    /// Closes the streams if they belong to another user or hold abandoned watches. New credentials
    /// of the same user, and a new name of the client, wait until no key is watched.
    fn drop_stale_lanes(&mut self, session: &mut Session, forwarded: &ForwardedRequest) {
        let is_watching = (forwarded.watched || session.needs_leader()) && !self.lanes.is_empty();
        let has_name =
            |it: &StreamClient| session.record.with_labels(|now| now.short_name() == it.name);
        let is_current = (self.identity.matches(&session.login)
            && self.client.as_deref().is_some_and(has_name))
            || (is_watching && self.identity.has_name_of(&session.login));
        let has_moved = std::mem::replace(&mut self.moves, session.proxy_moves()) != self.moves;
        if session.take_reconnect() || !is_current || has_moved {
            self.lanes.clear();
            self.handoff = Handoff::default();
            self.zone_sync = ZoneSync::default();
            self.watch_lane = None;
            self.identity = session.login.identity();
            self.client = Some(Box::new(StreamClient::of(&session.record)));
        }
    }

    fn lane_to(&mut self, to: NodeId, target: Target, session: &Session) -> usize {
        let hops = match target {
            Target::Leader | Target::Coordinator => session.hops().to_leader,
            Target::Replica | Target::Primary => session.hops().to_members,
            _ => 0,
        };
        let is_same = |lane: &Lane| (lane.to, lane.target, lane.hops) == (to, target, hops);
        if let Some(at) = self.lanes.iter().position(is_same) {
            return at;
        }
        let mut lane = Lane::new(to, target);
        lane.hops = hops;
        let is_unused = |lane: &Lane| lane.end() == 0 && lane.target != Target::Local;
        let Some(unused) = self.lanes.iter().position(is_unused) else {
            self.lanes.push(lane);
            return self.lanes.len() - 1;
        };
        self.lanes[unused] = lane;
        unused
    }

    /// Replaces a lane with an unopened one, and returns it. Its watches are lost.
    fn reset_lane(&mut self, at: usize, session: &mut Session) -> Lane {
        if self.watch_lane.take_if(|lane| *lane == at).is_some() {
            session.on_leader_lost();
        }
        let unopened = Lane::new(self.lanes[at].to, Target::Replica);
        std::mem::replace(&mut self.lanes[at], unopened)
    }

    fn scatter(
        &mut self,
        session: &Session,
        args: Args<'_>,
        mut gather: ScatterGather,
        forwarded: ForwardedRequest,
        node: &Node,
    ) {
        assert!(self.expected.is_empty(), "nothing is in flight with a split command");
        while let Some(Part { endpoint, within, command, is_for_leader, .. }) = gather.next_part() {
            let target = if is_for_leader { Target::Leader } else { Target::Replica };
            let lane = self.lane_to(endpoint.node, target, session);
            self.set_context(lane, session, within);
            self.resume_on_leader(lane, session, node);
            self.put_relayed(lane, ReplyKind::Part, session, |out| out.extend_from_slice(&command));
            if is_for_leader {
                self.put_words(lane, ReplyKind::Token, &[b"SESSION", b"TOKEN"]);
            }
        }
        if forwarded.is_timeout_exempt {
            self.expected.iter_mut().for_each(|expected| expected.since_ms = u64::MAX);
        }
        let mut frame = Vec::new();
        put_command(&mut frame, args);
        self.split = Some(Box::new(Split { gather, forwarded, frame }));
    }

    fn push(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        mut forwarded: ForwardedRequest,
        node: &Node,
    ) {
        forwarded.waiting_prefix =
            home_waits::waiting_prefix(session, args, &forwarded, node).map(Box::new);
        let target = Target::of(&forwarded, session, node);
        let lane = self.lane_to(forwarded.to, target, session);
        // Earlier replies must not be held back for as long as a command blocks.
        if self.since_position_request >= BATCH_MAX
            || forwarded.is_timeout_exempt
            || self.expected.back().is_some_and(|last| last.lane != lane)
        {
            self.ask_position();
        }
        if session.needs_leader() && session.is_running(RouteClass::Watch) {
            self.watch_lane = Some(lane);
        }
        let has_default =
            || node.replica.home_table().is_some_and(|it| it.default_home().is_some());
        if forwarded.home.is_some()
            && (self.since_position_request == 0 || !self.lanes[lane].hands_off)
            && (self.lanes[lane].hands_off || has_default())
        {
            self.begin_handoff(lane, node);
        }
        if target == Target::Primary && self.since_position_request == 0 {
            self.begin_zone_sync(lane);
        }
        self.set_context(lane, session, Shards::NONE);
        self.resume_on_leader(lane, session, node);
        self.resume_on_follower(lane, session, node);
        if let Some(mark) = forwarded.blocking.as_ref().and_then(|call| call.doubt) {
            let (member, until) = (mark.member.0.to_string(), mark.until.0.to_string());
            let words = ["SESSION", "IDLE", &member, &until, &mark.pop.to_string()];
            self.put_words(lane, ReplyKind::Own, &words.map(str::as_bytes));
        }
        let declared = session.take_declared_reads();
        if declared.is_some() {
            self.put_words(lane, ReplyKind::Own, &[b"SESSION", b"READS", b"START"]);
        }
        if let Some(queue) = &forwarded.queue {
            session.routes().may_change_db |= forwarded.selects.is_some();
            self.put_words(lane, ReplyKind::Own, &[b"MULTI"]);
            for queued in queue.commands() {
                self.put_relayed(lane, ReplyKind::Queued, session, |out| put_command(out, queued));
            }
        }
        self.put_relayed(lane, ReplyKind::Reply(forwarded), session, |out| put_command(out, args));
        self.since_position_request += u32::from(self.lanes[lane].reports_position());
        if let Some(declared) = declared {
            self.put_words(lane, ReplyKind::Reads(declared), &[b"SESSION", b"READS", b"STOP"]);
        }
    }

    /// Asks the leader for its position, if it was sent commands since it was last asked.
    fn ask_position(&mut self) {
        if std::mem::take(&mut self.since_position_request) > 0
            && let Some(last) = self.expected.back()
        {
            self.put_words(last.lane, ReplyKind::Token, &[b"SESSION", b"TOKEN"]);
        }
    }

    /// Has the leader refuse the commands that follow if it lacks writes that the session has
    /// observed.
    fn resume_on_leader(&mut self, lane: usize, session: &Session, node: &Node) {
        if self.lanes[lane].target == Target::Leader
            && !session.is_running(RouteClass::FindsReplicas)
            // A session that has lost writes must be able to start again.
            && self.resume.is_none()
        {
            self.put_tokens(lane, session, node);
        }
    }

    /// Tells the lane's session which writes the client has observed.
    fn put_tokens(&mut self, lane: usize, session: &Session, node: &Node) {
        if session.consistency(&node.replica.settings) != Consistency::Session {
            return;
        }
        let is_first = !std::mem::replace(&mut self.lanes[lane].has_resumed, true);
        for token in session.tokens_for_leader(node, is_first) {
            self.put_words(
                lane,
                ReplyKind::Own,
                &[b"SESSION", b"RESUME", token.encode().as_bytes()],
            );
        }
    }

    /// Gives the remote session the client's settings.
    fn set_context(&mut self, lane: usize, session: &Session, within: Shards) {
        let quorums = match self.lanes[lane].target {
            // A follower gets only reads that need no quorum. A primary's batch chooses its own.
            Target::Follower | Target::Primary => [None; 2],
            Target::Leader if is_planted(Defect::QuorumsNotForwarded) => [None; 2],
            _ => session.quorum_overrides(),
        };
        let uses_copy = self.lanes[lane].target == Target::Leader && session.uses_copy();
        let spans_shards = session.is_forwarding_to_shards();
        let new = Context {
            db: session.db,
            protocol: session.protocol,
            quorums,
            uses_copy,
            within,
            spans_shards,
            author: self.author,
        };
        let old = std::mem::replace(&mut self.lanes[lane].context, new);
        let mut send = |words: &[&[u8]]| self.put_words(lane, ReplyKind::Own, words);
        if old.protocol != new.protocol {
            send(&[b"HELLO", if new.protocol == Protocol::Resp3 { b"3" } else { b"2" }]);
        }
        if old.db != new.db {
            send(&[b"SELECT", new.db.to_string().as_bytes()]);
        }
        if old.author != new.author {
            send(&[b"SESSION", b"AUTHOR", new.author.to_string().as_bytes()]);
        }
        if old.within != within {
            send(&[b"SESSION", b"SHARDS", within.bits().to_string().as_bytes()]);
        }
        if old.spans_shards != spans_shards {
            send(&[b"SESSION", b"ROUTING", if spans_shards { b"FORWARD" } else { b"REDIRECT" }]);
        }
        if (old.quorums, old.uses_copy) != (quorums, uses_copy) {
            send(&[b"CONSISTENCY", b"DEFAULT"]);
            if uses_copy {
                send(&[b"CONSISTENCY", b"EVENTUAL"]);
            }
            for (name, word) in [&b"R"[..], b"W"].into_iter().zip(quorums) {
                word.into_iter().for_each(|word| send(&[b"CONSISTENCY", name, word.as_bytes()]));
            }
        }
    }

    fn put_words(&mut self, lane: usize, kind: ReplyKind, words: &[&[u8]]) {
        self.put(lane, kind, |out| encode_command(out, words));
    }

    /// Queues one of the client's commands, under the name that it has on the stream.
    fn put_relayed(
        &mut self,
        lane: usize,
        kind: ReplyKind,
        session: &Session,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        self.put(lane, kind, |out| {
            let start = out.len();
            encode(out);
            naming::translate(out, start, session.names, Names::Original);
        });
    }

    fn put(&mut self, lane: usize, kind: ReplyKind, encode: impl FnOnce(&mut Vec<u8>)) {
        let to = &mut self.lanes[lane];
        debug_assert!(
            self.expected.back().is_none_or(|last| {
                let has_no_command = matches!(last.kind, ReplyKind::Lost(_) | ReplyKind::Local(_));
                has_no_command || last.lane != lane || last.number + 1 == to.number
            }),
            "the commands of a lane have consecutive numbers"
        );
        if to.mark.is_some() && to.is_idle() {
            // An empty line tells the target that it need not log any earlier reply.
            to.output.extend_from_slice(b"\r\n");
        }
        let (start, number) = (to.end(), to.number);
        to.number += 1;
        encode(&mut to.output);
        let may_block = matches!(&kind, ReplyKind::Reply(forwarded) if forwarded.is_timeout_exempt);
        let since_ms = if may_block { u64::MAX } else { self.used_ms };
        self.expected.push_back(Expected {
            kind,
            lane,
            number,
            range: start..self.lanes[lane].end(),
            since_ms,
        });
    }

    /// Releases the replies that were held back.
    fn settle(&mut self) {
        self.held = None;
        self.answered.clear();
        self.lanes.iter_mut().for_each(Lane::compact);
    }
}

pub(super) fn put_command(out: &mut Vec<u8>, args: Args<'_>) {
    let mut few: [&[u8]; 8] = [&[]; 8];
    match few.get_mut(..args.len()) {
        Some(words) => {
            words.iter_mut().zip(args.iter()).for_each(|(word, arg)| *word = arg);
            encode_command(out, words);
        }
        None => encode_command(out, &args.iter().collect::<Vec<_>>()),
    }
}
