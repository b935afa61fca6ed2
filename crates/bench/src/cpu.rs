//! Measures the CPU time of this thread, and of a local server process.

use anyhow::Context;
use rustix::time::{ClockId, clock_gettime};
use trefoil_platform::sample::ProcessSample;

/// CPU time of the calling thread, in nanoseconds.
pub(crate) fn thread_cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000_000
        + u64::try_from(time.tv_nsec).unwrap_or(0)
}

/// Reads the state of the server's process.
pub(crate) fn sample_server(pid: u32) -> anyhow::Result<ProcessSample> {
    ProcessSample::take(pid).with_context(|| {
        format!("--server-pid {pid}: cannot read /proc/{pid}. Does the process run on this machine, under your user?")
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_missing_process_is_explained() {
        let fault = super::sample_server(u32::MAX).expect_err("no such process");
        assert!(fault.to_string().contains("--server-pid"), "{fault}");
    }
}
