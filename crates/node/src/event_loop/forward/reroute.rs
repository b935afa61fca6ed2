//! Routes a failed lane's commands again while other lanes have later ones.
//!
//! They cannot go back into the client's input, so they keep their places among the replies, and a
//! session on this node runs them.

use trefoil_clock::Shards;

use super::failure::{Disposition, LaneFailure, Resolution, Stage, dispositions};
use super::{Expected, ReplyKind, Target, Upstream};
use crate::fan_out::ScatterGather;
use crate::node::Node;
use crate::session::Session;

impl Upstream {
    /// Reroutes or fails each unsettled command of lane `at`.
    pub(super) fn reroute(
        &mut self,
        at: usize,
        failure: &LaneFailure,
        tries_again: bool,
        session: &mut Session,
        node: &Node,
    ) -> Resolution {
        self.ask_position();
        let answered = self.answered.len();
        while let Some(expected) = self.answered.pop_back() {
            self.expected.push_front(expected);
        }
        let mut stages = Vec::new();
        for (index, expected) in self.expected.iter().enumerate() {
            if let ReplyKind::Reply(forwarded) = &expected.kind
                && expected.lane == at
            {
                let stage =
                    if index < answered { Stage::Answered } else { self.stage(expected, failure) };
                stages.push((stage, forwarded.writes));
            }
        }
        let failed = self.reset_lane(at, session);
        let mut dispositions =
            dispositions(&stages, tries_again && failed.target != Target::Rerouted).into_iter();
        self.lanes[at].target = Target::Rerouted;
        self.lanes[at].replaces_leader = failed.target == Target::Leader;
        self.is_draining = true;
        let mut unknown = 0;
        for expected in std::mem::take(&mut self.expected) {
            if expected.lane != at || matches!(expected.kind, ReplyKind::Lost(_)) {
                self.expected.push_back(expected);
                continue;
            }
            let forwarded = match expected.kind {
                ReplyKind::Reply(forwarded) => forwarded,
                // Every run of the leader's commands ends in a token, and so does its retry.
                ReplyKind::Token => {
                    self.ask_position();
                    continue;
                }
                _ => continue,
            };
            let disposition = dispositions.next();
            unknown += u64::from(disposition == Some(Disposition::Unknown));
            if disposition == Some(Disposition::Again) {
                self.set_context(at, session, Shards::NONE);
                if self.lanes[at].replaces_leader {
                    self.put_tokens(at, session, node);
                    self.since_position_request += 1;
                }
                self.put(at, ReplyKind::Reply(forwarded), |out| {
                    out.extend_from_slice(failed.bytes(&expected.range));
                });
            } else if forwarded.heard {
                let error = if disposition == Some(Disposition::Failed) {
                    failure.error(&forwarded, node)
                } else {
                    failure.doubt(&forwarded)
                };
                self.expected.push_back(Expected { kind: ReplyKind::Lost(error), ..expected });
            }
        }
        Resolution { unknown, again: false }
    }

    /// Sends the oldest part of a split command again, through a session on this node, because its
    /// keys or its leader have moved. Returns false if that part cannot be repeated by itself.
    pub(super) fn reroute_part(
        &mut self,
        at: usize,
        failure: &LaneFailure,
        session: &mut Session,
    ) -> bool {
        let part = self.expected.iter().position(|it| matches!(it.kind, ReplyKind::Part));
        let Some(part) = part.filter(|&part| self.expected[part].lane == at) else { return false };
        let is_routable = |it: &ScatterGather| it.is_by_key() || it.awaited_shard().is_some();
        // The whole read is routed again, so that a fenced node can return it to its proxy.
        let is_read = self.split.as_ref().is_some_and(|split| !split.forwarded.writes);
        if self.lanes[at].target == Target::Rerouted
            || (failure.is_cutover() && is_read)
            || self.stage(&self.expected[part], failure) != Stage::NotRun
            || !self.split.as_ref().is_some_and(|split| is_routable(&split.gather))
        {
            return false;
        }
        let command = self.reset_lane(at, session).bytes(&self.expected[part].range).to_vec();
        self.lanes[at].target = Target::Rerouted;
        let mut later = std::mem::take(&mut self.expected);
        later.retain(|expected| expected.lane != at);
        self.set_context(at, session, Shards::NONE);
        self.put(at, ReplyKind::Part, |out| out.extend_from_slice(&command));
        self.expected.append(&mut later);
        true
    }
}
