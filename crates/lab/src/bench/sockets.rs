//! Counts what nodes send to each other, from the kernel's counters for each TCP connection.
//!
//! /proc does not have these counters, so they come from `ss`. Unlike the fields of INFO, they
//! cover every kind of link, and mean the same in every release.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::Result;
use xtask::workspace;

use super::servers::Running;

/// Data that was sent, including retransmissions.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Sent {
    /// TCP segments that carried data.
    pub(super) segments: u64,
    /// Their payload.
    pub(super) bytes: u64,
}

/// One end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Socket {
    pid: u32,
    local_port: u16,
    remote_port: u16,
}

/// The counters of the established connections on loopback, at one moment.
pub(super) struct Sockets(BTreeMap<Socket, Sent>);

impl Sockets {
    pub(super) fn read() -> Result<Sockets> {
        let mut ss = Command::new("ss");
        ss.args(["--tcp", "--info", "--numeric", "--processes", "--no-header", "--oneline"]);
        ss.args(["state", "established", "src", "127.0.0.1"]);
        Ok(Sockets(workspace::output_of(&mut ss)?.lines().filter_map(parse).collect()))
    }

    /// The data that a node has sent since `earlier`, except to its clients. A connection that has
    /// closed meanwhile is missed.
    pub(super) fn sent_to_peers(&self, earlier: &Sockets, node: &Running) -> Sent {
        let mut total = Sent::default();
        for (socket, sent) in &self.0 {
            if socket.pid == node.pid() && socket.local_port != node.port {
                let before = earlier.0.get(socket).copied().unwrap_or_default();
                total.segments += sent.segments.saturating_sub(before.segments);
                total.bytes += sent.bytes.saturating_sub(before.bytes);
            }
        }
        total
    }
}

/// Parses a line of `ss`, which omits counters that are 0. Returns `None` if it names no process.
fn parse(line: &str) -> Option<(Socket, Sent)> {
    let number = |name: &str| line.split_once(name)?.1.split([' ', ',']).next()?.parse().ok();
    // The lengths of the two queues come first.
    let mut addresses = line.split_whitespace().skip(2);
    let mut port = || addresses.next()?.rsplit_once(':')?.1.parse().ok();
    let pid = u32::try_from(number(",pid=")?).ok()?;
    let socket = Socket { pid, local_port: port()?, remote_port: port()? };
    let segments = number(" data_segs_out:").unwrap_or(0);
    Some((socket, Sent { segments, bytes: number(" bytes_sent:").unwrap_or(0) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_with_data_count_and_missing_counters_are_zero() {
        let start = "0  54  127.0.0.1:499  127.0.0.1:632 users:((\"trefoil\",pid=137,fd=36)) cubic";
        let socket = Socket { pid: 137, local_port: 499, remote_port: 632 };
        let busy = format!("{start} bytes_sent:628 bytes_acked:575 segs_out:14 data_segs_out:11");
        assert_eq!(parse(&busy), Some((socket, Sent { segments: 11, bytes: 628 })));
        assert_eq!(parse(&format!("{start} segs_out:2")), Some((socket, Sent::default())));
        assert_eq!(parse("0 0 127.0.0.1:499 127.0.0.1:632 cubic bytes_sent:628"), None);
    }
}
