//! Connects the SQL endpoint to the node's users, TLS configuration and replication state.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustls::ServerConfig;
use trefoil_node::node::Node;
use trefoil_node::sql_login::{AccessError, SqlLogin};
use trefoil_sql::{Backend, Denied, Login, Server, Status};
use trefoil_transport::certificates::Reloadable;

use crate::clock::wall_ms;
use crate::front::{self, Listener};

/// Serves SQL clients on a listening socket, until the result is dropped.
pub(crate) fn start(
    node: &Arc<Node>,
    listener: Listener,
    tls: Option<Reloadable<ServerConfig>>,
) -> Result<Server> {
    // Accepted sockets inherit keepalive, without which dead clients would keep their places.
    front::tune(&listener.socket, &node.replica.settings)?;
    let backend = NodeBackend { node: Arc::clone(node), address: listener.address, tls };
    Server::start(listener.socket.into(), Arc::new(backend))
        .context("cannot start the SQL endpoint")
}

struct NodeBackend {
    node: Arc<Node>,
    address: SocketAddr,
    tls: Option<Reloadable<ServerConfig>>,
}

impl Backend for NodeBackend {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.tls.as_ref().map(Reloadable::current)
    }

    fn needs_password(&self, user: &str) -> bool {
        SqlLogin::needs_password(&self.node, user.as_bytes())
    }

    fn log_in(
        &self,
        peer: SocketAddr,
        user: &str,
        password: &[u8],
        close: Box<dyn Fn() + Send + Sync>,
    ) -> Result<Box<dyn Login>, Denied> {
        let node = Arc::clone(&self.node);
        if front::is_denied(&node.replica.settings, peer, || node.requires_auth()) {
            return Err(Denied::ProtectedMode);
        }
        let ends = (peer, self.address);
        let login =
            SqlLogin::authenticate(&node, ends, user.as_bytes(), password, close, wall_ms());
        Ok(Box::new(NodeLogin { node, login: login.ok_or(Denied::Password)? }))
    }
}

struct NodeLogin {
    node: Arc<Node>,
    login: SqlLogin,
}

impl Login for NodeLogin {
    fn user(&self) -> String {
        String::from_utf8_lossy(self.login.name()).into_owned()
    }

    fn time_limit(&self) -> Duration {
        Duration::from_millis(self.node.replica.settings.postgres.timeout_ms.load(Relaxed))
    }

    fn status(&mut self) -> Result<Status, Denied> {
        let now_ms = wall_ms();
        match self.login.authorize(&self.node, now_ms) {
            Ok(()) => Ok(trefoil_sql::sample(&self.node.replica, now_ms)),
            Err(AccessError::Deleted) => Err(Denied::Deleted),
            Err(AccessError::Forbidden) => Err(Denied::Permission),
        }
    }
}
