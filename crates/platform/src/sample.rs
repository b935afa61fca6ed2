//! Measures the CPU time and memory of another process through /proc.
//!
//! The scheduler's per-thread counters have nanosecond resolution, but omit threads that have
//! exited. The process's counter includes those threads, but counts clock ticks of 10 ms. The
//! per-thread sum is used unless the process's counter shows that it missed some time.

use std::collections::BTreeMap;
use std::{fs, io};

/// A sample of a process's CPU time and memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessSample {
    /// The CPU time of each live thread, in nanoseconds. Empty if the kernel does not report it.
    threads: BTreeMap<u32, u64>,
    /// The CPU time of the whole process, including exited threads, in clock ticks.
    ticks: u64,
    /// The resident set size.
    pub rss_bytes: u64,
}

impl ProcessSample {
    /// Reads the state of process `pid`.
    pub fn take(pid: u32) -> io::Result<Self> {
        if !crate::HAS_PROCFS {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has /proc"));
        }
        read_sample(pid)
    }

    /// The number of live threads.
    pub fn thread_count(&self) -> usize {
        self.threads.len()
    }
}

fn read_sample(pid: u32) -> io::Result<ProcessSample> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mut threads = BTreeMap::new();
    for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
        let entry = entry?;
        let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        match fs::read_to_string(entry.path().join("schedstat")) {
            Ok(text) => {
                let on_cpu = first_number(&text)
                    .ok_or_else(|| io::Error::other("cannot parse schedstat"))?;
                threads.insert(id, on_cpu);
            }
            // The thread has exited, or the kernel was built without scheduler statistics.
            Err(err) if err.kind() == io::ErrorKind::NotFound => {}
            Err(err) if err.raw_os_error() == Some(libc::ESRCH) => {}
            Err(err) => return Err(err),
        }
    }
    Ok(ProcessSample {
        threads,
        ticks: ticks(&stat).ok_or_else(|| io::Error::other("cannot parse stat"))?,
        rss_bytes: rss_bytes(&status).ok_or_else(|| io::Error::other("status has no VmRSS"))?,
    })
}

/// CPU time between two samples, in nanoseconds; `tick_ns` is the length of a clock tick.
pub fn spent_ns(from: &ProcessSample, to: &ProcessSample, tick_ns: u64) -> u64 {
    let by_ticks = to.ticks.saturating_sub(from.ticks) * tick_ns;
    let by_threads = to
        .threads
        .iter()
        .map(|(id, end)| end.saturating_sub(from.threads.get(id).copied().unwrap_or(0)))
        .sum();
    // Both tick samples are rounded down, so allow for two ticks of error.
    if by_ticks > by_threads + 2 * tick_ns { by_ticks } else { by_threads }
}

/// The length of a clock tick, in nanoseconds.
pub fn tick_ns() -> u64 {
    1_000_000_000 / rustix::param::clock_ticks_per_second().max(1)
}

fn first_number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

/// The sum of user and system ticks in /proc/PID/stat. The command name may contain spaces and
/// parentheses, so fields are counted from the last closing parenthesis.
fn ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn rss_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(first_number(line)? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(threads: &[(u32, u64)], ticks: u64) -> ProcessSample {
        ProcessSample { threads: threads.iter().copied().collect(), ticks, rss_bytes: 0 }
    }

    const TICK_NS: u64 = 10_000_000;

    #[test]
    fn threads_that_start_while_measuring_count_in_full() {
        let from = sample(&[(1, 1_000)], 0);
        let to = sample(&[(1, 5_000), (2, 700)], 0);
        assert_eq!(spent_ns(&from, &to, TICK_NS), 4_700);
    }

    #[test]
    fn threads_that_ended_are_found_in_the_process_figure() {
        let from = sample(&[(1, 0), (2, 0)], 100);
        let to = sample(&[(1, 50_000_000)], 150);
        assert_eq!(spent_ns(&from, &to, TICK_NS), 500_000_000);
    }

    #[test]
    fn strange_command_names_do_not_shift_the_fields() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 4194560 100 0 0 0 31 11 0 0 20 0 1 0 100 0 0";
        assert_eq!(ticks(stat), Some(42));
        assert_eq!(ticks("7 (a"), None);
    }

    #[test]
    fn resident_memory_is_read_in_kibibytes() {
        assert_eq!(rss_bytes("Name:\tx\nVmRSS:\t   12 kB\n"), Some(12 * 1024));
    }

    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn this_process_can_be_sampled_and_a_missing_one_cannot() {
        let sample = ProcessSample::take(std::process::id()).expect("our own /proc entry");
        assert!(sample.rss_bytes > 0);
        let fault = ProcessSample::take(u32::MAX).expect_err("no such process");
        assert_eq!(fault.kind(), io::ErrorKind::NotFound);
    }
}
