//! The calls that only Linux offers. `portable` has a fallback with the same signature for each.

mod owner;

use std::ffi::c_int;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::fs::{Advice, MemfdFlags, OFlags, fadvise, fcntl_setfl, memfd_create};
use rustix::thread::{CpuSet, LinkNameSpaceType, move_into_link_name_space, sched_getaffinity};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use socket2::{SockAddr, SockRef, Socket};

use crate::CpuTime;

pub use owner::is_same_user;

/// Whether [`is_same_user`] can recognize a connection of this user.
pub const HAS_SOCKET_OWNERS: bool = true;
pub(crate) const HAS_PROCFS: bool = true;

/// Wakes a poll at a given time.
///
/// Pass each poll's timeout through [`Timer::limit`]. Afterwards, call [`Timer::on_event`] if its
/// token was reported, and [`Timer::after_poll`] in any case. One of them reports an expiry.
///
/// This is a timerfd. It is more precise than epoll's timeout, for which the kernel would also
/// start and cancel a timer in every poll that sleeps.
#[derive(Debug)]
pub struct Timer(OwnedFd);

impl Timer {
    /// Creates a timer that is not set.
    pub fn register(registry: &Registry, token: Token) -> io::Result<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        registry.register(&mut SourceFd(&timer.as_raw_fd()), token, Interest::READABLE)?;
        Ok(Timer(timer))
    }

    /// Makes it expire after `delay`, which must not be zero, and then once in each `period`.
    pub fn set(&mut self, delay: Duration, period: Option<Duration>) -> io::Result<()> {
        let time = |duration| Timespec::try_from(duration).map_err(io::Error::other);
        let times =
            Itimerspec { it_interval: time(period.unwrap_or_default())?, it_value: time(delay)? };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &times)?;
        Ok(())
    }

    /// The timeout for the next poll.
    #[inline]
    pub fn limit(&self, timeout: Option<Duration>) -> Option<Duration> {
        timeout
    }

    /// Whether it has expired. The kernel restarts a periodic timer only with this read.
    pub fn on_event(&mut self) -> bool {
        rustix::io::read(&self.0, &mut [0u8; 8]).is_ok()
    }

    /// Whether it has expired without an event.
    #[inline]
    pub fn after_poll(&mut self) -> bool {
        false
    }
}

/// Accepts a connection as a non-blocking socket that child processes do not inherit.
pub fn accept(listener: &Socket) -> io::Result<(Socket, SockAddr)> {
    listener.accept4(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK)
}

/// Ends a TCP connection whose data stays unacknowledged for this long.
pub fn set_ack_timeout(stream: &impl AsFd, timeout: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

/// Caps TCP's retransmission timeout. Fails before Linux 6.15.
pub fn cap_retransmission_timeout(stream: &impl AsFd, cap_ms: c_int) -> io::Result<()> {
    /// From linux/tcp.h.
    const TCP_RTO_MAX_MS: c_int = 44;
    let socket = stream.as_fd().as_raw_fd();
    let (value, size) = ((&raw const cap_ms).cast(), size_of::<c_int>() as libc::socklen_t);
    // SAFETY: the socket is open while it is borrowed, and `value` points to `size` bytes that are
    // only read.
    let status =
        unsafe { libc::setsockopt(socket, libc::IPPROTO_TCP, TCP_RTO_MAX_MS, value, size) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The address of a Unix socket in the abstract namespace.
pub fn abstract_address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Calls `open` with a path to `name` in `dir` that fits into the address of a Unix socket.
pub fn with_short_path<T>(
    dir: &Path,
    name: &str,
    open: fn(PathBuf) -> io::Result<T>,
) -> io::Result<T> {
    let dir = File::open(dir)?;
    open(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd()).into())
}

/// Moves the calling thread into a network namespace.
pub fn enter_network_namespace(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Creates a file that is in no directory. Its label appears only in diagnostics.
pub fn anonymous_file(label: &str) -> io::Result<File> {
    Ok(memfd_create(label, MemfdFlags::CLOEXEC)?.into())
}

/// Makes reads bypass the page cache. They must then be aligned.
pub fn enable_direct_io(file: &File) -> io::Result<()> {
    Ok(fcntl_setfl(file, OFlags::DIRECT)?)
}

/// Drops clean pages from the page cache: `len` bytes, or the rest of the file.
pub fn evict_pages(file: &File, offset: u64, len: Option<NonZeroU64>) -> io::Result<()> {
    Ok(fadvise(file, offset, len, Advice::DontNeed)?)
}

/// Sets the calling thread's nice value, and the time slice that it requests.
pub fn set_thread_priority(nice: i32, slice: Duration) -> io::Result<()> {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_OTHER as u32,
        sched_flags: 0,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: slice.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    let (this_thread, no_flags) = (0, 0);
    // SAFETY: `attributes.size` is the size of the struct, and the kernel only reads it.
    let status = unsafe {
        libc::syscall(libc::SYS_sched_setattr, this_thread, &raw const attributes, no_flags)
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The CPUs on which the calling thread may run.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    let allowed = sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect())
}

/// How long the calling thread has waited for a core in all. Some kernels do not report it.
pub fn run_delay() -> Option<Duration> {
    let text = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

/// The bytes that this process has read and written, if the kernel counts them.
pub fn transferred_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/io").ok()?;
    let field = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    Some(field("rchar: ")? + field("wchar: ")?)
}

/// The number of this process's open descriptors, or 0 if it is unknown.
pub fn open_descriptors() -> usize {
    fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)
}

/// The CPU time of this process and of the children that it has waited for.
pub fn cpu_time() -> CpuTime {
    /// The kernel's ABI fixes this.
    const TICKS_PER_SECOND: f64 = 100.0;
    /// Column 0 is the state, which follows the name.
    const FIRST_COLUMN: usize = 11;
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name is in parentheses, and may contain any character.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut columns = after_name.split_whitespace().skip(FIRST_COLUMN);
    let [user, system, user_children, system_children] = std::array::from_fn(|_| {
        columns.next().and_then(|ticks| ticks.parse().ok()).unwrap_or(0.0) / TICKS_PER_SECOND
    });
    CpuTime { system, user, system_children, user_children }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ack_timeout_is_independent_of_the_retransmission_cap() {
        let socket = Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        set_ack_timeout(&socket, Duration::from_secs(924)).unwrap();
        _ = cap_retransmission_timeout(&socket, 1_000);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(924)));
    }
}
