//! Lowers the scheduling priority of background threads below that of threads that serve clients.

use std::time::Duration;

/// The nice value of a background thread. It is moderate, because the thread may hold a lock that
/// other threads wait for.
const NICE: i32 = 5;
/// The scheduler time slice that a background thread requests.
const SLICE: Duration = Duration::from_millis(50);

/// Lowers the calling thread's priority, so that a thread that wakes up preempts it at once.
///
/// Since Linux 6.12, a thread that requests longer time slices waits longer for a core, but gets no
/// less CPU time overall (EEVDF; Stoica and Abdel-Wahab, "Earliest Eligible Virtual Deadline
/// First", 1995). Earlier kernels use only the nice value. Without this call, client requests would
/// wait for a background thread to finish its current piece of work.
pub(crate) fn lower_thread_priority() {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_OTHER as u32,
        sched_flags: 0,
        sched_nice: NICE,
        sched_priority: 0,
        sched_runtime: SLICE.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    let (this_thread, no_flags) = (0, 0);
    // SAFETY: `attributes.size` is the size of the struct, and the kernel only reads it.
    let refused = unsafe {
        libc::syscall(libc::SYS_sched_setattr, this_thread, &raw const attributes, no_flags)
    } != 0;
    if refused {
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        let error = std::io::Error::last_os_error();
        tracing::warn!("cannot lower the priority of thread {name}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_background_thread_has_a_lower_priority() {
        let thread = std::thread::spawn(|| {
            lower_thread_priority();
            rustix::process::getpriority_process(None).unwrap()
        });
        assert!(thread.join().unwrap() >= NICE);
    }
}
