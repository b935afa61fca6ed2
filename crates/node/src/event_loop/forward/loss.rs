//! Settles the commands of a lane that has failed.
//!
//! Invariants: each command is answered once or run again; a command that may have changed data is
//! never run again; neither is an earlier command of its lane, which could then see that change.

use trefoil_clock::{Position, Shards};
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::{Parser, Reply};

use super::super::connection::Connection;
use super::cancel::Cancel;
use super::{Expected, Incoming, Split, Target, Upstream, What, naming};
use crate::node::Node;
use crate::session::{ForwardedRequest, Session, Silence};
use crate::table::Names;
use crate::worker::{BEYOND_LOG, LOST};

const UNKNOWN: &str = "UNKNOWN the reply to the forwarded command was lost; the command may or may not have been \
     executed";

/// Why the connection is of no use.
#[derive(Debug)]
pub(in crate::event_loop) enum Loss {
    /// It is gone, or no answer comes: what was sent may have been carried out.
    Gone(String),
    /// The other end does not lead any more: of what it has not answered it did nothing. What it has
    /// answered is part of the history up to there, if it says so.
    Refused(Option<Position>),
    /// The same, and to ask again is of no use either.
    Hopeless(String),
    /// The other end answered a change of context with this error. It has run none of the later commands, and a retry
    /// would fail in the same way.
    Rejected(String),
}

/// How far a command has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The leader has certainly not carried it out.
    Undone,
    /// The leader may have.
    Sent,
    /// The answer has come, and must not be shown.
    Answered,
}

/// What becomes of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Disposition {
    /// It is run again.
    Again,
    /// The client hears that it may have been carried out.
    Unknown,
    /// The client hears that nothing was done.
    Failed,
}

/// What becomes of commands, in their order: how far each has come, and whether it may change data.
fn fates(commands: &[(Stage, bool)], tries_again: bool) -> Vec<Disposition> {
    let is_unknown = |&(stage, writes): &(Stage, bool)| writes && stage != Stage::Undone;
    // Behind the last one that has to be answered now.
    let again_from = commands.iter().rposition(is_unknown).map_or(0, |last| last + 1);
    let fate = |(at, command): (usize, &(Stage, bool))| match is_unknown(command) {
        true => Disposition::Unknown,
        false if tries_again && at >= again_from => Disposition::Again,
        false => Disposition::Failed,
    };
    commands.iter().enumerate().map(fate).collect()
}

impl Loss {
    /// Classifies the reason for which a stream was closed. Wrong credentials stay wrong.
    pub(super) fn of_close(reason: String) -> Loss {
        let is_final = ["NOAUTH", "WRONGPASS", "ERR"].iter().any(|code| reason.starts_with(code));
        if is_final { Loss::Hopeless(reason) } else { Loss::Gone(reason) }
    }

    /// The error for a command that has not run and is not retried.
    fn error(&self, forwarded: &ForwardedRequest) -> String {
        let abort = if forwarded.queue.is_some() {
            "EXECABORT Transaction discarded because of: "
        } else {
            ""
        };
        if matches!(self, Loss::Rejected(text) if text == LOST || text == BEYOND_LOG) {
            return format!("{abort}{}", self.why());
        }
        let whom = if forwarded.home.is_some() { "replica" } else { "leader" };
        format!("{abort}MASTERDOWN cannot forward to the {whom}: {}", self.why())
    }

    fn is_refusal(&self) -> bool {
        matches!(self, Loss::Refused(_) | Loss::Rejected(_))
    }

    /// For people.
    fn why(&self) -> &str {
        match self {
            Loss::Gone(why) | Loss::Hopeless(why) | Loss::Rejected(why) => why,
            Loss::Refused(_) => "it is no longer the leader",
        }
    }
}

/// What was done about commands at the leader.
#[derive(Default, Debug)]
pub(in crate::event_loop) struct GivenUp {
    /// So many clients' commands are unknown.
    pub(in crate::event_loop) unknown: u64,
    /// Commands are to be run again, before what else has come.
    pub(in crate::event_loop) again: bool,
}

impl Upstream {
    /// How far an unanswered command has come, given that the oldest one's lane has failed.
    fn stage(&self, expected: &Expected, loss: &Loss) -> Stage {
        let is_refused = loss.is_refusal() && expected.lane == self.expected[0].lane;
        let is_unsent = expected.range.end > self.lanes[expected.lane].written;
        if is_refused || is_unsent { Stage::Undone } else { Stage::Sent }
    }

    /// Removes all unsettled commands and resets their lanes.
    fn take_unsettled(
        &mut self,
        loss: &Loss,
        session: &mut Session,
    ) -> Vec<(Stage, ForwardedRequest, Vec<u8>)> {
        let mut stages = vec![Stage::Answered; self.answered.len()];
        stages.extend(self.expected.iter().map(|expected| self.stage(expected, loss)));
        let mut commands = Vec::new();
        if let Some(Split { gather, forwarded, frame }) = self.split.take().map(|it| *it) {
            let is_undone = !gather.may_have_run() && !stages.contains(&Stage::Sent);
            commands.push((if is_undone { Stage::Undone } else { Stage::Sent }, forwarded, frame));
        }
        for (stage, expected) in
            stages.into_iter().zip(self.answered.drain(..).chain(self.expected.drain(..)))
        {
            if let What::Reply(forwarded) = expected.what {
                let mut frame = self.lanes[expected.lane].bytes(&expected.range).to_vec();
                naming::translate(&mut frame, 0, self.names, session.names);
                commands.push((stage, forwarded, frame));
            }
        }
        for at in 0..self.lanes.len() {
            if !self.lanes[at].is_idle() {
                self.reset_lane(at, session);
            }
        }
        (self.held, self.blocked, self.unasked) = (None, None, 0);
        commands
    }

    /// Other lanes have later commands, so the failed lane's can't go back into the client's input.
    /// They keep their places, and a session on this node routes them again. Returns the number of
    /// unknown outcomes.
    fn reroute(&mut self, at: usize, loss: &Loss, tries_again: bool, session: &mut Session) -> u64 {
        let stage = |expected: &Expected| match &expected.what {
            What::Reply(forwarded) if expected.lane == at => {
                Some((self.stage(expected, loss), forwarded.writes))
            }
            _ => None,
        };
        let stages: Vec<_> = self.expected.iter().filter_map(stage).collect();
        let failed = self.reset_lane(at, session);
        let mut fates =
            fates(&stages, tries_again && failed.target != Target::Rerouted).into_iter();
        self.lanes[at].target = Target::Rerouted;
        self.is_draining = true;
        let mut unknown = 0;
        for expected in std::mem::take(&mut self.expected) {
            if expected.lane != at || matches!(expected.what, What::Lost(_)) {
                self.expected.push_back(expected);
                continue;
            }
            let What::Reply(forwarded) = expected.what else { continue };
            let fate = fates.next();
            unknown += u64::from(fate == Some(Disposition::Unknown));
            if fate == Some(Disposition::Again) {
                self.set_context(at, session, Shards::NONE);
                self.put(at, What::Reply(forwarded), |out| {
                    out.extend_from_slice(failed.bytes(&expected.range));
                });
            } else if forwarded.heard {
                let text = if fate == Some(Disposition::Failed) {
                    loss.error(&forwarded)
                } else {
                    UNKNOWN.into()
                };
                self.expected.push_back(Expected { what: What::Lost(text), ..expected });
            }
        }
        unknown
    }

    /// Sends the oldest part of a split command again, through a session on this node, because
    /// its keys have moved. Returns false if that part cannot be repeated by itself.
    fn reroute_part(&mut self, at: usize, session: &mut Session) -> bool {
        let part = self.expected.iter().position(|it| matches!(it.what, What::Part));
        let Some(part) = part.filter(|&part| self.expected[part].lane == at) else { return false };
        if self.lanes[at].target == Target::Rerouted
            || !self.split.as_ref().is_some_and(|split| split.gather.is_by_key())
        {
            return false;
        }
        let command = self.reset_lane(at, session).bytes(&self.expected[part].range).to_vec();
        self.lanes[at].target = Target::Rerouted;
        let mut later = std::mem::take(&mut self.expected);
        later.retain(|expected| expected.lane != at);
        self.set_context(at, session, Shards::NONE);
        self.put(at, What::Part, |out| out.extend_from_slice(&command));
        self.expected.append(&mut later);
        true
    }
}

impl Connection {
    /// Gives up the lane of the oldest outstanding reply. A client that has already received part
    /// of that reply is disconnected.
    pub(super) fn on_lane_lost(
        &mut self,
        upstream: &mut Upstream,
        loss: &Loss,
        node: &Node,
        now_ms: u64,
    ) -> GivenUp {
        let Some(at) = upstream.expected.front().map(|first| first.lane) else {
            return GivenUp::default();
        };
        if let (Loss::Refused(Some(position)), Target::Leader) = (loss, upstream.lanes[at].target) {
            self.session.on_leader_position(node, *position);
            upstream.settle();
        }
        if matches!(loss, Loss::Rejected(text) if text == BEYOND_LOG) {
            self.session.drop_claim();
        }
        match upstream.held.as_ref().map(|held| held.start).or(upstream.reply.begun_at) {
            Some(start) if self.out.sent() > start => self.abort(),
            Some(start) => self.discard_output(start),
            None => {}
        }
        (upstream.reply, upstream.progress_ms) = (Incoming::default(), now_ms);
        if upstream.expected.iter().any(|it| matches!(it.what, What::Reads(_))) {
            self.session.on_untracked_read(None);
        }
        if upstream.lanes[at].written == 0 {
            self.session.on_connect_failed(now_ms.saturating_sub(upstream.used_ms));
        }
        let cancel = upstream.cancelled();
        let tries_again = !matches!(loss, Loss::Hopeless(_) | Loss::Rejected(_))
            && !self.closing
            && cancel.is_none()
            && self.session.put_off(node, upstream.lanes[at].to, now_ms);
        let is_sharded = node.sharding.is_enabled();
        if is_sharded {
            // A rerouted write may reach this follower's leader without advancing the session.
            self.session.probe_again();
        }
        let has_moved = is_sharded && tries_again && loss.is_refusal();
        if has_moved && upstream.reroute_part(at, &mut self.session) {
            return GivenUp::default();
        }
        let is_interleaved =
            upstream.split.is_none() && upstream.expected.iter().any(|it| it.lane != at);
        if is_interleaved || upstream.is_draining {
            let unknown = upstream.reroute(at, loss, tries_again, &mut self.session);
            return GivenUp { unknown, again: false };
        }
        let commands = upstream.take_unsettled(loss, &mut self.session);
        self.session.on_forwarded_lost(commands.len());
        self.answer_or_retry(cancel, commands, loss, tries_again)
    }

    /// Answers each unsettled command with an error, or puts it back into the input.
    fn answer_or_retry(
        &mut self,
        cancel: Option<Cancel>,
        commands: Vec<(Stage, ForwardedRequest, Vec<u8>)>,
        loss: &Loss,
        tries_again: bool,
    ) -> GivenUp {
        let stages: Vec<_> =
            commands.iter().map(|(stage, forwarded, _)| (*stage, forwarded.writes)).collect();
        let (mut given_up, mut frames) = (GivenUp::default(), Vec::new());
        for (fate, (_, forwarded, frame)) in fates(&stages, tries_again).into_iter().zip(commands) {
            let cancel = cancel.filter(|_| forwarded.patient && fate != Disposition::Unknown);
            if let Some(cancel) = cancel {
                self.answer_cancelled(&forwarded, cancel);
                continue;
            }
            match fate {
                Disposition::Again => self.put_back(forwarded, &frame, &mut frames),
                Disposition::Unknown => {
                    given_up.unknown += 1;
                    self.tell_lost(&forwarded, UNKNOWN);
                }
                Disposition::Failed => self.tell_lost(&forwarded, &loss.error(&forwarded)),
            }
        }
        if !frames.is_empty() {
            given_up.again = true;
            frames.append(&mut self.input);
            self.input = frames;
            self.parser = Parser::new();
            self.want = 0;
        }
        given_up
    }

    fn tell_lost(&mut self, forwarded: &ForwardedRequest, text: &str) {
        if forwarded.heard {
            Reply::new(&mut self.out, self.session.protocol).error(text);
            self.count_reply();
        }
    }

    /// A command is as good as just received; a transaction is as good as just queued.
    fn put_back(&mut self, forwarded: ForwardedRequest, frame: &[u8], frames: &mut Vec<u8>) {
        if forwarded.watched {
            self.session.lose_watch();
        }
        if let Some(queue) = forwarded.queue {
            self.session.put_queue_back(*queue);
        }
        if !forwarded.heard && self.session.silence != Silence::Always {
            let start = frames.len();
            encode_command(frames, &[b"CLIENT", b"REPLY", b"SKIP"]);
            naming::translate(frames, start, Names::Original, self.session.names);
        }
        frames.extend_from_slice(frame);
    }
}

#[cfg(test)]
mod tests {
    use super::Disposition::{Again, Failed, Unknown};
    use super::Stage::{Answered, Sent, Undone};
    use super::*;

    const READ: bool = false;
    const WRITE: bool = true;

    #[test]
    fn what_was_not_carried_out_is_run_again() {
        let commands = [(Undone, WRITE), (Undone, READ), (Undone, WRITE)];
        assert_eq!(fates(&commands, true), [Again, Again, Again]);
        assert_eq!(fates(&commands, false), [Failed, Failed, Failed]);
    }

    #[test]
    fn what_may_have_changed_data_is_unknown_and_never_run_again() {
        for stage in [Sent, Answered] {
            for tries_again in [true, false] {
                assert_eq!(fates(&[(stage, WRITE)], tries_again), [Unknown], "{stage:?}");
            }
        }
        let commands = [(Sent, WRITE), (Sent, READ), (Undone, WRITE)];
        assert_eq!(fates(&commands, true), [Unknown, Again, Again]);
    }

    #[test]
    fn reads_are_run_again_however_far_they_came() {
        let commands = [(Answered, READ), (Sent, READ), (Undone, READ)];
        assert_eq!(fates(&commands, true), [Again, Again, Again]);
    }

    #[test]
    fn replies_keep_the_order_of_the_commands() {
        let commands = [(Sent, READ), (Answered, WRITE), (Sent, READ), (Sent, WRITE), (Sent, READ)];
        let expected = [Failed, Unknown, Failed, Unknown, Again];
        assert_eq!(fates(&commands, true), expected, "the first read can't be answered later");
    }
}
