//! Parameters for SLOWLOG, COMMANDLOG and latency tracking.

use super::{ANY, Parameter, Place, Shape, YES_NO, parameter};

pub(super) const TIMING: &[Parameter] = &[
    parameter(
        "slowlog-log-slower-than",
        Shape::Integer(-1, ANY),
        Place::Number(|s| &s.timing.slow_log_from_micros),
        "10000",
        "Record commands that take at least this many microseconds in SLOWLOG; 0 records all \
         and -1 none.",
    )
    .also(&["commandlog-execution-slower-than"]),
    parameter(
        "slowlog-max-len",
        Shape::Integer(0, ANY),
        Place::Number(|s| &s.timing.slow_log_len_max),
        "128",
        "Maximum number of SLOWLOG entries.",
    )
    .also(&["commandlog-slow-execution-max-len"]),
    parameter(
        "commandlog-request-larger-than",
        Shape::Integer(-1, ANY),
        Place::Number(|s| &s.timing.large_requests.from_bytes),
        "1048576",
        "Record requests of at least this many bytes in COMMANDLOG; -1 records none.",
    ),
    parameter(
        "commandlog-large-request-max-len",
        Shape::Integer(0, ANY),
        Place::Number(|s| &s.timing.large_requests.len_max),
        "128",
        "Maximum number of large requests in COMMANDLOG.",
    ),
    parameter(
        "commandlog-reply-larger-than",
        Shape::Integer(-1, ANY),
        Place::Number(|s| &s.timing.large_replies.from_bytes),
        "1048576",
        "Record replies of at least this many bytes in COMMANDLOG; -1 records none.",
    ),
    parameter(
        "commandlog-large-reply-max-len",
        Shape::Integer(0, ANY),
        Place::Number(|s| &s.timing.large_replies.len_max),
        "128",
        "Maximum number of large replies in COMMANDLOG.",
    ),
    parameter(
        "latency-monitor-threshold",
        Shape::Integer(0, ANY),
        Place::Number(|s| &s.timing.latency_from_ms),
        "0",
        "Record events that take at least this many milliseconds for LATENCY; 0 disables the \
         monitor.",
    ),
    parameter(
        "latency-tracking",
        YES_NO,
        Place::Flag(|s| &s.timing.tracks_latency),
        "yes",
        "Collect per-command latencies for LATENCY HISTOGRAM and INFO latencystats.",
    ),
    parameter(
        "latency-tracking-info-percentiles",
        Shape::Checked(percentiles),
        Place::Text(|s| &s.timing.percentiles),
        "50 99 99.9",
        "The percentiles that INFO latencystats shows.",
    ),
];

fn percentiles(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    const WRONG: &str =
        "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]";
    let text = std::str::from_utf8(text).map_err(|_| WRONG)?;
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let is_percentile =
        |word: &&str| word.parse::<f64>().is_ok_and(|number| (0.0..=100.0).contains(&number));
    if words.iter().all(is_percentile) { Ok(words.join(" ").into()) } else { Err(WRONG) }
}
