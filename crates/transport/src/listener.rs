//! The peer port. It is bound first, so that a bad address or certificate fails the start early.

use std::io::{self, ErrorKind};
use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use trefoil_clock::{FeatureLevel, Identity};
use trefoil_cluster::state::PeerAddress;
use trefoil_config::settings::Settings;

use super::acceptor::Acceptor;
use super::announce::{self, wait_for};
use super::resolver::endpoints;
use super::tcp::is_local;
use super::{Connector, PeerTls, text};
use crate::connector::NEEDS_SECRET;

/// A bound peer port that does not accept connections yet.
pub struct PeerListener {
    /// None if `peer` is off, or is left at its default and cannot be used.
    socket: Option<TcpListener>,
    tls: Option<PeerTls>,
    /// The node has no way to authenticate peers, although `peer` is not off.
    lacks_secret: bool,
}

impl PeerListener {
    /// Binds the address in `peer`.
    pub fn bind(settings: &Settings, tls: Option<PeerTls>) -> Result<PeerListener> {
        announce::check(settings)?;
        let can_authenticate = trefoil_platform::HAS_SOCKET_OWNERS
            || tls.is_some()
            || !settings.peer_secrets().is_empty();
        PeerListener::with(settings, tls, can_authenticate)
    }

    fn with(settings: &Settings, tls: Option<PeerTls>, can_authenticate: bool) -> Result<Self> {
        let lacks_secret = !can_authenticate && !is_off(&text(&settings.replication.peer));
        Ok(PeerListener { tls, lacks_secret, socket: bind(settings, can_authenticate)? })
    }

    /// A founder, or a member that is restarted without `join`, has no flag that asks for peers.
    fn check_member(&self, is_member: bool) -> Result<()> {
        ensure!(
            !(is_member && self.lacks_secret),
            "this node is a member of a cluster, but {NEEDS_SECRET}. If no other member is left, \
             use --peer off"
        );
        Ok(())
    }

    /// Gives `spawn` the acceptor, which needs a thread until the process ends. See
    /// [`Connector::new`] for `level` and `is_member`.
    pub fn start(
        self,
        settings: &Settings,
        identity: Identity,
        level: Option<FeatureLevel>,
        is_member: bool,
        spawn: impl FnOnce(Box<dyn FnOnce() -> io::Result<()> + Send>) -> Result<()>,
    ) -> Result<Connector> {
        self.check_member(is_member)?;
        let address = self.socket.as_ref().map(TcpListener::local_addr).transpose()?;
        let connector = Connector::new(settings, identity, level, is_member, address, self.tls);
        let is_exposed = address.is_some_and(|it| !it.ip().to_canonical().is_loopback());
        if is_exposed && !connector.authenticates() {
            tracing::warn!(
                "only nodes on this host may connect as peers: set peer-secret or \
                 peer-tls-cert-file to accept remote nodes"
            );
        }
        if let Some(socket) = self.socket {
            let acceptor = Acceptor::new(socket, connector.clone())?;
            spawn(Box::new(move || acceptor.run()))?;
        }
        Ok(connector)
    }
}

fn is_off(peer: &str) -> bool {
    peer.is_empty() || peer.eq_ignore_ascii_case("off")
}

fn bind(settings: &Settings, can_authenticate: bool) -> Result<Option<TcpListener>> {
    let text = text(&settings.replication.peer);
    if is_off(&text) {
        return Ok(None);
    }
    if !can_authenticate {
        let needs_peers = ["peer", "join", "regions"].iter().any(|name| settings.is_given(name));
        ensure!(!needs_peers, NEEDS_SECRET);
        tracing::warn!("not listening for other nodes: {NEEDS_SECRET}");
        return Ok(None);
    }
    let addresses = match text.parse().with_context(|| format!("--peer {text}: invalid address"))? {
        PeerAddress::Ip(address) => vec![address],
        name @ PeerAddress::Name(..) => wait_for(&format!("--peer {name}"), || {
            endpoints(&name).ok().filter(|found| found.iter().any(|it| is_local(it.ip())))
        }),
    };
    match TcpListener::bind(addresses.as_slice()) {
        Ok(listener) => {
            listener.set_nonblocking(true)?;
            Ok(Some(listener))
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse && !settings.is_given("peer") => {
            tracing::warn!(
                "{text} is in use, so other nodes cannot replicate from this one; choose \
                 another address with --peer"
            );
            Ok(None)
        }
        Err(error) => {
            let advice = "choose another address with --peer HOST:PORT, or --peer off";
            Err(error).with_context(|| format!("cannot listen for peers on {text}; {advice}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_cannot_authenticate_peers_does_not_start() {
        let settings = Settings::default();
        let start = |is_member| PeerListener::with(&settings, None, false)?.check_member(is_member);
        assert!(start(false).is_ok());
        assert!(start(true).unwrap_err().to_string().contains("peer-secret"));
        trefoil_config::put(&settings, &[(b"peer".as_slice(), b"off".as_slice())]).unwrap();
        assert!(start(true).is_ok());
    }

    #[test]
    fn a_node_that_cannot_authenticate_peers_runs_only_alone() {
        assert!(bind(&Settings::default(), false).unwrap().is_none());
        for name in ["peer", "join"] {
            let settings = Settings::default();
            trefoil_config::put(&settings, &[(name.as_bytes(), b"127.0.0.1:1")]).unwrap();
            let error = bind(&settings, false).unwrap_err().to_string();
            assert!(error.contains("peer-secret"), "{name}: {error}");
        }
    }
}
