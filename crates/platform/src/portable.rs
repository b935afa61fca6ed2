//! Fallbacks for the calls in `linux`, which documents their contracts. They work on Linux and
//! macOS alike.

use std::ffi::c_int;
use std::fs::{self, File, Permissions};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::AsFd;
use std::os::unix;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mio::{Registry, Token};
use socket2::{SockAddr, SockRef, Socket, TcpKeepalive};

use crate::CpuTime;

/// Whether [`is_same_user`] can recognize a connection of this user.
pub const HAS_SOCKET_OWNERS: bool = false;
pub(crate) const HAS_PROCFS: bool = false;

/// Wakes a poll at a given time, by shortening its timeout.
#[derive(Debug)]
pub struct Timer {
    due: Option<Instant>,
    period: Option<Duration>,
}

impl Timer {
    /// Creates a timer that is not set.
    pub fn register(_: &Registry, _: Token) -> io::Result<Timer> {
        Ok(Timer { due: None, period: None })
    }

    /// Makes it expire after `delay`, and then once in each `period`.
    pub fn set(&mut self, delay: Duration, period: Option<Duration>) -> io::Result<()> {
        *self = Timer { due: Some(Instant::now() + delay), period };
        Ok(())
    }

    /// The timeout for the next poll.
    pub fn limit(&self, timeout: Option<Duration>) -> Option<Duration> {
        let left = self.due.map(|due| due.saturating_duration_since(Instant::now()));
        left.into_iter().chain(timeout).min()
    }

    /// This timer raises no events.
    pub fn on_event(&mut self) -> bool {
        false
    }

    /// Whether it has expired. Several missed periods count as one.
    pub fn after_poll(&mut self) -> bool {
        let now = Instant::now();
        let Some(due) = self.due.filter(|due| *due <= now) else { return false };
        self.due = self.period.map(|period| if due + period > now { due } else { now } + period);
        true
    }
}

/// The owner of a connection is unknown, so it counts as another user.
pub fn is_same_user(_local: SocketAddr, _remote: SocketAddr) -> bool {
    false
}

/// Accepts a connection as a non-blocking socket that child processes do not inherit.
pub fn accept(listener: &Socket) -> io::Result<(Socket, SockAddr)> {
    let (socket, peer) = listener.accept()?;
    socket.set_nonblocking(true)?;
    Ok((socket, peer))
}

/// Ends an idle TCP connection whose peer is silent for about this long. With data in flight, the
/// system's own limit on retransmissions applies.
pub fn set_ack_timeout(stream: &impl AsFd, timeout: Duration) -> io::Result<()> {
    const PROBES: u32 = 3;
    let step = (timeout / (PROBES + 1)).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new().with_time(step).with_interval(step).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Fails, as on older Linux kernels.
pub fn cap_retransmission_timeout(_: &impl AsFd, _cap_ms: c_int) -> io::Result<()> {
    needs_linux("a cap on the retransmission timeout")
}

/// Fails: every Unix socket has a path.
pub fn abstract_address(_name: &str) -> io::Result<unix::net::SocketAddr> {
    needs_linux("an abstract socket")
}

/// Calls `open` with a path to `name` in `dir` that fits into the address of a Unix socket. A long
/// path goes through a symbolic link in a private directory, which exists only during the call.
pub fn with_short_path<T>(
    dir: &Path,
    name: &str,
    open: fn(PathBuf) -> io::Result<T>,
) -> io::Result<T> {
    if unix::net::SocketAddr::from_pathname(dir.join(name)).is_ok() {
        return open(dir.join(name));
    }
    // TMPDIR may itself be too long.
    let private =
        tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir_in("/tmp")?;
    let link = private.path().join("dir");
    unix::fs::symlink(dir.canonicalize()?, &link)?;
    open(link.join(name))
}

/// Fails: there is only one network.
pub fn enter_network_namespace(_: &File) -> io::Result<()> {
    needs_linux("a network namespace")
}

/// Creates a temporary file that is in no directory.
pub fn anonymous_file(_label: &str) -> io::Result<File> {
    tempfile::tempfile()
}

/// Fails, as on a file system without direct I/O.
pub fn enable_direct_io(_: &File) -> io::Result<()> {
    needs_linux("direct I/O")
}

/// Fails: only the kernel decides which pages stay cached.
pub fn evict_pages(_: &File, _offset: u64, _len: Option<NonZeroU64>) -> io::Result<()> {
    needs_linux("eviction from the page cache")
}

/// Does nothing, because a nice value would apply to the whole process.
pub fn set_thread_priority(_nice: i32, _slice: Duration) -> io::Result<()> {
    Ok(())
}

/// The available CPUs, numbered from 0.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    Ok((0..std::thread::available_parallelism()?.get()).collect())
}

/// The time that a thread has waited for a core is unknown.
pub fn run_delay() -> Option<Duration> {
    None
}

/// The bytes that this process has read and written are unknown.
pub fn transferred_bytes() -> Option<u64> {
    None
}

/// The number of this process's open descriptors, or 0 if it is unknown.
pub fn open_descriptors() -> usize {
    fs::read_dir("/dev/fd").map_or(0, Iterator::count)
}

/// The CPU time of this process and of the children that it has waited for.
pub fn cpu_time() -> CpuTime {
    let seconds = |who| {
        // SAFETY: the struct holds only integers, and the call writes one or nothing.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(who, &raw mut usage);
            usage
        };
        [usage.ru_utime, usage.ru_stime].map(|it| it.tv_sec as f64 + it.tv_usec as f64 / 1e6)
    };
    let [user, system] = seconds(libc::RUSAGE_SELF);
    let [user_children, system_children] = seconds(libc::RUSAGE_CHILDREN);
    CpuTime { system, user, system_children, user_children }
}

fn needs_linux<T>(feature: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, format!("{feature} needs Linux")))
}
