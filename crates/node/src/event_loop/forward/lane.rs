//! One client's stream to one node, with the commands that may have to be sent again.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::ops::Range;

use trefoil_clock::{NodeId, Position, RegionId, Shards};
use trefoil_wire::resp::Protocol;

use super::failure::LaneFailure;
use super::idle::IdleFrame;
use super::pause::is_pause_mark;
use crate::event_loop::Socket as _;
use crate::event_loop::stream::Stream;
use crate::journal::Mark;
use crate::node::Node;
use crate::session::{ForwardedRequest, Session};

/// Settled bytes are removed from the buffer once there are this many.
const COMPACT_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// This follower's leader, whose log position advances the client's session.
    Leader,
    /// The follower that serves a proxy's reads. Its position advances the session too.
    Follower,
    /// The leaderless node that routes a proxy's commands. Its log says nothing about a session.
    Coordinator,
    /// A leaderless replica or a shard's leader, which may be this node.
    Replica,
    /// A primary, which may be this node, for the ordered commands of a session with zone-local
    /// quorums.
    Primary,
    /// The leader of another region. Its log says nothing about a session in this one.
    Home(RegionId),
    /// This region's leader, for a [`super::handoff`], or a replica for a [`super::zone_sync`].
    Handoff,
    /// A session on this node that finds other replicas for the commands of a failed lane.
    Rerouted,
    /// No stream: the commands have run on this node, and only their replies wait.
    Local,
}

impl Target {
    pub(super) fn of(forwarded: &ForwardedRequest, session: &Session, node: &Node) -> Target {
        if let Some(home) = forwarded.home {
            return Target::Home(home);
        }
        match forwarded.endpoint {
            Some(_) if session.leaves_zone() => Target::Primary,
            Some(_) => Target::Replica,
            None if forwarded.is_follower_read => Target::Follower,
            None if node.topology().is_proxy() && node.topology().is_leaderless() => {
                Target::Coordinator
            }
            None => Target::Leader,
        }
    }
}

/// The settings that the remote session shares with the client's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Context {
    pub(super) db: u8,
    pub(super) protocol: Protocol,
    /// CONSISTENCY R and W.
    pub(super) quorums: [Option<&'static str>; 2],
    /// CONSISTENCY EVENTUAL, which lets the leader read its region's copy of homed keys.
    pub(super) uses_copy: bool,
    /// Restricts keyspace scans, unless it is empty.
    pub(super) within: Shards,
    /// SESSION ROUTING FORWARD, which lets a command name several slots and SCAN cross shards.
    /// REDIRECT undoes it. In neither mode does the target redirect a command or forward it again.
    pub(super) spans_shards: bool,
    /// SESSION AUTHOR, which attributes the writes to a NOLOOP client. 0 ends that.
    pub(super) author: u64,
}

/// A session token that belongs at an offset of a lane's output, and does not count in its offsets.
struct Gap {
    offset: u64,
    /// The batch that it precedes.
    batch: u64,
    /// The bytes that have yet to be sent, once they are known.
    unsent: Option<Vec<u8>>,
}

pub(super) struct Lane {
    pub(super) to: NodeId,
    pub(super) target: Target,
    /// How often the target may forward the commands again.
    pub(super) hops: u8,
    /// Opened when there is something to send.
    pub(super) stream: Option<Stream>,
    pub(super) context: Context,
    /// The leader has been asked whether it has the writes that the session has observed.
    pub(super) has_resumed: bool,
    /// It reroutes commands that were meant for this follower's leader.
    pub(super) replaces_leader: bool,
    /// Its target is a home or a [`Target::Primary`], and its batches have a causal handoff.
    pub(super) hands_off: bool,
    /// The generation of the rules at its last handoff.
    pub(super) rules: u128,
    /// Nothing after a gap is sent before it.
    gaps: VecDeque<Gap>,
    /// The newest position that a follower has been told to wait for.
    pub(super) resumed_at: Option<Position>,
    /// The number of the proxy's pushes that a follower has been told to probe for.
    pub(super) pushes: u64,
    /// Commands from offset `base` of the stream on.
    pub(super) output: Vec<u8>,
    base: u64,
    /// The offset up to which the link has taken the commands. 0 until the stream is accepted.
    pub(super) written: u64,
    /// The offset up to which the commands have been answered.
    pub(super) answered: u64,
    /// Replies, of which the first `consumed` bytes have been relayed.
    pub(super) input: Vec<u8>,
    pub(super) consumed: usize,
    /// The bytes of replies that have been consumed since the stream opened.
    pub(super) replied: u64,
    /// The number of the next command. Both ends count the commands of a stream from 0.
    pub(super) number: u64,
    /// Set if the target logs replies. It covers all unsettled commands.
    pub(super) mark: Option<Mark>,
    /// A newer mark, which may cover only the later ones.
    next_mark: Option<Mark>,
    /// The target's last mark for a blocked pop.
    pub(super) idle: Option<IdleFrame>,
    /// A mark has said that the target is paused, since the timeout was last checked.
    pub(super) is_paused: bool,
    /// The stream has failed, and no other takes its place.
    pub(super) has_failed: bool,
    /// The failure to report after the recovered replies in `input`.
    pub(super) verdict: Option<LaneFailure>,
}

impl Lane {
    pub(super) fn new(to: NodeId, target: Target) -> Lane {
        let context = Context {
            db: 0,
            protocol: Protocol::Resp2,
            quorums: [None; 2],
            uses_copy: false,
            within: Shards::NONE,
            spans_shards: false,
            author: 0,
        };
        Lane {
            to,
            target,
            hops: 0,
            stream: None,
            context,
            has_resumed: false,
            replaces_leader: false,
            hands_off: false,
            rules: 0,
            gaps: VecDeque::new(),
            resumed_at: None,
            pushes: 0,
            output: Vec::new(),
            base: 0,
            written: 0,
            answered: 0,
            input: Vec::new(),
            consumed: 0,
            replied: 0,
            number: 0,
            mark: None,
            next_mark: None,
            idle: None,
            is_paused: false,
            has_failed: false,
            verdict: None,
        }
    }

    /// Whether replies are held back until the target's token has advanced the session.
    pub(super) fn reports_position(&self) -> bool {
        self.hands_off
            || self.replaces_leader
            || matches!(self.target, Target::Leader | Target::Follower)
    }

    /// Ends the last command with an argument that [`Lane::fill_gaps`] supplies.
    pub(super) fn leave_gap(&mut self, batch: u64) {
        self.gaps.push_back(Gap { offset: self.end(), batch, unsent: None });
    }

    /// Supplies the token for the batches up to `last`.
    pub(super) fn fill_gaps(&mut self, last: u64, token: &[u8]) {
        for gap in self.gaps.iter_mut().filter(|gap| gap.batch <= last) {
            let header = format!("${}\r\n", token.len());
            gap.unsent.get_or_insert_with(|| [header.as_bytes(), token, b"\r\n"].concat());
        }
    }

    /// The offset after the last command.
    pub(super) fn end(&self) -> u64 {
        self.base + self.output.len() as u64
    }

    pub(super) fn is_idle(&self) -> bool {
        self.answered == self.end()
    }

    /// Whether an idle lane can take more commands.
    pub(super) fn is_reusable(&self) -> bool {
        self.target != Target::Rerouted
            && !self.has_failed
            && self.input.is_empty()
            && self.stream.as_ref().is_none_or(Stream::is_quiet)
    }

    /// Takes in the target's marks, given the number of the first unsettled command.
    pub(super) fn update_mark(&mut self, unsettled: u64) {
        let bytes = self.stream.as_ref().and_then(Stream::take_mark);
        self.is_paused |= bytes.as_deref().is_some_and(is_pause_mark);
        let received = bytes.as_ref().and_then(|bytes| postcard::from_bytes(bytes).ok());
        if let (Some(bytes), None) = (&bytes, &received) {
            // A pop's id is too large for the length of a recorded stream's token.
            self.idle = postcard::from_bytes(bytes).ok();
        }
        for mark in [self.next_mark.take(), received].into_iter().flatten() {
            let slot = if mark.number <= unsettled { &mut self.mark } else { &mut self.next_mark };
            *slot = Some(mark);
        }
    }

    pub(super) fn bytes(&self, range: &Range<u64>) -> &[u8] {
        assert!(self.base <= range.start, "a command is kept until its reply is released");
        &self.output[(range.start - self.base) as usize..(range.end - self.base) as usize]
    }

    /// Drops the commands that have been answered.
    pub(super) fn compact(&mut self) {
        let len = (self.answered.min(self.written) - self.base) as usize;
        if len == self.output.len() || len >= COMPACT_BYTES {
            self.output.drain(..len);
            self.base += len as u64;
        }
        if self.output.is_empty() && self.output.capacity() > COMPACT_BYTES {
            self.output = Vec::new();
        }
    }

    /// Sends up to offset `end`, as far as the stream has credit. A failure shows when the lane is
    /// read.
    pub(super) fn write(&mut self, end: u64) {
        let Some(stream) = &mut self.stream else { return };
        loop {
            let stop = self.gaps.front().map_or(end, |gap| gap.offset.min(end));
            let unsent = (self.written - self.base) as usize..(stop - self.base) as usize;
            if !unsent.is_empty() {
                self.written += stream.write(&self.output[unsent]).unwrap_or(0) as u64;
            }
            assert!(self.written <= end, "a withheld command is not sent");
            let gap = self.gaps.front_mut().filter(|gap| gap.offset == self.written);
            let Some(token) = gap.and_then(|gap| gap.unsent.as_mut()) else { return };
            let sent = stream.write(token).unwrap_or(0);
            token.drain(..sent);
            if !token.is_empty() {
                return;
            }
            self.gaps.pop_front();
        }
    }

    /// Takes the reply bytes that have arrived, if any. The caller puts back what it doesn't use.
    pub(super) fn take_input(&mut self) -> Result<Option<Vec<u8>>, LaneFailure> {
        if !self.input.is_empty() {
            return Ok(Some(std::mem::take(&mut self.input)));
        }
        self.consumed = 0;
        if let Some(verdict) = self.verdict.take() {
            return Err(verdict);
        }
        match self.stream.as_ref().map(Stream::take).transpose() {
            Ok(Some(bytes)) if bytes.is_empty() => {
                Err(LaneFailure::Gone("it has ended the stream".into()))
            }
            Ok(bytes) => Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(LaneFailure::of_close(error.to_string())),
        }
    }
}
