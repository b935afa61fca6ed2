//! The protocols that use forwarding links for something other than a client's commands.
//!
//! Each protocol says which streams it needs and what they carry. A [`Keeper`] opens them and
//! handles their failures. Only the first worker dials, and any worker accepts. Times are on the
//! monotonic clock.
//!
//! The streams log in as `default`. If the credential is a password, that user needs a permission:
//!
//! | Protocol | Permission |
//! |---|---|
//! | [`bus`], for presence | To publish each message |
//! | [`census`] | `PUBSUB CHANNELS` |
//! | [`events`] | `PSUBSCRIBE *`. Without it, a follower or proxy gets what the source selects. |
//! | [`eviction`] | `DEL` on all keys |
//! | [`messages`] | To publish each message; the others are dropped |

mod bus;
mod census;
mod events;
mod eviction;
mod keeper;
mod messages;
mod side_stream;

use trefoil_clock::NodeId;

use super::links::StreamRequest;
use super::stream::Stream;
use super::{EventLoop, Purpose};
use crate::auth;
use crate::session::{Login, Restrictions, Session};
use keeper::Keeper;
use side_stream::SideStream;

pub(super) use events::NOT_PERMITTED;

/// The streams are polled in every turn, so their events go to no connection.
const NO_CONNECTION: usize = usize::MAX;

/// The side protocols of one worker.
#[derive(Default)]
pub(super) struct SideStreams {
    bus: Keeper<()>,
    pub(super) census: census::CensusStreams,
    feeds: events::Feeds,
    outlets: Keeper<events::Outlet>,
    eviction: Keeper<()>,
    messages: messages::MessageStreams,
    /// A protocol is waiting for the leader's role, or for a record to be committed or applied.
    pub(super) is_waiting: bool,
}

impl EventLoop {
    /// Takes over a stream that node `from` has opened. `session` holds the result of its login.
    pub(super) fn accept_side_stream(
        &mut self,
        stream: Stream,
        from: NodeId,
        purpose: Purpose,
        session: Session,
    ) {
        let node = &self.worker.node;
        if matches!(purpose, Purpose::Messages { .. }) && !node.replica.replication.is_leading() {
            return stream.refuse("it is not the leader");
        }
        stream.accept(NO_CONNECTION);
        let stream = SideStream::new(Some(stream), from, purpose, self.environment.monotonic_ms());
        let is_logged_in = !session.restrictions.has(Restrictions::UNAUTHENTICATED);
        let side = &mut self.side_streams;
        match purpose {
            Purpose::Census { .. } => side.census.accept(stream),
            Purpose::Eviction { .. } => eviction::accept(&mut side.eviction, stream),
            Purpose::Events(relation) => {
                let may_choose = is_logged_in && auth::may_receive_events(&session.login);
                side.outlets.accept(stream, relation, may_choose, node, self.worker.index);
            }
            Purpose::Messages { .. } if is_logged_in => {
                side.messages.accept(stream, node, Some(session.login));
            }
            Purpose::Messages { .. } => side.messages.accept(stream, node, None),
            _ => unreachable!("other streams start a session"),
        }
    }

    /// Runs the eviction protocol within a turn, because it needs the keyspace.
    pub(super) fn step_eviction_streams(&mut self) {
        let now_ms = self.environment.monotonic_ms();
        self.needs_turn |=
            eviction::step(&mut self.side_streams.eviction, &mut self.worker, now_ms);
    }

    /// Runs the other protocols at the end of a turn, and sends the output of all.
    pub(super) fn step_side_streams(&mut self) {
        let node = &*self.worker.node;
        let worker = self.worker.index as u32;
        let now_ms = self.environment.monotonic_ms();
        let side = &mut self.side_streams;
        side.is_waiting = worker == 0 && bus::step(&mut side.bus, node, now_ms);
        side.is_waiting |= side.messages.step(node, worker, now_ms);
        side.census.step(node, worker, now_ms);
        side.is_waiting |= worker == 0 && side.feeds.step(node, now_ms);
        side.is_waiting |= side.outlets.step(node, now_ms, &|| self.environment.wall_ms());
        let mut open = |to, purpose| {
            let (login, token) = (&Login::default(), NO_CONNECTION);
            let request = StreamRequest { to, purpose, login, client: None, token };
            self.links.open(node, &request, &mut *self.environment)
        };
        side.bus.send(now_ms, &mut open);
        side.messages.keeper.send(now_ms, &mut open);
        side.census.keeper.send(now_ms, &mut open);
        side.feeds.keeper.send(now_ms, &mut open);
        side.eviction.send(now_ms, &mut open);
    }
}
