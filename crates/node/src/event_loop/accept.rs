//! Starts the sessions of new connections.

use std::net::SocketAddr;

use trefoil_replica::feed::change_slots::Target;

use super::connection::Connection;
use super::{Endpoints, EventLoop, ListenerKind, Socket, Token};
use crate::clients::Mark;
use crate::editor_login::EditorLogin;
use crate::session::{Login, Restrictions, Session};
use crate::table::Names;

impl EventLoop {
    pub(super) fn accept(&mut self, mut socket: Box<dyn Socket>, ends: Box<Endpoints>) {
        if ends.kind == ListenerKind::WebSocket {
            return self.websockets.push((socket, ends));
        }
        let token = self.vacant_token();
        if self.environment.register(token, &mut *socket).is_err() {
            return self.worker.node.client_counts.on_close(self.worker.index);
        }
        let mut session = self.new_session(token, (ends.peer, ends.local));
        session.record.mark(Mark::ACCEPTED);
        if session.restrictions.has(Restrictions::UNAUTHENTICATED) {
            session.record.mark(Mark::UNAUTHENTICATED);
        }
        match ends.kind {
            ListenerKind::Unix => session.record.mark(Mark::UNIX),
            ListenerKind::Sentinel => session.restrictions.set(Restrictions::SENTINEL),
            ListenerKind::Memcache => serve_gateway(&mut session),
            ListenerKind::Resp | ListenerKind::Sql | ListenerKind::WebSocket => {}
        }
        self.connections.insert(Connection::new(socket, session, self.timers.now_s));
    }

    /// Takes a client of the WebSocket listener. The caller serves it, and reports its end to
    /// `client_counts`.
    pub fn take_websocket(&mut self) -> Option<(Box<dyn Socket>, Box<Endpoints>)> {
        self.websockets.pop()
    }

    /// Adds an in-memory connection between two turns. The caller reports its readiness. It runs as
    /// `login`, or without restrictions, and the caller keeps it within the limits on clients.
    pub fn attach(
        &mut self,
        socket: Box<dyn Socket>,
        ends: (SocketAddr, SocketAddr),
        login: Option<&EditorLogin>,
    ) -> Token {
        let token = self.vacant_token();
        let mut session = self.new_session(token, ends);
        session.restrictions.clear(Restrictions::UNAUTHENTICATED);
        self.worker.node.clients.assign_to_editors(session.address.id);
        match login {
            Some(login) => crate::auth::log_in(&mut session, &login.account),
            None => session.login = Login::internal(),
        }
        session.record.relabel(|labels| labels.lib_name = b"websocket".as_slice().into());
        serve_gateway(&mut session);
        let mut connection = Connection::new(socket, session, self.timers.now_s);
        connection.is_attached = true;
        self.connections.insert(connection);
        token
    }

    /// Adds the connection of a changes slot. It does not count toward `maxclients`. Its thread
    /// checks the user's permissions, and after that user's deletion only removes the slot's
    /// checkpoint.
    pub(super) fn accept_slot(&mut self, mut socket: Box<dyn Socket>, id: u64, target: &Target) {
        let token = self.vacant_token();
        if self.environment.register(token, &mut *socket).is_err() {
            return;
        }
        let (nowhere, users) = (SocketAddr::from(([0; 4], 0)), self.worker.node.users());
        let mut session = self.new_session(token, (nowhere, nowhere));
        crate::auth::log_in(
            &mut session,
            users.get(&target.user).unwrap_or(users.default_account()),
        );
        session.login.is_delegated = true;
        session.change_reads.get_or_insert_default().appending_slot = Some(id);
        session.select(target.db);
        session.record.relabel(|labels| labels.lib_name = b"changes".as_slice().into());
        session.names = Names::Original;
        session.routes().forwards = Some(true);
        let mut connection = Connection::new(socket, session, self.timers.now_s);
        connection.is_attached = true;
        self.connections.insert(connection);
    }

    fn new_session(&self, token: Token, (peer, local): (SocketAddr, SocketAddr)) -> Session {
        let (node, place) = (&self.worker.node, (self.worker.index as u32, token.0 as u32));
        let record = node.clients.register(place, peer, local, self.environment.wall_ms());
        node.note_user_sync(record.created_ms);
        let mut session = Session::new(record, node.first_restrictions());
        if !session.restrictions.has(Restrictions::UNAUTHENTICATED) {
            session.login = Login::anonymous(session.record.created_ms);
        }
        session
    }
}

/// A gateway's clients can neither rename commands nor follow redirects.
fn serve_gateway(session: &mut Session) {
    session.names = Names::Gateway;
    session.routes().forwards = Some(true);
}
