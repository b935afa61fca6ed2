//! The addresses of a member. They can change at every start and never identify a node.

use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The longest host name, with its trailing dot (RFC 1035).
const HOST_BYTES_MAX: usize = 254;

/// A peer port and its host. A host name is kept as given and resolved for every connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum PeerAddress {
    /// An IP address and port.
    Ip(SocketAddr),
    /// A host name and port.
    Name(String, u16),
}

/// The text is not `HOST:PORT`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected HOST:PORT, such as db-1:7379, 10.0.0.1:7379 or [fd00::1]:7379")]
pub struct InvalidAddress;

impl PeerAddress {
    /// Parses `HOST` or `HOST:PORT`.
    ///
    /// # Errors
    /// The text has neither form.
    pub fn parse_with_default_port(text: &str, port: u16) -> Result<Self, <Self as FromStr>::Err> {
        format!("{text}:{port}").parse().or_else(|_| text.parse())
    }

    /// The host name or IP address, without brackets.
    #[must_use]
    pub fn host(&self) -> String {
        match self {
            PeerAddress::Ip(address) => address.ip().to_string(),
            PeerAddress::Name(name, _) => name.clone(),
        }
    }

    /// The TCP port.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            PeerAddress::Ip(address) => address.port(),
            PeerAddress::Name(_, port) => *port,
        }
    }
}

impl From<SocketAddr> for PeerAddress {
    fn from(address: SocketAddr) -> PeerAddress {
        PeerAddress::Ip(address)
    }
}

impl<I: Into<IpAddr>> From<(I, u16)> for PeerAddress {
    fn from(address: (I, u16)) -> PeerAddress {
        PeerAddress::Ip(address.into())
    }
}

impl FromStr for PeerAddress {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<PeerAddress, InvalidAddress> {
        if let Ok(address) = text.parse() {
            return Ok(PeerAddress::Ip(address));
        }
        let (host, port) = trefoil_wire::address::split(text).ok_or(InvalidAddress)?;
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok((ip, port).into());
        }
        let is_name = (1..=HOST_BYTES_MAX).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        is_name.then(|| PeerAddress::Name(host.to_ascii_lowercase(), port)).ok_or(InvalidAddress)
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerAddress::Ip(address) => address.fmt(f),
            PeerAddress::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

/// The addresses that a member announces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct Addresses {
    /// The address for other nodes.
    pub peers: PeerAddress,
    /// The host for clients.
    pub client_host: String,
    /// The port for clients; 0 if the member serves none.
    pub client_port: u16,
    /// The port for TLS clients; 0 if there is none.
    pub client_tls_port: u16,
}

impl Addresses {
    /// The TLS port, or the plain port of a member that has none.
    #[must_use]
    pub fn port_for_tls_clients(&self) -> u16 {
        if self.client_tls_port == 0 { self.client_port } else { self.client_tls_port }
    }
}

/// Release 0.1.0 began this record with a `SocketAddr`, which encodes as variant 0 or 1. That tag
/// now serves as the record's version.
#[derive(Serialize, Deserialize)]
enum Encoded {
    OldV4(SocketAddrV4, String, u16),
    OldV6(SocketAddrV6, String, u16),
    Current(PeerAddress, String, u16, u16),
}

impl From<Addresses> for Encoded {
    fn from(it: Addresses) -> Encoded {
        Encoded::Current(it.peers, it.client_host, it.client_port, it.client_tls_port)
    }
}

impl From<Encoded> for Addresses {
    fn from(encoded: Encoded) -> Addresses {
        let (peers, client_host, client_port, client_tls_port) = match encoded {
            Encoded::OldV4(peers, host, port) => (PeerAddress::Ip(peers.into()), host, port, 0),
            Encoded::OldV6(peers, host, port) => (PeerAddress::Ip(peers.into()), host, port, 0),
            Encoded::Current(peers, host, port, tls_port) => (peers, host, port, tls_port),
        };
        Addresses { peers, client_host, client_port, client_tls_port }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_parse_and_print() {
        for text in ["db-1.example:7379", "10.0.0.1:1", "[fd00::1]:7379", "[fe80::1%2]:1"] {
            assert_eq!(text.parse::<PeerAddress>().expect("valid").to_string(), text);
        }
        assert_eq!("fd00::1:7379".parse::<PeerAddress>(), "[fd00::1]:7379".parse());
        let long = format!("{}:1", "a".repeat(HOST_BYTES_MAX + 1));
        for text in ["", "db", ":1", "db:", "db:70000", "a b:1", "a\n:1", "a:1,b:2", &long] {
            assert_eq!(text.parse::<PeerAddress>(), Err(InvalidAddress), "{text:?}");
        }
    }

    #[test]
    fn records_of_release_0_1_0_decode() {
        for text in ["10.0.0.1:7379", "[fd00::1]:7379"] {
            let peers: SocketAddr = text.parse().expect("valid");
            let old = postcard::to_vec(&(peers, "host", 6379_u16)).expect("encodes");
            let mut expected = Addresses {
                peers: peers.into(),
                client_host: "host".into(),
                client_port: 6379,
                client_tls_port: 0,
            };
            assert_eq!(postcard::take_from_bytes(&old), Ok((expected.clone(), &[][..])));
            expected.client_tls_port = 6380;
            let new = postcard::to_vec(&expected).expect("encodes");
            assert_eq!(postcard::from_bytes(&new), Ok(expected));
        }
    }
}
