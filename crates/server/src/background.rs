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
    if let Err(error) = trefoil_platform::set_thread_priority(NICE, SLICE) {
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        tracing::warn!("cannot lower the priority of thread {name}: {error}");
    }
}

#[cfg(all(test, target_os = "linux"))]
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
