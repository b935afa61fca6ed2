//! Formats sizes and durations, alike in problems and in the cluster status.

/// Formats a size in powers of 1,024, in which limits such as `maxmemory 100mb` are set. The
/// console's `format.js` gives the same text.
#[must_use]
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if count < 1_024 {
        return format!("{count} B");
    }
    let power = (count.ilog(1_024) as usize).min(UNITS.len());
    // Formatting would round a tie to even, and JavaScript rounds it up.
    let tenths = ((u128::from(count) * 20) >> (10 * power)).div_ceil(2);
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[power - 1])
}

/// Formats a duration given in milliseconds.
#[must_use]
pub fn span(ms: u64) -> String {
    let (seconds, minutes, hours) = (ms / 1_000, ms / 60_000, ms / 3_600_000);
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..10_000 => format!("{}.{} s", seconds, ms % 1_000 / 100),
        10_000..120_000 => format!("{seconds} s"),
        120_000..7_200_000 => format!("{minutes} min"),
        7_200_000..172_800_000 => format!("{hours} h {} min", minutes % 60),
        _ => format!("{} d {} h", hours / 24, hours % 24),
    }
}
