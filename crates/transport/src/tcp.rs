//! TCP helpers: the options of connections between nodes, accept errors and local addresses.

use std::ffi::c_int;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::SockRef;

/// The lowest cap that Linux accepts.
const RETRANSMIT_WITHIN_MS: c_int = 1_000;
/// Unacknowledged data ends the connection after this time, as it does by default on Linux. If it
/// were not set, Linux would derive the limit from the capped retransmission timeout and give up
/// after 15 seconds, which can be less than `repl-timeout`.
const GIVE_UP_AFTER: Duration = Duration::from_secs(924);

/// Disables Nagle's algorithm, and makes the kernel retransmit lost data at least once a second.
///
/// Without the cap, the sender doubles its retransmission timeout after each loss (RFC 6298, 5.5).
/// A link that was down for some seconds then stays silent for as long again after it recovers, and
/// writes that need its acknowledgements wait. Linux before 6.15 does not support the cap. Errors
/// are ignored, because they only affect latency.
pub fn tune(stream: &impl AsFd) {
    let _ = SockRef::from(stream).set_tcp_nodelay(true);
    let _ = trefoil_platform::set_ack_timeout(stream, GIVE_UP_AFTER);
    let _ = trefoil_platform::cap_retransmission_timeout(stream, RETRANSMIT_WITHIN_MS);
}

/// Whether accepting fails because descriptors or memory have run out.
pub fn is_resource_exhaustion(error: &std::io::Error) -> bool {
    use rustix::io::Errno;
    [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM]
        .iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Whether an address belongs to this host.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let has_it = |all: Vec<if_addrs::Interface>| all.iter().any(|it| it.ip() == ip);
    ip.is_loopback() || ip.is_unspecified() || if_addrs::get_if_addrs().is_ok_and(has_it)
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn a_tuned_socket_has_no_delay_and_a_long_timeout() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        tune(&socket);
        assert!(socket.tcp_nodelay().unwrap());
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(GIVE_UP_AFTER));
    }
}
