//! Free ports for servers that this program starts.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use anyhow::{Result, bail};

const TRIES: usize = 1_000;

/// Returns loopback ports that are free for both TCP and UDP. Another process may take one before
/// the server binds it, and the server then fails to start with a clear error. The ports are below
/// the ephemeral range, so the kernel does not assign them to outgoing connections meanwhile.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>> {
    // Keep all ports bound until the end, so that none is returned twice.
    let drawn = (0..TRIES).map(|_| rand::random_range(30_000..32_000));
    let held: Vec<_> = drawn.filter_map(hold).take(count).collect();
    if held.len() < count {
        bail!("there are not {count} free ports");
    }
    held.iter().map(|(listener, _)| Ok(listener.local_addr()?.port())).collect()
}

fn hold(port: u16) -> Option<(TcpListener, UdpSocket)> {
    let place = (Ipv4Addr::LOCALHOST, port);
    Some((TcpListener::bind(place).ok()?, UdpSocket::bind(place).ok()?))
}
