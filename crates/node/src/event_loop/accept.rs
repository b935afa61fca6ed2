//! Starts the sessions of new connections.

use std::net::SocketAddr;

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
        let token = Token(self.connections.vacant_key());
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

    /// Takes a client of the WebSocket listener. The caller serves it, and reports its end to `client_counts`.
    pub fn take_websocket(&mut self) -> Option<(Box<dyn Socket>, Box<Endpoints>)> {
        self.websockets.pop()
    }

    /// Adds an in-memory connection between two turns. The caller reports its readiness. It runs as
    /// `login`, or without restrictions, and does not count toward `maxclients`.
    pub fn attach(
        &mut self,
        socket: Box<dyn Socket>,
        ends: (SocketAddr, SocketAddr),
        login: Option<&EditorLogin>,
    ) -> Token {
        let token = Token(self.connections.vacant_key());
        let mut session = self.new_session(token, ends);
        session.restrictions.clear(Restrictions::UNAUTHENTICATED);
        match login {
            Some(login) => crate::auth::log_in(&mut session, &login.0),
            None => session.login = Login::internal(),
        }
        session.record.relabel(|labels| labels.lib_name = b"websocket".as_slice().into());
        serve_gateway(&mut session);
        let mut connection = Connection::new(socket, session, self.timers.now_s);
        connection.is_attached = true;
        self.connections.insert(connection);
        token
    }

    fn new_session(&self, token: Token, (peer, local): (SocketAddr, SocketAddr)) -> Session {
        let (node, place) = (&self.worker.node, (self.worker.index as u32, token.0 as u32));
        let record = node.clients.register(place, peer, local, self.worker.writer.now_ms);
        Session::new(record, node.first_restrictions())
    }
}

/// A gateway's clients can neither rename commands nor follow redirects.
fn serve_gateway(session: &mut Session) {
    session.names = Names::Gateway;
    session.routes().forwards = Some(true);
}
