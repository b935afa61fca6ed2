//! The target's side: each accepted stream is a connection with a session of its own.
//!
//! Such connections use no descriptor and don't count against `maxclients`.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{NodeId, Position, ShardId};
use trefoil_replica::feed::notify::Relation;
use trefoil_replication::single_leader::Consistency;
use trefoil_wire::mux::Event;
use trefoil_wire::resp::ReplyBuf;

use crate::auth::{self, Trust};
use crate::event_loop::connection::Connection;
use crate::event_loop::links::Activity;
use crate::event_loop::side_streams::NOT_PERMITTED;
use crate::event_loop::stream::Stream;
use crate::event_loop::stream_header::{Purpose, StreamHeader};
use crate::event_loop::{EventLoop, Origin, Socket};
use crate::journal::Recorded;
use crate::node::Node;
use crate::node::pubsub::RelaySource;
use crate::session::{CLIENT_HOPS, Restrictions, Session};
use crate::waiters::State;
use crate::worker::Flow;

const INVALID: &str = "ERR invalid stream header";

impl EventLoop {
    /// Reads the links, and treats their streams' events like those of sockets.
    pub(in crate::event_loop) fn read_links(&mut self) {
        for Activity { mux, origin, events } in self.links.read() {
            for event in events {
                match (origin, event) {
                    (None, event) => self.on_lane_event(&event),
                    (Some(origin), Event::Opened(id, header)) => {
                        self.accept_stream(mux.stream(id), origin, &header);
                    }
                    (Some(_), Event::Marked(_)) => {}
                    (Some(_), Event::Readable(key)) => self.on_readable(key),
                    (Some(_), Event::Writable(key)) => self.on_writable(key),
                    (Some(_), Event::Ended(key)) => {
                        // Replies that were waiting for credit can now fail.
                        self.on_writable(key);
                        self.on_ended(key);
                    }
                }
            }
        }
    }

    fn accept_stream(&mut self, mut stream: Stream, origin: Origin, header: &[u8]) {
        if !stream.is_quiet() {
            return;
        }
        let Some(header) = StreamHeader::decode(header) else { return stream.refuse(INVALID) };
        let (key, clients) = (self.vacant_token().0, &self.worker.node.clients);
        let place = (self.worker.index as u32, key as u32);
        let peer = header.client.as_ref().map_or(origin.peer, |client| client.address);
        let record = clients.register(place, peer, origin.local, self.environment.wall_ms());
        match &header.client {
            Some(client) => record.relabel(|labels| labels.name = client.name[..].into()),
            None => clients.unlist(record.address.id),
        }
        if origin.trust == Trust::SameNode {
            // On its own node, the client is listed already.
            clients.unlist(record.address.id);
        }
        let mut session = Session::new(record, Restrictions::default());
        match self.start_session(&mut session, origin, &header) {
            Ok(purpose) if !purpose.starts_session() => {
                clients.remove(session.address.id);
                return self.accept_side_stream(stream, origin.node, purpose, session);
            }
            Ok(_) => {}
            Err(reason) => {
                clients.remove(session.address.id);
                return stream.refuse(&reason);
            }
        }
        // Before the credit, so that the mark covers the first command.
        send_mark(&mut session, &mut stream, &self.worker.node);
        stream.accept(key);
        let mut connection = Connection::new(Box::new(stream), session, self.timers.now_s);
        connection.is_forwarded = true;
        self.connections.insert(connection);
    }

    fn start_session(
        &self,
        session: &mut Session,
        origin: Origin,
        header: &StreamHeader,
    ) -> Result<Purpose, String> {
        let node = &self.worker.node;
        session.names = header.purpose.names();
        let (user, credential) = (&header.user, &header.credential);
        match auth::authenticate_stream(&self.worker, session, user, credential, origin.trust) {
            Err(_) if needs_no_login(header.purpose) => {
                session.restrictions.set(Restrictions::UNAUTHENTICATED);
            }
            result => result.map_err(|error| error.text().to_string())?,
        }
        if self.is_stopping() {
            return Err("it is shutting down".into());
        }
        let role_generation = node.replica.replication.role_generation();
        let freshness = session.freshness.get_or_insert_default();
        match header.purpose {
            Purpose::Commands
            | Purpose::RecordedCommands
            | Purpose::HomedCommands
            | Purpose::RelayedCommands(_) => {
                if !self.worker.serves_peers() {
                    return Err("it is not the leader".into());
                }
                freshness.peer_generation = Some(role_generation);
                freshness.sender = Some(origin.node);
                self.start_commands(session, header.purpose, origin.node);
            }
            Purpose::Reads => {
                freshness.consistency = Some(Consistency::Session);
                session.routes().read_stream_generation = Some(role_generation);
            }
            Purpose::MessagesFromFollower => {
                session.routes().relay = Some(RelaySource::Follower(origin.node));
            }
            Purpose::MessagesFromPeer => session.routes().relay = Some(RelaySource::Peer),
            Purpose::Reroute(failed) | Purpose::RerouteToShard(failed, _)
                if origin.trust == Trust::SameNode =>
            {
                if let Purpose::RerouteToShard(_, shard) = header.purpose {
                    session.routes().only_shard = Some(ShardId(shard));
                }
                session.routes().is_sequential = true;
                session.try_back_off(node, NodeId(failed), self.environment.wall_ms());
            }
            Purpose::Reroute(_) | Purpose::RerouteToShard(..) => return Err(INVALID.into()),
            Purpose::Messages { .. } | Purpose::Events(Relation::Follower) => {}
            Purpose::Census { .. } if auth::may_take_census(&session.login) => {}
            Purpose::Census { .. } => return Err("ERR its user may not run PUBSUB".into()),
            Purpose::Events(_) if auth::may_receive_events(&session.login) => {}
            Purpose::Events(_) => return Err(NOT_PERMITTED.into()),
            Purpose::Eviction { .. } if auth::may_evict(&session.login) => {}
            Purpose::Eviction { .. } => {
                return Err("ERR its user may not run DEL on all keys; set peer-secret".into());
            }
        }
        Ok(header.purpose)
    }

    fn start_commands(&self, session: &mut Session, purpose: Purpose, sender: NodeId) {
        let (node, is_homed) = (&self.worker.node, purpose == Purpose::HomedCommands);
        if is_homed {
            session.routes().homes.is_from_other_region = true;
        }
        if (is_homed || purpose == Purpose::RecordedCommands) && logs_replies(node) {
            let now_ms = self.environment.wall_ms();
            let owner = (session.address, session.login.name());
            session.journal = Some(node.streams.open(owner, node.id.0, now_ms).into());
        }
        grant_hops(session, purpose, sender, node);
    }
}

/// Whether a stream is accepted after its login has failed. It then only receives what this node
/// publishes, as the dialer could on a replication or proxy link.
fn needs_no_login(purpose: Purpose) -> bool {
    matches!(purpose, Purpose::Messages { is_follower: true } | Purpose::Events(Relation::Follower))
}

/// Whether this node's log can decide if a forwarded write has run. A leaderless write may be on
/// any replica.
fn logs_replies(node: &Node) -> bool {
    !node.topology().is_leaderless() && node.replica.settings.memcache.persistence.load(Relaxed)
}

/// Decides whether this node may forward a stream's commands again.
fn grant_hops(session: &mut Session, purpose: Purpose, sender: NodeId, node: &Node) {
    let is_follower = || node.replica.replication.followers().iter().any(|it| it.node == sender);
    match purpose {
        Purpose::RelayedCommands(hops) => session.accept_hops(hops),
        _ if !node.topology().merges() || !is_follower() => {}
        _ if session.journal.is_some() => session.routes().is_recovered_by_follower = true,
        // The follower has other default quorums.
        _ => session.accept_hops(CLIENT_HOPS),
    }
}

/// Sends a recorded stream a new mark if the log has grown, which keeps a search for its commands
/// short.
pub(in crate::event_loop) fn send_mark(
    session: &mut Session,
    stream: &mut dyn Socket,
    node: &Node,
) {
    if let Some(mark) = next_mark(session, node) {
        stream.mark(&mark);
    }
}

/// A recorded stream's encoded mark, unless the last one still does.
pub(super) fn next_mark(session: &mut Session, node: &Node) -> Option<Vec<u8>> {
    let journal = session.journal.as_mut()?;
    // In this order: a blocked command is claimed before the record that serves it is written.
    let lsn = node.replica.log.appended();
    let waiter = session.waiting.as_ref().and_then(|waiting| waiting.waiter.as_ref());
    if waiter.is_some_and(|waiter| waiter.state() == State::Served) {
        return None;
    }
    let token =
        || node.token_for(Position { epoch: node.replica.replication.epoch(), lsn }).encode();
    let mark = journal.mark(lsn, || (token(), node.slot_map_version()))?;
    Some(postcard::to_vec(&mark).expect("a vector takes any mark"))
}

/// Advances a recorded stream's journal. Every loop that runs a connection's commands must call it
/// after each one, with the start of its reply, because the forwarding node counts them too.
#[inline]
pub(in crate::event_loop) fn count_command(
    session: &mut Session,
    flow: Flow,
    out: &ReplyBuf,
    start: u64,
) {
    let is_in_term = session.journal.is_some() && session.has_majority_home();
    let Some(journal) = &mut session.journal else { return };
    if matches!(flow, Flow::Retry | Flow::Wait) {
        debug_assert!(!journal.has_logged_reply(), "a command that has replied does not run again");
    } else {
        // The forwarding node has answered MULTI and the queued commands itself.
        let is_for_client = !session.restrictions.has(Restrictions::IN_MULTI);
        let reply = is_for_client.then_some(Recorded::Output(out, start));
        if is_in_term { journal.on_ran_in_term(reply) } else { journal.on_ran(reply) }
    }
}
