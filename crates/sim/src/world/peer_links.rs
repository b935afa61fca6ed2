//! Moves bytes between the replication driver and its sockets, as the server's peer thread does.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use trefoil_log::FaultDisk;
use trefoil_replica::peers::driver::Peers;
use trefoil_replication::single_leader::LinkId;
use trefoil_wire::peer::Credentials;

use super::address::{host_of, ip_of};
use super::{Host, Network, Service, Socket, Thread};

/// A driver that has more to do at once gets this many further turns in one step.
const TURNS_MAX: usize = 16;

/// The replication driver and its connections.
pub(super) struct PeerLinks {
    pub(super) peers: Peers<FaultDisk>,
    links: BTreeMap<LinkId, Link>,
}

struct Link {
    socket: Socket,
    is_dialed: bool,
    has_ended: bool,
}

impl PeerLinks {
    pub(super) fn new(peers: Peers<FaultDisk>) -> PeerLinks {
        PeerLinks { peers, links: BTreeMap::new() }
    }

    pub(super) fn accept(&mut self, socket: Socket, from: Host) {
        if let Some(link) = self.peers.on_accepted(Some(ip_of(from).into()), Credentials::None) {
            socket.watch(Thread::Peers, 0);
            self.links.insert(link, Link { socket, is_dialed: false, has_ended: false });
        }
    }

    /// Runs one turn, and returns the time of the next.
    pub(super) fn step(
        &mut self,
        now_ms: u64,
        network: &Network,
        host: Host,
        write_log: Option<impl FnOnce()>,
    ) -> Option<u64> {
        let is_backed_up = self.read();
        let is_inline = write_log.is_some();
        if self.peers.receive(now_ms)
            && let Some(write_log) = write_log
        {
            write_log();
        }
        self.peers.respond(is_inline);
        for _ in 0..TURNS_MAX {
            if self.peers.deadline().is_none_or(|at_ms| at_ms > now_ms) {
                break;
            }
            self.peers.step(now_ms);
        }
        self.dial(network, host);
        self.write();
        self.peers.deadline().into_iter().chain(is_backed_up.then_some(now_ms + 1)).min()
    }

    /// Takes this thread's turn on another thread, if there is only log to ship. On a busy leader,
    /// that includes the acknowledgements. Their sockets have also woken this thread, for the rest.
    pub(super) fn ship_log_inline(&mut self, now_ms: u64) {
        if self.peers.only_ships_log() {
            if self.peers.lends_links() {
                self.read();
                self.peers.receive_acks_inline(now_ms);
            } else {
                self.peers.ship_log_inline(now_ms);
            }
            self.write();
        }
    }

    /// Returns whether the driver has refused more input on some link.
    fn read(&mut self) -> bool {
        let mut is_backed_up = false;
        for (&id, link) in &mut self.links {
            while !link.has_ended {
                let Some(space) = self.peers.space(id) else {
                    is_backed_up = true;
                    break;
                };
                match link.socket.read(space) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Ok(0) | Err(_) => link.has_ended = true,
                    Ok(count) => self.peers.filled(id, count),
                }
            }
        }
        is_backed_up
    }

    fn dial(&mut self, network: &Network, host: Host) {
        let Some(dial) = self.peers.dial() else { return };
        let Some(to) = host_of(&dial.leader.host) else {
            return self.peers.on_dial_failed("no such host".into());
        };
        if let Some(link) = self.peers.on_dialled(&dial.leader, Credentials::None) {
            let socket = network.connect(host, to, Service::Replication);
            socket.watch(Thread::Peers, 0);
            self.links.insert(link, Link { socket, is_dialed: true, has_ended: false });
        }
    }

    /// Sends the driver's output, and closes the links that have ended.
    fn write(&mut self) {
        self.links.retain(|&id, link| {
            let mut is_open = false;
            if let Some(out) = self.peers.outbound(id) {
                match link.socket.write(out.unsent()) {
                    Ok(count) => out.advance(count),
                    Err(error) => link.has_ended |= error.kind() != ErrorKind::WouldBlock,
                }
                is_open = !(link.has_ended || (out.is_closing() && out.unsent().is_empty()));
                if link.has_ended && link.is_dialed && !out.is_closing() {
                    self.peers.on_dial_failed("it closed the connection".into());
                }
            }
            if !is_open {
                self.peers.on_closed(id);
            }
            is_open
        });
    }
}
