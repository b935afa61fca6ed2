//! Finds the operating system user who owns the other end of a TCP connection on this host.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use socket2::{Socket, Type};

/// The kernel reports this id for every user that is not mapped into the reader's user namespace.
const OVERFLOW_UID: u32 = 65_534;
const ESTABLISHED: u8 = 1;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The length of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The offsets of the fields of `inet_diag_msg` in a reply.
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// The two addresses of a connection, as this process sees them.
#[derive(Clone, Copy, Debug)]
struct Ends {
    local: SocketAddr,
    remote: SocketAddr,
}

impl Ends {
    /// Asks the kernel for the one socket (sock_diag(7)). Fails if it is gone, or if the kernel or
    /// a sandbox does not offer that interface.
    fn owner_by_netlink(self) -> Option<Option<u32>> {
        let family =
            if self.remote.ip().to_canonical().is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let mut request = Vec::from(REQUEST_BYTES.to_ne_bytes());
        request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        request.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
        // The sequence number and the sender.
        request.extend([0; 8]);
        // The extensions, padding, and a mask of all states.
        request.extend([family as u8, libc::IPPROTO_TCP as u8, 0, 0, 0xff, 0xff, 0xff, 0xff]);
        request.extend([self.remote, self.local].iter().flat_map(|end| end.port().to_be_bytes()));
        for end in [self.remote, self.local] {
            match end.ip().to_canonical() {
                IpAddr::V4(ip) => request.extend(ip.octets().into_iter().chain([0; 12])),
                IpAddr::V6(ip) => request.extend(ip.octets()),
            }
        }
        // Any interface, and no cookie.
        request.extend([0; 4].into_iter().chain([0xff; 8]));
        let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
        let mut socket =
            Socket::new(libc::AF_NETLINK.into(), Type::DGRAM.nonblocking(), protocol).ok()?;
        // The kernel queues its reply before `send` returns.
        socket.send(&request).ok()?;
        let mut reply = [0; 1024];
        let len = socket.read(&mut reply).ok()?;
        let is_socket = len >= INODE_AT + 4 && reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
        let number = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| reply[at + index]));
        is_socket.then(|| owner(reply[STATE_AT], number(UID_AT), number(INODE_AT).into()))
    }

    /// Reads the table of all sockets, which takes milliseconds.
    fn owner_by_table(self) -> Option<u32> {
        ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().find_map(|table| {
            let rows = BufReader::with_capacity(64 << 10, File::open(table).ok()?).lines();
            rows.map_while(Result::ok).find_map(|row| self.owner_in(&row))
        })
    }

    /// The owner, if this row of the kernel's table describes the other end.
    fn owner_in(self, row: &str) -> Option<u32> {
        let mut fields = row.split_ascii_whitespace().skip(1);
        let is = |field: &str, expected: SocketAddr| {
            address(field) == Some((expected.ip().to_canonical(), expected.port()))
        };
        if !(is(fields.next()?, self.remote) && is(fields.next()?, self.local)) {
            return None;
        }
        let (state, uid, inode) = (fields.next()?, fields.nth(3)?, fields.nth(1)?);
        owner(u8::from_str_radix(state, 16).ok()?, uid.parse().ok()?, inode.parse().ok()?)
    }
}

/// Whether this process's user owns the other end of its TCP connection.
pub fn is_same_user(local: SocketAddr, remote: SocketAddr) -> bool {
    static HAS_NETLINK: AtomicBool = AtomicBool::new(false);
    let ends = Ends { local, remote };
    let owner = match ends.owner_by_netlink() {
        None if HAS_NETLINK.load(Relaxed) => None,
        None => ends.owner_by_table(),
        Some(owner) => {
            HAS_NETLINK.store(true, Relaxed);
            owner
        }
    };
    owner.is_some_and(|uid| uid == rustix::process::geteuid().as_raw() && uid != OVERFLOW_UID)
}

/// A socket that no process holds has no inode, and is reported as root's.
fn owner(state: u8, uid: u32, inode: u64) -> Option<u32> {
    (state == ESTABLISHED && inode != 0).then_some(uid)
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address is in 32-bit words of the host's byte order.
fn address(field: &str) -> Option<(IpAddr, u16)> {
    let (ip, port) = field.split_once(':')?;
    let word =
        |at: usize| Some(u32::from_str_radix(ip.get(8 * at..8 * at + 8)?, 16).ok()?.to_ne_bytes());
    let ip = match ip.len() {
        8 => IpAddr::from(Ipv4Addr::from(word(0)?)),
        _ => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            Ipv6Addr::from(<[u8; 16]>::try_from(words.as_flattened()).ok()?).to_canonical()
        }
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (accepted, remote) = listener.accept().expect("a connection");
        let ends = Ends { local: accepted.local_addr().expect("connected"), remote };
        let uid = rustix::process::geteuid().as_raw();
        assert_eq!(ends.owner_by_table(), Some(uid));
        assert!(ends.owner_by_netlink().is_none_or(|owner| owner == Some(uid)));
        assert_eq!(is_same_user(ends.local, remote), uid != OVERFLOW_UID);
        drop(client);
        assert_eq!((ends.owner_by_table(), ends.owner_by_netlink().flatten()), (None, None));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn rows_of_both_address_families_are_read() {
        let at = |text: &str| text.parse().expect("an address");
        let ends = Ends { local: at("127.0.0.1:7379"), remote: at("[::ffff:127.0.0.1]:40000") };
        for ip in ["0100007F", "0000000000000000FFFF00000100007F"] {
            let row = |inode| format!("3: {ip}:9C40 {ip}:1CD3 01 0:0 00:0 0 1000 0 {inode} 1");
            assert_eq!(ends.owner_in(&row(77)), Some(1000));
            assert_eq!(ends.owner_in(&row(0)), None);
            assert_eq!(Ends { local: ends.remote, remote: ends.local }.owner_in(&row(77)), None);
        }
    }
}
