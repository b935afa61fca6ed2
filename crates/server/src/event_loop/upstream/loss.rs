//! What becomes of commands at the leader when the connection to it is of no use any more.
//!
//! Invariants: each is answered exactly once, or is run again; what may have changed data is never run
//! again; replies keep the order of the commands, so that what is run again comes last.

use trefoil_clock::Position;
use trefoil_node::node::Node;
use trefoil_node::session::{ForwardedRequest, Silence};
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::{Parser, Reply};

use super::super::connection::Connection;
use super::{Expected, Running, State, Upstream, What};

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
    fn is_refusal(&self) -> bool {
        matches!(self, Loss::Refused(_))
    }

    /// For people.
    fn why(&self) -> &str {
        match self {
            Loss::Gone(why) | Loss::Hopeless(why) => why,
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
    fn stage(&self, expected: &Expected, loss: &Loss) -> Stage {
        if loss.is_refusal() || expected.end > self.written() { Stage::Undone } else { Stage::Sent }
    }

    /// The commands of the client that are not settled, each with how far it has come and its frame.
    fn unsettled(&mut self, loss: &Loss) -> Vec<(Stage, ForwardedRequest, Vec<u8>)> {
        let answered = std::mem::take(&mut self.answered);
        let expected = std::mem::take(&mut self.expected);
        let stages: Vec<Stage> = answered
            .iter()
            .map(|_| Stage::Answered)
            .chain(expected.iter().map(|expected| self.stage(expected, loss)))
            .collect();
        let mut commands = Vec::new();
        for (stage, expected) in stages.into_iter().zip(answered.into_iter().chain(expected)) {
            let (start, end) = (expected.start - self.base, expected.end - self.base);
            if let What::Reply(forwarded) = expected.what {
                commands.push((
                    stage,
                    forwarded,
                    self.output[start as usize..end as usize].to_vec(),
                ));
            }
        }
        if let Some(Running { spread, forwarded, frame }) = self.running.take() {
            let is_undone = !spread.has_begun() && (loss.is_refusal() || self.head == 0);
            commands.push((if is_undone { Stage::Undone } else { Stage::Sent }, forwarded, frame));
        }
        commands
    }
}

impl Connection {
    /// The connection to the leader is of no use any more: what waits for answers is told so, or put
    /// back to be run again. Who has been shown half a reply is closed.
    pub(in crate::event_loop) fn give_leader_up(
        &mut self,
        loss: &Loss,
        node: &Node,
        now_ms: u64,
    ) -> GivenUp {
        let Some(mut upstream) = self.upstream.take() else { return GivenUp::default() };
        if let Loss::Refused(Some(position)) = loss
            && upstream.home.is_none()
        {
            self.session.on_leader_position(node, *position);
            upstream.settle();
        }
        let begun_at = upstream.held.as_ref().map(|held| held.start).or(upstream.begun_at);
        if let Some(start) = begun_at {
            if self.out.sent() > start {
                self.abort();
            } else {
                self.discard_output(start);
            }
        }
        if upstream.expected.iter().any(|it| matches!(it.what, What::Reads(_))) {
            self.session.on_untracked_read(None);
        }
        let commands = upstream.unsettled(loss);
        self.session.on_forwarded_lost(commands.len());
        self.session.set_in_flight(0, 0);
        self.session.on_leader_lost();
        if commands.is_empty() {
            return GivenUp::default();
        }
        if upstream.state != State::Up {
            self.session.on_connect_failed(now_ms.saturating_sub(upstream.used_ms));
        }
        let tries_again = !matches!(loss, Loss::Hopeless(_))
            && !self.closing
            && upstream.cancelled().is_none()
            && upstream.to.is_none_or(|to| self.session.put_off(node, to, now_ms));
        self.answer_or_retry(&upstream, commands, loss, tries_again)
    }

    /// Answers each unsettled command with an error, or puts it back into the input.
    fn answer_or_retry(
        &mut self,
        upstream: &Upstream,
        commands: Vec<(Stage, ForwardedRequest, Vec<u8>)>,
        loss: &Loss,
        tries_again: bool,
    ) -> GivenUp {
        let stages: Vec<_> =
            commands.iter().map(|(stage, forwarded, _)| (*stage, forwarded.writes)).collect();
        let whom = match upstream.home {
            None => "the leader",
            Some(_) => "the replica",
        };
        let (mut given_up, mut frames) = (GivenUp::default(), Vec::new());
        for (fate, (_, forwarded, frame)) in fates(&stages, tries_again).into_iter().zip(commands) {
            let cancel =
                upstream.cancelled().filter(|_| forwarded.patient && fate != Disposition::Unknown);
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
                Disposition::Failed => {
                    let code = if forwarded.queue.is_some() {
                        "EXECABORT Transaction discarded because of: MASTERDOWN"
                    } else {
                        "MASTERDOWN"
                    };
                    let text = format!("{code} cannot forward to {whom}: {}", loss.why());
                    self.tell_lost(&forwarded, &text);
                }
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
            encode_command(frames, &[b"CLIENT", b"REPLY", b"SKIP"]);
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
