//! The listening sockets for clients.
//!
//! They are bound at the beginning of start-up, but start listening only at its end. A port that is
//! in use is therefore reported before any data is loaded, and a client that connects during
//! loading is refused instead of kept waiting.

mod gateways;
mod unix;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result, bail, ensure};
use socket2::{Domain, Protocol, Socket, Type};
use trefoil_config::settings::Settings;
use trefoil_node::event_loop::ListenerKind;

use crate::runtime_file::RuntimeFile;

pub(crate) use gateways::bind_gateways;

/// A bound socket.
pub(crate) struct Listener {
    pub(crate) address: SocketAddr,
    pub(crate) tls: bool,
    pub(crate) kind: ListenerKind,
    pub(crate) socket: Socket,
    /// The file of a Unix socket.
    file: Option<RuntimeFile>,
}

/// One address in the `bind` parameter.
struct Place {
    ip: IpAddr,
    /// The server starts even if this host does not have the address.
    optional: bool,
}

/// Binds all client listeners. The RESP ports come first, plaintext before TLS.
pub(crate) fn bind(settings: &Settings) -> Result<Vec<Listener>> {
    let text = settings.bind.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
    let places = places(&String::from_utf8_lossy(&text))?;
    let port = settings.port.load(Relaxed) as u16;
    let tls_port = settings.tls_port.load(Relaxed) as u16;
    let mut listeners = Vec::new();
    let unix = unix::bind(&settings.process)?;
    // Port 0 means any free port, unless clients have another way in.
    if port != 0 || (tls_port == 0 && unix.is_none()) {
        bind_port(&places, port, &mut listeners)?;
    }
    if tls_port != 0 {
        let plain = listeners.len();
        bind_port(&places, tls_port, &mut listeners)?;
        for listener in &mut listeners[plain..] {
            listener.tls = true;
        }
    }
    if let port @ 1.. = settings.process.sentinel_port.load(Relaxed) as u16 {
        let tls = listeners.first().context("sentinel-port needs a TCP port for clients")?.tls;
        let first = listeners.len();
        bind_port(&places, port, &mut listeners).context("cannot bind sentinel-port")?;
        for listener in &mut listeners[first..] {
            (listener.kind, listener.tls) = (ListenerKind::Sentinel, tls);
        }
    }
    listeners.extend(unix);
    ensure!(!listeners.is_empty(), "none of the `bind` addresses exists on this host");
    listeners.extend(bind_gateways(settings)?);
    Ok(listeners)
}

fn bind_port(places: &[Place], mut port: u16, listeners: &mut Vec<Listener>) -> Result<()> {
    for place in places {
        match Listener::bind(SocketAddr::new(place.ip, port)) {
            Ok(listener) => {
                port = listener.address.port();
                listeners.push(listener);
            }
            Err(error) if place.optional && is_absence(&error) => {}
            Err(error) => {
                let advice = advice(&error, place.ip, port);
                return Err(error).context(advice);
            }
        }
    }
    Ok(())
}

impl std::fmt::Display for Listener {
    /// The address as the `ready` line shows it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = match (self.kind, self.tls) {
            (ListenerKind::Resp, false) => "",
            (ListenerKind::Resp, true) => "tls://",
            (ListenerKind::Unix, _) => "unix://",
            (ListenerKind::Sentinel, _) => "sentinel://",
            (ListenerKind::Memcache, false) => "memcache://",
            (ListenerKind::Memcache, true) => "memcaches://",
            (ListenerKind::WebSocket, false) => "ws://",
            (ListenerKind::WebSocket, true) => "wss://",
            (ListenerKind::Sql, _) => "postgresql://",
        };
        match &self.file {
            Some(file) => write!(f, "{scheme}{}", file.path().display()),
            None => write!(f, "{scheme}{}", self.address),
        }
    }
}

impl Listener {
    /// Starts listening, with room for `backlog` connections that wait to be accepted.
    pub(crate) fn listen(&self, backlog: i32) -> Result<()> {
        self.socket
            .listen(backlog)
            .with_context(|| advice_in_use(self.address.ip(), self.address.port()))
    }

    /// Accepts a connection. One on the Unix socket counts as coming from loopback, and is wrapped
    /// like the others: the event loop only polls, reads, writes and closes it.
    pub(super) fn accept(&self) -> io::Result<(mio::net::TcpStream, SocketAddr)> {
        let (socket, peer) = trefoil_platform::accept(&self.socket)?;
        Ok((mio::net::TcpStream::from_std(socket.into()), peer.as_socket().unwrap_or(self.address)))
    }

    fn bind(address: SocketAddr) -> io::Result<Listener> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        // Lets a restarted node bind while the old process's connections are still in TIME_WAIT.
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        let address = socket.local_addr()?.as_socket().unwrap_or(address);
        Ok(Listener { address, tls: false, kind: ListenerKind::Resp, socket, file: None })
    }
}

/// Parses `bind`: a list of this host's addresses or names. `*` means all IPv4 addresses, and `::*`
/// all IPv6 addresses. A leading `-` marks an address as optional.
fn places(text: &str) -> Result<Vec<Place>> {
    let mut places = Vec::new();
    for word in text.split_whitespace() {
        let (optional, name) = match word.strip_prefix('-') {
            Some(name) => (true, name),
            None => (false, word),
        };
        let ip = match name {
            "*" => Ipv4Addr::UNSPECIFIED.into(),
            "::*" => Ipv6Addr::UNSPECIFIED.into(),
            _ => match name.parse() {
                Ok(ip) => ip,
                Err(_) => resolve(name)?,
            },
        };
        places.push(Place { ip, optional });
    }
    if places.is_empty() {
        bail!("`bind` is empty; use 127.0.0.1 for this host only, or * for all interfaces");
    }
    Ok(places)
}

fn resolve(name: &str) -> Result<IpAddr> {
    let found = trefoil_transport::resolver::resolve_own(name, 0).unwrap_or_default();
    let address = found
        .first()
        .with_context(|| format!("`bind {name}`: not an IP address or a resolvable host name"))?;
    Ok(address.ip())
}

/// Whether the error means that this host lacks the address or its address family.
fn is_absence(error: &io::Error) -> bool {
    let unsupported = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    error.kind() == io::ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(unsupported)
}

fn advice(error: &io::Error, ip: IpAddr, port: u16) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => advice_in_use(ip, port),
        io::ErrorKind::AddrNotAvailable => {
            format!("this host has no address {ip}; check --bind against `ip address`")
        }
        io::ErrorKind::PermissionDenied => {
            format!("port {port} is not allowed for this user; choose one above 1023 with --port")
        }
        _ => format!("can't listen on {}", SocketAddr::new(ip, port)),
    }
}

fn advice_in_use(ip: IpAddr, port: u16) -> String {
    format!(
        "port {port} on {ip} is in use; stop the process using it (see `ss -ltnp sport = \
         :{port}`) or choose another with --port"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_takes_several_addresses_in_redis_s_spelling() {
        let read = places("127.0.0.1 -::1 * -::*").expect("good addresses");
        let shown: Vec<_> =
            read.iter().map(|place| (place.ip.to_string(), place.optional)).collect();
        let expected = [("127.0.0.1", false), ("::1", true), ("0.0.0.0", false), ("::", true)];
        assert_eq!(shown, expected.map(|(ip, optional)| (ip.to_string(), optional)));
        assert!(places(" ").is_err());
        assert!(places("no/such/host").is_err());
    }

    #[test]
    fn a_port_in_use_is_reported_with_advice() {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        let first = Listener::bind(SocketAddr::new(loopback, 0)).expect("a free port");
        first.listen(1).expect("it is ours");
        let again = Listener::bind(first.address).err().expect("it is taken");
        assert!(advice(&again, loopback, first.address.port()).contains("--port"));
    }
}
