//! Threads that work beside those that serve clients.

use std::time::Duration;

/// How much less such a thread gets of a busy core. Not much: it may hold what others wait for.
const NICE: i32 = 5;
/// The slices of processor time that it asks for.
const SLICE: Duration = Duration::from_millis(50);

/// The calling thread makes room for others: whoever wakes up gets its core at once.
///
/// Linux lets a thread wait the longer the longer slices it asks for, and promises it no less time for that (EEVDF,
/// since 6.12; Stoica and Abdel-Wahab, "Earliest Eligible Virtual Deadline First", 1995). Before, only the nice value counts.
/// Without this, requests wait until a thread in the background has done a piece of work.
pub(crate) fn make_room_for_others() {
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
    // SAFETY: the attributes are of the size that they say, and only read.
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
            make_room_for_others();
            rustix::process::getpriority_process(None).unwrap()
        });
        assert!(thread.join().unwrap() >= NICE);
    }
}
