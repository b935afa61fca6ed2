//! The clock, boot id, memory statistics and preallocation of macOS.

use std::ffi::CStr;
use std::fs::File;
use std::ops::RangeInclusive;
use std::os::fd::AsRawFd as _;
use std::{io, mem, ptr};

use rustix::io::Errno;

/// The open file limit to request if there is no hard limit: `OPEN_MAX`.
pub const OPEN_FILES_MAX: u64 = 10_240;
/// Ports that the system, by default, does not give to outgoing connections. Those get 49152 and
/// above.
pub const LISTENER_PORTS: RangeInclusive<u16> = 44_000..=49_151;
/// The system call behind the event loops.
pub const MULTIPLEXING_API: &str = "kqueue";
/// The errors with which a read reports a damaged disk or file system.
pub const MEDIA_ERRORS: &[Errno] = &[Errno::IO, Errno::BADMSG];

/// Empty: there are no transparent huge pages, and jemalloc would warn about the option.
#[macro_export]
macro_rules! no_huge_pages {
    () => {
        ""
    };
}

/// A monotonic clock that keeps running while the machine sleeps, unlike that of `Instant`.
#[inline]
pub fn uptime_us() -> i64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one `timespec`.
    let status = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_RAW, &raw mut now) };
    assert_eq!(status, 0, "cannot read the monotonic clock");
    now.tv_sec * 1_000_000 + now.tv_nsec / 1_000
}

/// Identifies the origin of [`uptime_us`], which is the machine's start.
pub fn uptime_origin() -> Option<String> {
    boot_id()
}

/// The id that the kernel gives to the current boot of the machine.
pub fn boot_id() -> Option<String> {
    let bytes = sysctl::<64>(c"kern.bootsessionuuid")?;
    let id = CStr::from_bytes_until_nul(&bytes).ok()?.to_str().ok()?;
    Some(id.to_owned()).filter(|id| !id.is_empty())
}

/// Allocates blocks so that the file is at least `size` bytes long. Returns false if the file
/// system cannot do that.
pub fn preallocate(file: &File, size: u64) -> io::Result<bool> {
    // The `fallocate` that rustix emulates here would truncate a longer file.
    let Some(missing @ 1..) = size.checked_sub(file.metadata()?.len()) else { return Ok(true) };
    let mut request = libc::fstore_t {
        fst_flags: libc::F_ALLOCATEALL,
        fst_posmode: libc::F_PEOFPOSMODE,
        fst_offset: 0,
        fst_length: missing.try_into().map_err(|_| Errno::FBIG)?,
        fst_bytesalloc: 0,
    };
    // SAFETY: the file is open while it is borrowed, and the call updates one `fstore_t`.
    if unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PREALLOCATE, &raw mut request) } == -1 {
        let error = io::Error::last_os_error();
        return if error.raw_os_error() == Some(libc::ENOTSUP) { Ok(false) } else { Err(error) };
    }
    file.set_len(size).map(|()| true)
}

/// The resident set size of this process, or 0 if it is unknown.
pub fn resident_bytes() -> u64 {
    usage().ri_resident_size
}

/// The memory of this process that the kernel cannot drop.
pub fn anonymous_bytes() -> u64 {
    usage().ri_phys_footprint
}

/// The host's total RAM, or 0 if it is unknown.
pub fn machine_bytes() -> u64 {
    sysctl(c"hw.memsize").map_or(0, u64::from_ne_bytes)
}

fn usage() -> libc::rusage_info_v0 {
    // SAFETY: the struct holds only integers, and the call writes one of this version or nothing.
    unsafe {
        let mut usage: libc::rusage_info_v0 = mem::zeroed();
        libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, (&raw mut usage).cast());
        usage
    }
}

/// Reads a kernel variable of at most `N` bytes.
fn sysctl<const N: usize>(name: &CStr) -> Option<[u8; N]> {
    let (mut value, mut len) = ([0; N], N);
    let into = value.as_mut_ptr().cast();
    // SAFETY: `name` is a C string, and the call writes at most `len` bytes.
    let status =
        unsafe { libc::sysctlbyname(name.as_ptr(), into, &raw mut len, ptr::null_mut(), 0) };
    (status == 0).then_some(value)
}
