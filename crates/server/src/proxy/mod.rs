//! The threads at both ends of proxy links (docs/formats/proxy.md). The decisions are in
//! `trefoil_node::proxy`.

mod answer;
mod watch;

use std::io;

use trefoil_transport::{PeerStream, status as link};

pub(crate) use answer::answer_proxies;
pub(crate) use watch::Watcher;

/// The dialer's request for the next report.
const POLL: &[u8] = b"poll";
/// The dialer's request for all published messages from now on.
const MESSAGES: &[u8] = b"messages";
/// The largest piece of the message stream.
const PIECE_BYTES: usize = 256 << 10;
/// A report can hold all ACL users.
const REPORT_BYTES_MAX: usize = 256 << 20;

fn send(stream: &mut PeerStream, bytes: &[u8]) -> io::Result<()> {
    link::write(stream, &[format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat())
}

fn receive(stream: &mut PeerStream) -> io::Result<Vec<u8>> {
    let value = link::receive_up_to(stream, REPORT_BYTES_MAX)?;
    value.as_bytes().map(<[u8]>::to_vec).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
