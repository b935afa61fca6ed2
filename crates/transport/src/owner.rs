//! Describes a TCP connection on this host, for authenticating peers without a secret.

use std::net::SocketAddr;

use trefoil_node::peer_auth::LocalLink;
use trefoil_wire::peer::Role;

/// The two addresses of a connection, as this process sees them.
#[derive(Clone, Copy, Debug)]
pub struct Ends {
    /// This process's address.
    pub local: SocketAddr,
    /// The other end's address.
    pub remote: SocketAddr,
}

impl Ends {
    /// Returns `None` if the socket is no longer connected.
    pub fn of(stream: &mio::net::TcpStream) -> Option<Ends> {
        Some(Ends { local: stream.local_addr().ok()?, remote: stream.peer_addr().ok()? })
    }
}

/// `None` is a connection that has already ended.
pub(crate) struct LocalConnection(pub(crate) Option<Ends>);

impl LocalLink for LocalConnection {
    fn is_same_user(&self) -> bool {
        self.0.is_some_and(|ends| trefoil_platform::is_same_user(ends.local, ends.remote))
    }

    fn addresses(&self, role: Role) -> String {
        let Some(Ends { local, remote }) = self.0 else { return format!("closed at the {role:?}") };
        let ends = if role == Role::Dialer { [local, remote] } else { [remote, local] };
        ends.map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()).to_string()).join(" ")
    }
}
