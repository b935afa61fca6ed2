//! The clock, boot id, memory statistics and preallocation of Linux.

use std::fs::{self, File};
use std::io;
use std::ops::RangeInclusive;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

/// The open file limit to request if there is no hard limit.
pub const OPEN_FILES_MAX: u64 = 1 << 20;
/// Ports that the system, by default, does not give to outgoing connections. Those get 32768 to
/// 60999.
pub const LISTENER_PORTS: RangeInclusive<u16> = 61_000..=65_535;
/// The system call behind the event loops.
pub const MULTIPLEXING_API: &str = "epoll";
/// The errors with which a read reports a damaged disk or file system.
pub const MEDIA_ERRORS: &[Errno] = &[Errno::IO, Errno::BADMSG, Errno::UCLEAN];

/// The suffix for jemalloc's options that turns transparent huge pages off.
#[macro_export]
macro_rules! no_huge_pages {
    () => {
        ",thp:never"
    };
}

/// A monotonic clock that keeps running while the machine is suspended.
#[inline]
pub fn uptime_us() -> i64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec * 1_000_000 + now.tv_nsec / 1_000
}

/// Identifies the origin of [`uptime_us`]: the machine's start, and the time namespace.
pub fn uptime_origin() -> Option<String> {
    let id = boot_id()?;
    let offsets = fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    Some(id.split_whitespace().chain(offsets.split_whitespace()).collect::<Vec<_>>().join("/"))
}

/// The id that the kernel gives to the current boot of the machine.
pub fn boot_id() -> Option<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned()).filter(|id| !id.is_empty())
}

/// Allocates blocks so that the file is at least `size` bytes long. Returns false if the file
/// system cannot do that.
pub fn preallocate(file: &File, size: u64) -> io::Result<bool> {
    match fallocate(file, FallocateFlags::empty(), 0, size) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The resident set size of this process, or 0 if it is unknown.
pub fn resident_bytes() -> u64 {
    size_field("/proc/self/status", "VmRSS:")
}

/// The part of [`resident_bytes`] that no file backs, so that the kernel cannot drop it.
pub fn anonymous_bytes() -> u64 {
    size_field("/proc/self/status", "RssAnon:")
}

/// The host's total RAM, or 0 if it is unknown.
pub fn machine_bytes() -> u64 {
    size_field("/proc/meminfo", "MemTotal:")
}

fn size_field(path: &str, field: &str) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kibibytes.unwrap_or(0) * 1024
}
