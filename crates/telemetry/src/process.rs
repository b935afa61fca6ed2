//! Process statistics from `/proc`. They are zero where it does not exist.

use std::fs;

/// The clock ticks per second in /proc, which the kernel's ABI fixes.
const TICKS_PER_SECOND: f64 = 100.0;
/// The columns of /proc/self/stat with the user and system time of this process, and then of the
/// children that it has waited for. Column 0 is the state, which follows the name.
const TIMES: std::ops::Range<usize> = 11..15;

/// CPU time, in seconds.
#[derive(Clone, Copy, Default)]
pub struct Cpu {
    /// System time of this process.
    pub system: f64,
    /// User time of this process.
    pub user: f64,
    /// System time of child processes.
    pub system_children: f64,
    /// User time of child processes.
    pub user_children: f64,
}

/// Reads this process's CPU time from `/proc`.
pub fn cpu() -> Cpu {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name is in parentheses, and may contain any character.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let columns: Vec<&str> = after_name.split_whitespace().collect();
    let seconds = |at: usize| {
        let ticks: Option<f64> = columns.get(at).and_then(|ticks| ticks.parse().ok());
        ticks.unwrap_or(0.0) / TICKS_PER_SECOND
    };
    let [user, system, user_children, system_children] =
        std::array::from_fn(|i| seconds(TIMES.start + i));
    Cpu { system, user, system_children, user_children }
}

/// The resident set size of this process, in bytes.
pub fn resident_bytes() -> u64 {
    kilobytes("/proc/self/status", "VmRSS:")
}

/// The part of [`resident_bytes`] that no file backs, so that the kernel cannot drop it.
pub fn anonymous_bytes() -> u64 {
    kilobytes("/proc/self/status", "RssAnon:")
}

/// The host's total RAM, in bytes.
pub fn total_bytes() -> u64 {
    kilobytes("/proc/meminfo", "MemTotal:")
}

/// The kernel's name and release.
pub fn kernel() -> String {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{} {} {}", std::env::consts::OS, release.trim(), std::env::consts::ARCH)
}

fn kilobytes(path: &str, field: &str) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    number.unwrap_or(0) * 1024
}
