//! Reads a process's CPU time, sleeps, memory and limits from the kernel.

use std::collections::BTreeMap;
use std::ffi::OsString;

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `PF_KTHREAD` in a process's flags.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// Fields of /proc/PID/stat.
#[derive(Debug, PartialEq)]
pub(super) struct Stat {
    /// User and system CPU time of all threads, including those that have ended.
    pub(super) own_seconds: f64,
    /// The same for the children that it has waited for.
    pub(super) children_seconds: f64,
    pub(super) is_kernel_thread: bool,
}

impl Stat {
    pub(super) fn of(pid: u32) -> Result<Stat> {
        let path = format!("/proc/{pid}/stat");
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Stat::parse(&text).with_context(|| format!("cannot parse {path}"))
    }

    fn parse(text: &str) -> Option<Stat> {
        // The name may contain spaces and parentheses. Field 3 of proc(5) follows it.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Stat {
            own_seconds: seconds(field(14)? + field(15)?),
            children_seconds: seconds(field(16)? + field(17)?),
            is_kernel_thread: field(9)? & KERNEL_THREAD != 0,
        })
    }
}

/// Measures the CPU time of a process more finely than in clock ticks.
pub(super) struct CpuTimer {
    pid: u32,
    thread_nanoseconds: BTreeMap<OsString, u64>,
    process_seconds: f64,
}

impl CpuTimer {
    pub(super) fn start(pid: u32) -> Result<CpuTimer> {
        let process_seconds = Stat::of(pid)?.own_seconds;
        let thread_nanoseconds =
            of_each_thread(pid, "schedstat", |text| text.split(' ').next()?.parse().ok())?;
        Ok(CpuTimer { pid, thread_nanoseconds, process_seconds })
    }

    /// The CPU time since the start. The threads' counters omit threads that have ended, so the
    /// process's counter is used if it is larger by more than its rounding.
    pub(super) fn seconds(&self) -> Result<f64> {
        let now = CpuTimer::start(self.pid)?;
        let fine = growth(&self.thread_nanoseconds, &now.thread_nanoseconds);
        let (fine, coarse) = (fine as f64 / 1e9, now.process_seconds - self.process_seconds);
        Ok(if coarse > fine + seconds(2) { coarse } else { fine })
    }
}

/// Counts how often the threads of a process go to sleep: their voluntary context switches.
pub(super) struct SleepCounter {
    pid: u32,
    thread_sleeps: BTreeMap<OsString, u64>,
}

impl SleepCounter {
    pub(super) fn start(pid: u32) -> Result<SleepCounter> {
        let thread_sleeps = of_each_thread(pid, "status", |text| {
            let line = text.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
            line?.trim().parse().ok()
        })?;
        ensure!(!thread_sleeps.is_empty(), "/proc/{pid}/task has no counts of context switches");
        Ok(SleepCounter { pid, thread_sleeps })
    }

    /// The sleeps since the start, without those of threads that have ended.
    pub(super) fn sleeps(&self) -> Result<f64> {
        Ok(growth(&self.thread_sleeps, &SleepCounter::start(self.pid)?.thread_sleeps) as f64)
    }
}

/// Reads a counter from a file in /proc/PID/task/TID, by thread id.
fn of_each_thread(
    pid: u32,
    file: &str,
    parse: impl Fn(&str) -> Option<u64>,
) -> Result<BTreeMap<OsString, u64>> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    // A thread may end at any time.
    let counters = threads.filter_map(|thread| {
        let text = std::fs::read_to_string(thread.path().join(file)).ok()?;
        Some((thread.file_name(), parse(&text)?))
    });
    Ok(counters.collect())
}

/// The sum by which the counters of threads have grown. A new thread counts from 0.
fn growth(before: &BTreeMap<OsString, u64>, after: &BTreeMap<OsString, u64>) -> u64 {
    let earlier = |thread| before.get(thread).copied().unwrap_or(0);
    after.iter().map(|(thread, count)| count.saturating_sub(earlier(thread))).sum()
}

/// Converts clock ticks to seconds.
pub(super) fn seconds(ticks: u64) -> f64 {
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// Reads a size from a file such as /proc/meminfo, which gives it in KiB.
pub(super) fn bytes_in(path: &str, field: &str) -> Result<f64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    Ok(kib.with_context(|| format!("{path} has no {field}"))? * 1024.0)
}

/// This process's limit on open files, which its children inherit.
pub(super) fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises that limit to the hard limit. The usual 1,024 are too few for the idle connections.
pub(super) fn raise_open_files_limit() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("cannot raise the limit on open files")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_shift_the_fields() {
        let stat = Stat::parse("7 (a) b (c)) S 1 7 7 0 -1 2129984 100 0 0 0 31 11 5 3 20 0 1");
        let (own_seconds, children_seconds) = (seconds(42), seconds(8));
        assert_eq!(stat, Some(Stat { own_seconds, children_seconds, is_kernel_thread: true }));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
    }
}
