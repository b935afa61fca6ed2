//! Chooses the addresses that this node announces to other nodes and to clients.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use trefoil_cluster::state::{Addresses, PeerAddress};
use trefoil_config::settings::Settings;
pub use trefoil_node::startup::join_addresses as seeds;

use super::resolver::endpoints;
use super::server_identity::Side;
use super::tcp::is_local;
use super::{Connector, PeerTls, text};

const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);

/// Refuses invalid address flags. Called before any file is created.
pub(super) fn check(settings: &Settings) -> Result<()> {
    let expected = settings.network.bootstrap_expect.load(Relaxed);
    ensure!(
        expected != 1,
        "--bootstrap-expect must be at least 2; start a single node without it and without --join"
    );
    ensure!(
        !seeds(settings)?.is_empty() || expected == 0,
        "--bootstrap-expect needs --join with a name or a list that covers all the nodes"
    );
    given("peer-announce", &text(&settings.replication.peer_announce), 0)?;
    given("client-announce", &text(&settings.network.client_announce), 0)?;
    Ok(())
}

/// All addresses of this node. `clients` are the addresses of its client listeners.
pub fn addresses(
    settings: &Settings,
    connector: &Connector,
    clients: &[SocketAddr],
) -> Result<Addresses> {
    let peers = peer_address(settings, connector)?;
    let port = match settings.replication.announce_port.load(Relaxed) {
        0 => clients.first().map_or(0, SocketAddr::port),
        port => port as u16,
    };
    let announced = given("client-announce", &text(&settings.network.client_announce), port)?;
    let (client_host, client_port) = match announced {
        Some(address) => (address.host(), address.port()),
        None => (client_host(&peers, connector.address(), clients), port),
    };
    let client_tls_port = match settings.network.client_announce_tls_port.load(Relaxed) {
        0 => settings.tls_port.load(Relaxed),
        port => port,
    } as u16;
    Side::Clients.set_announced(client_host.clone());
    if connector.address().is_some() {
        Side::Peers.set_announced(peers.host());
    }
    Ok(Addresses { peers, client_host, client_port, client_tls_port })
}

/// The address at which other nodes reach this one.
pub(crate) fn peer_address(settings: &Settings, connector: &Connector) -> Result<PeerAddress> {
    let Some(bound) = connector.address() else { return Ok((Ipv4Addr::LOCALHOST, 0).into()) };
    let port = bound.port();
    if let Some(address) = given("peer-announce", &text(&settings.replication.peer_announce), port)?
    {
        return Ok(address);
    }
    let tls = connector.tls();
    let is_certified = |host: &str| tls.as_ref().is_none_or(|tls| tls.is_valid_for(host));
    if let Ok(PeerAddress::Name(name, _)) = text(&settings.replication.peer).parse()
        && is_certified(&name)
    {
        return Ok(PeerAddress::Name(name, port));
    }
    let seeds = seeds(settings)?;
    let candidates = match bound.ip() {
        ip if !ip.is_unspecified() => vec![ip],
        ip if connector.authenticates() => host_addresses(ip, &seeds),
        _ => vec![Ipv4Addr::LOCALHOST.into()],
    };
    let certified = candidates.iter().find(|ip| is_certified(&ip.to_string()));
    // Many certificates list 127.0.0.1 beside the name that other hosts use.
    let is_best = certified.is_some_and(|ip| !ip.is_loopback() || *ip == candidates[0]);
    let name = tls.as_ref().filter(|_| !is_best).and_then(|tls| certified_name(tls, bound, &seeds));
    if name.is_none() && certified.is_none() {
        tracing::warn!(
            "peer-tls-cert-file is not valid for {}; set --peer-announce to a name that it covers",
            candidates[0]
        );
    }
    Ok(name.unwrap_or_else(|| (*certified.unwrap_or(&candidates[0]), port).into()))
}

/// Parses the value of a flag as `HOST` or `HOST:PORT`.
fn given(flag: &str, value: &str, default_port: u16) -> Result<Option<PeerAddress>> {
    if value.is_empty() {
        return Ok(None);
    }
    let address = PeerAddress::parse_with_default_port(value, default_port)
        .with_context(|| format!("--{flag} {value}"))?;
    let is_wildcard = matches!(address, PeerAddress::Ip(at) if at.ip().is_unspecified());
    ensure!(!is_wildcard, "--{flag} {value}: give an address that other hosts can connect to");
    Ok(Some(address))
}

/// The addresses that a wildcard listener serves, best first. Loopback is last and always there.
fn host_addresses(wildcard: IpAddr, seeds: &[PeerAddress]) -> Vec<IpAddr> {
    let routes =
        seeds.iter().filter_map(|seed| endpoints(seed).ok()).flatten().filter_map(route_to);
    let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.retain(|interface| !interface.is_link_local());
    interfaces.sort_by_key(|interface| !interface.is_oper_up());
    routes
        .chain(interfaces.iter().map(if_addrs::Interface::ip))
        .filter(|ip| !ip.is_loopback() && (ip.is_ipv4() || wildcard.is_ipv6()))
        .chain([Ipv4Addr::LOCALHOST.into()])
        .collect()
}

/// The local address that packets to `to` would come from. Nothing is sent.
fn route_to(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// A name for this node that its certificate is valid for.
fn certified_name(tls: &PeerTls, bound: SocketAddr, seeds: &[PeerAddress]) -> Option<PeerAddress> {
    // Seeds supply the names that a wildcard certificate covers.
    let mut names: Vec<String> = seeds.iter().map(PeerAddress::host).collect();
    names.retain(|name| seeds.len() > 1 && tls.is_valid_for(name));
    for name in tls.dns_names() {
        if !name.starts_with('*') && !names.contains(&name) {
            names.push(name);
        }
    }
    // A single seed is another node's name or a name that all nodes share.
    let is_shared = |name: &str| matches!(seeds, [seed] if seed.host() == name);
    names.retain(
        |name| if name == "localhost" { bound.ip().is_loopback() } else { !is_shared(name) },
    );
    let address = |name: &String| PeerAddress::Name(name.clone(), bound.port());
    let is_here = |at: &SocketAddr| match bound.ip() {
        ip if ip.is_unspecified() || ip.is_ipv4() != at.is_ipv4() => is_local(at.ip()),
        ip => at.ip() == ip,
    };
    let own = || {
        names
            .iter()
            .map(address)
            .find(|name| endpoints(name).is_ok_and(|all| all.iter().all(is_here)))
    };
    match &names[..] {
        [] => None,
        [only] => Some(address(only)),
        // A node without seeds may never be dialed, so it must start regardless.
        _ if seeds.is_empty() => own(),
        _ => {
            let names = names.join(", ");
            Some(wait_for(&format!("a certified name ({names}; or set --peer-announce)"), own))
        }
    }
}

/// Retries a lookup until it succeeds. A new host's DNS record often appears after it has started.
pub(super) fn wait_for<T>(name: &str, lookup: impl Fn() -> Option<T>) -> T {
    let mut is_logged = false;
    loop {
        if let Some(found) = lookup() {
            return found;
        }
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!("waiting for {name} to resolve to this host");
        }
        std::thread::sleep(RESOLVE_INTERVAL);
    }
}

/// The peer host if the client port listens there too, and otherwise an address from `bind`.
fn client_host(peers: &PeerAddress, bound: Option<SocketAddr>, clients: &[SocketAddr]) -> String {
    let serves = |at: SocketAddr| clients.iter().any(|client| client.ip() == at.ip());
    let is_shared = clients.iter().any(|client| client.ip().is_unspecified())
        || bound.is_some_and(serves)
        || endpoints(peers).is_ok_and(|all| all.into_iter().any(serves));
    match clients.iter().min_by_key(|client| client.ip().is_loopback()) {
        Some(client) if !is_shared => client.ip().to_string(),
        _ => peers.host(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_address_may_omit_its_port() {
        let cases = [
            ("db", "db:7"),
            ("db:8", "db:8"),
            ("fd00::1:2", "[fd00::1:2]:7"),
            ("[::1]:8", "[::1]:8"),
        ];
        for (value, expected) in cases {
            assert_eq!(given("flag", value, 7).expect("valid"), expected.parse().ok());
        }
        for value in ["0.0.0.0", "[::]:7", "a b", "db:x"] {
            assert!(given("flag", value, 7).is_err(), "{value}");
        }
    }

    #[test]
    fn clients_get_a_host_that_serves_them() {
        let peers = SocketAddr::from(([10, 0, 0, 1], 7379));
        let host = |ips: &[[u8; 4]]| {
            let clients: Vec<SocketAddr> = ips.iter().map(|&ip| (ip, 6379).into()).collect();
            client_host(&peers.into(), Some(peers), &clients)
        };
        assert_eq!(host(&[[0, 0, 0, 0]]), "10.0.0.1");
        assert_eq!(host(&[[10, 9, 0, 1], [10, 0, 0, 1]]), "10.0.0.1");
        assert_eq!(host(&[[127, 0, 0, 1], [10, 9, 0, 1]]), "10.9.0.1");
    }
}
