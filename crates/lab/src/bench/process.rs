//! What the kernel says about a process.

use anyhow::{Context, Result};

/// Resident memory in bytes.
pub(super) fn resident_bytes(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/status");
    let status = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    Ok(kib.with_context(|| format!("{path} has no VmRSS"))? * 1024.0)
}

/// CPU time of all its living threads so far, in seconds, as fine as the scheduler counts.
pub(super) fn threads_cpu_seconds(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/task");
    let mut nanoseconds = 0.0;
    for entry in std::fs::read_dir(&path).with_context(|| format!("cannot read {path}"))? {
        // A thread that ends between the two readings does not count; servers keep theirs.
        let text = std::fs::read_to_string(entry?.path().join("schedstat")).unwrap_or_default();
        nanoseconds += text.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0.0);
    }
    Ok(nanoseconds / 1e9)
}

/// How many files this process may open; those that we start inherit it.
pub(super) fn open_files_max() -> Result<u64> {
    let limits = std::fs::read_to_string("/proc/self/limits").context("/proc/self/limits")?;
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().nth(3)?.parse().ok());
    soft.context("/proc/self/limits has no number of open files")
}
