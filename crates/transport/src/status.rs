//! Status links: after the handshake, the listener sends one RESP3 value and closes the connection.
//! Level links carry one value in each direction, the dialer's first. Clock links carry many.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Token};
use trefoil_cluster::state::PeerAddress;
use trefoil_wire::resp::client::{ReplyDecoder, Value};

use super::{Connector, LinkError, LinkKind, PeerStream, locate, write_some};
use crate::socket::Transport;

/// Far above the report of a cluster with the most members.
const REPORT_BYTES_MAX: usize = 4 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because one thread answers all peers.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The peer address at which replication last reached a leader.
pub fn leader_address(connector: &Connector) -> Option<String> {
    connector.leader_address().map(|(host, address)| format!("{host}:{}", address.port()))
}

/// Fetches the report of the node at a peer address. Blocks.
pub fn fetch(connector: &Connector, address: &str) -> Result<Value, String> {
    let mut stream = dial(connector, address, LinkKind::Status).map_err(|it| it.to_string())?;
    receive(&mut stream).map_err(|error| error.to_string())
}

/// Connects to the node at a peer address. Blocks.
pub fn dial(connector: &Connector, address: &str, kind: LinkKind) -> Result<PeerStream, LinkError> {
    let address = address.parse::<PeerAddress>();
    let address = address.map_err(|error| LinkError::Unreachable(error.to_string()))?;
    let mut failure = LinkError::Unreachable("the host name does not resolve".into());
    for endpoint in locate(&address.host(), address.port())? {
        match connector.dial(&address.host(), endpoint, kind) {
            Ok(stream) => return Ok(stream),
            // A refusal says more than another address of the host that nothing listens on.
            Err(error) if matches!(failure, LinkError::Unreachable(_)) => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

/// Reads one value. Blocks.
pub fn receive(stream: &mut PeerStream) -> io::Result<Value> {
    receive_up_to(stream, REPORT_BYTES_MAX)
}

/// Like [`receive`], for a value of up to `bytes_max`.
pub fn receive_up_to(
    PeerStream { transport, unread, .. }: &mut PeerStream,
    bytes_max: usize,
) -> io::Result<Value> {
    let mut buffer = vec![0; 64 << 10];
    let mut decoder = ReplyDecoder::default();
    retry(transport, Interest::READABLE, READ_TIMEOUT, |transport| {
        loop {
            if let Some((report, used)) = decoder.decode(unread).map_err(io::Error::other)? {
                unread.drain(..used);
                return Ok(report);
            }
            match transport.read(&mut buffer)? {
                0 => return Err(io::Error::other("it closed the connection")),
                count if unread.len() + count > bytes_max => {
                    return Err(io::Error::other("its report is too long"));
                }
                count => unread.extend_from_slice(&buffer[..count]),
            }
        }
    })
}

/// Sends an encoded report. Blocks.
pub fn send(mut stream: PeerStream, report: &[u8]) -> io::Result<()> {
    write(&mut stream, report)
}

/// Like [`send`], but keeps the connection.
pub fn write(stream: &mut PeerStream, mut report: &[u8]) -> io::Result<()> {
    retry(&mut stream.transport, Interest::WRITABLE, WRITE_TIMEOUT, |transport| {
        report = &report[write_some(transport, report)?..];
        match report.is_empty() && !transport.has_buffered_output() {
            true => Ok(()),
            false => Err(ErrorKind::WouldBlock.into()),
        }
    })
}

/// Repeats `step` whenever the socket is ready, until it no longer would block.
fn retry<T>(
    transport: &mut Transport,
    interest: Interest,
    timeout: Duration,
    mut step: impl FnMut(&mut Transport) -> io::Result<T>,
) -> io::Result<T> {
    let (mut poll, deadline) = (Poll::new()?, Instant::now() + timeout);
    poll.registry().register(transport.stream_mut(), Token(0), interest)?;
    loop {
        let waited = match step(transport) {
            Ok(value) => return poll.registry().deregister(transport.stream_mut()).map(|()| value),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let left = deadline.checked_duration_since(Instant::now());
                poll.poll(&mut Events::with_capacity(1), Some(left.ok_or(ErrorKind::TimedOut)?))
            }
            Err(error) => Err(error),
        };
        if let Some(error) = waited.err().filter(|error| error.kind() != ErrorKind::Interrupted) {
            return Err(error);
        }
    }
}
