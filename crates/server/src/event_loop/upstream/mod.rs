//! A client's connection to the leader, or to nodes that have what does not lie here: what this one does not do itself goes there,
//! and the replies come back in the same order.
//!
//! One for each client that needs one, made when it does. Commands are sent as they came, as many as
//! there are, with `SESSION TOKEN` behind them; the answer raises the clock of the client's session.
//!
//! Invariants: nothing is sent before the other end has said that it is the leader; replies are held
//! back until the clock covers them; commands are kept until their replies are shown; what was not sent
//! entirely was not done.

mod cancel;
mod drive;
mod loss;
mod names;
mod relay;
mod scan;

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;

use mio::net::TcpStream;
use trefoil_clock::{NodeId, Shards};
use trefoil_node::auth;
use trefoil_node::fan_out::{Part, ScatterGather};
use trefoil_node::node::Node;
use trefoil_node::session::{ForwardedRequest, Identity, Session};
use trefoil_node::worker::Worker;
use trefoil_replica::regions::Home;
use trefoil_wire::Args;
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::{Protocol, ReplyBuf};

use cancel::Blocked;
use scan::ReplyScan;

pub(super) use drive::Upstreams;

/// Tokens of connections to the leader have this bit, and the key of the client's connection.
pub(super) const UPSTREAM: usize = 1 << (usize::BITS - 2);

/// Commands between two questions where the leader stands.
const BATCH_MAX: u32 = 64;
/// Sent bytes are moved out of the way from so many on.
const COMPACT_BYTES: usize = 64 << 10;

/// See the module.
pub(super) struct Upstream {
    stream: Option<TcpStream>,
    state: State,
    /// Whom it is to.
    to: Option<NodeId>,
    /// Where that is, if it is no leader: a node that has what does not lie here. It says nothing of where it stands.
    home: Option<Arc<Home>>,
    /// Connections to other such nodes.
    spares: Vec<Spare>,
    /// The ACL user that the connection and the spares are logged in as.
    identity: Identity,
    /// A command that goes to several nodes, one after the other.
    running: Option<Running>,
    /// The last command sent is a blocking one.
    blocked: Option<Blocked>,
    /// Commands that are not settled, from byte `base` of the stream on; the first `head` bytes are
    /// sent.
    output: Vec<u8>,
    head: usize,
    base: u64,
    /// Commands whose replies have come and are held back, in order.
    answered: VecDeque<Expected>,
    /// The replies to come, in order.
    expected: VecDeque<Expected>,
    scan: ReplyScan,
    /// A reply has come in part.
    within_reply: bool,
    /// The bytes so far of a reply that is for us, or may be.
    own: Vec<u8>,
    /// The bytes so far of a reply to a client that gets messages as well.
    partial: Vec<u8>,
    /// Where the reply begins, in the client's output, that has come in part.
    begun_at: Option<u64>,
    /// Pushes that wait for the end of that reply.
    pushes: ReplyBuf,
    held: Option<Held>,
    /// How its connection is.
    like: Like,
    /// Commands since the leader was last asked where it stands.
    unasked: u32,
    /// The leader's buffer is full; the socket will say when it is not.
    write_blocked: bool,
    /// When it was last used, Unix milliseconds.
    used_ms: u64,
    /// In the list of those with something to send.
    touched: bool,
    /// In the list of those that wait for replies.
    listed: bool,
    /// In the list of those to be read from.
    readable: bool,
}

/// What a connection has in common with the client's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Like {
    db: u8,
    protocol: Protocol,
    /// CONSISTENCY R and W, as [`Session::quorum_overrides`] has them.
    quorums: [Option<&'static str>; 2],
    /// What counts of what its commands walk over; none: everything.
    within: Shards,
}

impl Default for Like {
    fn default() -> Like {
        Like { db: 0, protocol: Protocol::Resp2, quorums: [None; 2], within: Shards::NONE }
    }
}

/// See [`Upstream::running`].
struct Running {
    spread: ScatterGather,
    forwarded: ForwardedRequest,
    /// The command as it came.
    frame: Vec<u8>,
}

/// A connection that nothing is under way over.
struct Spare {
    stream: TcpStream,
    to: NodeId,
    like: Like,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// There is no connection.
    Down,
    /// The leader's address is being looked up.
    Naming,
    Connecting,
    /// So many answers to the greeting are to come.
    Greeting(u8),
    Up,
}

struct Expected {
    what: What,
    /// Where the command begins and ends in the stream to the leader.
    start: u64,
    end: u64,
    since_ms: u64,
}

enum What {
    /// For the client.
    Reply(ForwardedRequest),
    /// That a command is queued: the client has heard that already.
    Queued,
    /// Where the leader stands.
    Token,
    /// That the connection is as the client's is.
    Own,
    /// What one of several nodes says to its part of a command.
    Part,
    /// The keys that a script has read. Holds the keys that are tracked already.
    Reads(BTreeSet<Arc<[u8]>>),
}

/// Replies that have come and are not shown yet.
struct Held {
    /// From here on in the client's output.
    from: u64,
    /// Where the first of them begins; what is before `from` of it may have been shown.
    start: u64,
}

impl Default for Upstream {
    fn default() -> Upstream {
        Upstream {
            stream: None,
            state: State::Down,
            to: None,
            home: None,
            spares: Vec::new(),
            identity: Identity::default(),
            running: None,
            blocked: None,
            output: Vec::new(),
            head: 0,
            base: 0,
            answered: VecDeque::new(),
            expected: VecDeque::new(),
            scan: ReplyScan::new(),
            within_reply: false,
            own: Vec::new(),
            partial: Vec::new(),
            begun_at: None,
            pushes: ReplyBuf::new(),
            held: None,
            like: Like::default(),
            unasked: 0,
            write_blocked: false,
            used_ms: 0,
            touched: false,
            listed: false,
            readable: false,
        }
    }
}

/// Sends a command to the leader, at the end of the turn. Whether that is to be listed.
pub(super) fn forward(
    session: &mut Session,
    upstream: &mut Option<Box<Upstream>>,
    args: Args<'_>,
    worker: &mut Worker,
) -> bool {
    let with_source = worker.attach_scripts(session, args);
    let args = with_source.as_ref().map_or(args, |command| command.args());
    let now_ms = worker.writer.now_ms;
    let Some(mut forwarded) = session.take_forwarded_request() else { return false };
    let upstream = upstream.get_or_insert_default();
    upstream.follow_login(session, &forwarded);
    if let Some(spread) = forwarded.spread.take() {
        let mut frame = Vec::new();
        put_command(&mut frame, args);
        upstream.running = Some(Running { spread: *spread, forwarded, frame });
        upstream.go_on(session, now_ms);
        return !std::mem::replace(&mut upstream.touched, true);
    }
    let is_elsewhere = upstream.to != Some(forwarded.to) && upstream.expected.is_empty();
    if session.take_reconnect() {
        upstream.disconnect();
    } else if is_elsewhere {
        upstream.turn_to(forwarded.to);
    }
    if forwarded.home.is_some() {
        (upstream.to, upstream.home) = (Some(forwarded.to), forwarded.home.clone());
    }
    let quorums = if forwarded.home.is_some() { session.quorum_overrides() } else { [None; 2] };
    let (db, protocol, within) = (session.db, session.protocol, Shards::NONE);
    let like = Like { db, protocol, quorums, within };
    if forwarded.patient {
        upstream.blocked = Some(Blocked::new(session.block_remotely(&worker.node)));
    }
    let declared = session.take_declared_reads();
    let reads = |out: &mut Vec<u8>, action| encode_command(out, &[b"SESSION", b"READS", action]);
    if declared.is_some() {
        upstream.put(What::Own, now_ms, |out| reads(out, &b"START"[..]));
    }
    upstream.push(args, forwarded, like, now_ms);
    if let Some(declared) = declared {
        upstream.put(What::Reads(declared), now_ms, |out| reads(out, &b"STOP"[..]));
    }
    upstream.tell(session);
    !std::mem::replace(&mut upstream.touched, true)
}

impl Upstream {
    /// Where bytes begin, in the client's output, that may not leave yet.
    #[inline]
    pub(super) fn held_from(&self) -> u64 {
        self.held.as_ref().map_or(u64::MAX, |held| held.from)
    }

    /// The buffer for pushes, while the client's output ends in the middle of a reply.
    pub(super) fn after_reply(&mut self) -> Option<&mut ReplyBuf> {
        self.begun_at.map(|_| &mut self.pushes)
    }

    /// Tells the session what is under way.
    fn tell(&self, session: &mut Session) {
        let running = usize::from(self.running.is_some());
        // A blocking command fills the window, so the commands after it wait on this node.
        let kept_bytes =
            if self.blocked.is_some() { usize::MAX } else { self.output.len() - self.settled() };
        session.set_in_flight(self.expected.len().max(running), kept_bytes);
    }

    /// Sends the next part of a command that goes to several nodes. Whether there was one.
    fn go_on(&mut self, session: &mut Session, now_ms: u64) -> bool {
        let part = self.running.as_mut().and_then(|running| running.spread.next_part());
        let Some(Part { home, within, command, .. }) = part else { return false };
        if self.to != Some(home.node) {
            self.turn_to(home.node);
        }
        (self.to, self.home) = (Some(home.node), Some(home));
        let (db, protocol, quorums) = (session.db, session.protocol, session.quorum_overrides());
        self.become_like(Like { db, protocol, quorums, within }, now_ms);
        self.put(What::Part, now_ms, |out| out.extend_from_slice(&command));
        self.used_ms = now_ms;
        self.tell(session);
        true
    }

    fn push(&mut self, args: Args<'_>, forwarded: ForwardedRequest, like: Like, now_ms: u64) {
        // Earlier replies must not be held back for as long as a command blocks.
        if self.unasked >= BATCH_MAX || forwarded.patient {
            self.ask(now_ms);
        }
        self.become_like(like, now_ms);
        if let Some(queue) = &forwarded.queue {
            self.put(What::Queued, now_ms, |out| encode_command(out, &[b"MULTI"]));
            for queued in queue.commands() {
                // The queue is borrowed from what comes last.
                let start = self.end();
                put_command(&mut self.output, queued);
                self.expect(What::Queued, start, now_ms);
            }
        }
        let since_ms = if forwarded.patient { u64::MAX } else { now_ms };
        self.put(What::Reply(forwarded), since_ms, |out| put_command(out, args));
        self.unasked += 1;
        self.used_ms = now_ms;
    }

    /// Asks where the leader stands, if there was anything since it was last asked.
    fn ask(&mut self, now_ms: u64) {
        if self.unasked > 0 && self.home.is_none() {
            self.unasked = 0;
            self.put(What::Token, now_ms, |out| encode_command(out, &[b"SESSION", b"TOKEN"]));
        }
    }

    /// Drops the connections if they are logged in as another user. Nothing is in flight then,
    /// because AUTH waits for earlier replies. New credentials of the same user can wait until the
    /// connection is idle.
    fn follow_login(&mut self, session: &Session, forwarded: &ForwardedRequest) {
        if self.identity.matches(&session.login) {
            return;
        }
        let is_idle = self.expected.is_empty() && !forwarded.watched && !session.needs_leader();
        if is_idle || !self.identity.has_name_of(&session.login) {
            self.disconnect();
            self.spares.clear();
            self.identity = session.login.identity();
        }
    }

    fn become_like(&mut self, like: Like, now_ms: u64) {
        let is = std::mem::replace(&mut self.like, like);
        let mut tell = |words: &[&[u8]]| {
            self.put(What::Own, now_ms, |out| encode_command(out, words));
        };
        if is.protocol != like.protocol {
            let version: &[u8] = if like.protocol == Protocol::Resp3 { b"3" } else { b"2" };
            tell(&[b"HELLO", version]);
        }
        if is.db != like.db {
            tell(&[b"SELECT", like.db.to_string().as_bytes()]);
        }
        if is.within != like.within {
            tell(&[b"SESSION", b"SHARDS", like.within.bits().to_string().as_bytes()]);
        }
        if is.quorums != like.quorums {
            tell(&[b"CONSISTENCY", b"DEFAULT"]);
            for (name, word) in [&b"R"[..], b"W"].into_iter().zip(like.quorums) {
                word.into_iter().for_each(|word| tell(&[b"CONSISTENCY", name, word.as_bytes()]));
            }
        }
    }

    fn put(&mut self, what: What, since_ms: u64, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.end();
        encode(&mut self.output);
        self.expect(what, start, since_ms);
    }

    fn expect(&mut self, what: What, start: u64, since_ms: u64) {
        let end = self.end();
        self.expected.push_back(Expected { what, start, end, since_ms });
    }

    /// Where the stream to the leader ends.
    fn end(&self) -> u64 {
        self.base + self.output.len() as u64
    }

    /// How many bytes of the output nobody needs any more.
    fn settled(&self) -> usize {
        let first = self.answered.front().or(self.expected.front());
        let settled = first.map_or(self.output.len(), |it| (it.start - self.base) as usize);
        settled.min(self.head)
    }

    /// The replies that have come may be shown.
    fn settle(&mut self) {
        self.held = None;
        self.answered.clear();
        self.forget_settled();
    }

    fn forget_settled(&mut self) {
        let settled = self.settled();
        if settled < self.output.len() && settled < COMPACT_BYTES {
            return;
        }
        self.output.drain(..settled);
        self.base += settled as u64;
        self.head -= settled;
        if self.output.is_empty() && self.output.capacity() > COMPACT_BYTES {
            self.output = Vec::new();
        }
    }

    /// Up to where the stream to the leader was sent.
    fn written(&self) -> u64 {
        self.base + self.head as u64
    }

    /// The greeting goes before what waits to be sent. Only for a connection that is new.
    fn greet(&mut self, node: &Node, session: &Session) {
        let leader = self.to.expect("only who is known is dialled");
        let login = auth::forwarding_login(node, session);
        let answers = 1 + u8::from(login.is_some());
        let mut greeting = login.unwrap_or_default();
        encode_command(&mut greeting, &[b"SESSION", b"LEADER", leader.to_string().as_bytes()]);
        self.own = greeting;
        self.state = State::Greeting(answers);
    }

    /// Sends what can be sent now.
    fn write(&mut self) -> io::Result<()> {
        if let State::Greeting(_) = self.state {
            let greeting = std::mem::take(&mut self.own);
            if !greeting.is_empty() {
                let Some(stream) = &mut self.stream else { return Ok(()) };
                // A new connection's buffer takes a few lines, or it is of no use.
                if stream.write(&greeting)? < greeting.len() {
                    return Err(ErrorKind::WriteZero.into());
                }
            }
            return Ok(());
        }
        while self.state == State::Up && !self.write_blocked && self.head < self.output.len() {
            let Some(stream) = &mut self.stream else { return Ok(()) };
            match stream.write(&self.output[self.head..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => self.head += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.write_blocked = true,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Goes on with another node, while nothing waits for answers. A connection to one that has what does not lie here is kept.
    fn turn_to(&mut self, to: NodeId) {
        let kept = self.home.as_ref().filter(|_| self.state == State::Up).map(|home| home.node);
        if let (Some(to), Some(stream)) = (kept, self.stream.take()) {
            self.spares.push(Spare { stream, to, like: self.like });
        }
        self.disconnect();
        let spare = self.spares.iter().position(|spare| spare.to == to);
        // One that has ended meanwhile is of no use.
        let is_open = |spare: &Spare| matches!(spare.stream.peek(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock);
        let spare = spare.map(|at| self.spares.swap_remove(at)).filter(is_open);
        if let Some(Spare { stream, to, like }) = spare {
            (self.stream, self.to, self.like) = (Some(stream), Some(to), like);
            self.state = State::Up;
        }
    }

    /// Gives the connection up, while nothing waits for answers.
    fn disconnect(&mut self) {
        debug_assert!(self.expected.is_empty(), "replies are given up first");
        self.stream = None;
        self.state = State::Down;
        (self.to, self.home) = (None, None);
        self.own.clear();
        self.scan = ReplyScan::new();
        self.within_reply = false;
        self.write_blocked = false;
        self.unasked = 0;
        self.like = Like::default();
    }
}

fn put_command(out: &mut Vec<u8>, args: Args<'_>) {
    let args: Vec<&[u8]> = args.iter().collect();
    encode_command(out, &args);
}
