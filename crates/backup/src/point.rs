//! Restore points, and how operators write them.

use jiff::{Span, Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, Hlc, Lsn, Position};

/// A record of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Point {
    /// The record's epoch and LSN.
    pub position: Position,
    /// The record's timestamp.
    #[serde(with = "HlcNumber")]
    pub hlc: Hlc,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Hlc")]
struct HlcNumber(u64);

/// The state that an operator asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The newest state in the location.
    Latest,
    /// The state after all writes up to this timestamp.
    Time(Hlc),
    /// The state after a record. Without an epoch, the newest epoch that has the LSN is meant.
    After(Option<Epoch>, Lsn),
    /// The state before a record.
    Before(Option<Epoch>, Lsn),
}

impl Target {
    /// The state at the end of a Unix millisecond.
    #[must_use]
    pub fn at_ms(unix_ms: u64) -> Target {
        Target::Time(Hlc(Hlc::from_millis(unix_ms + 1).0 - 1))
    }

    /// Parses a position as `trefoil backup log` prints it: `EPOCH:LSN`, `LSN` or `@TIMESTAMP`.
    ///
    /// # Errors
    /// The text is none of these.
    pub fn after(text: &str) -> Result<Target, &'static str> {
        let number = |digits: &str| {
            digits.parse().or(Err("expected a position from `trefoil backup log`, such as 2:1500"))
        };
        Ok(match (text.strip_prefix('@'), text.split_once(':')) {
            (Some(hlc), _) => Target::Time(Hlc(number(hlc)?)),
            (_, Some((epoch, lsn))) => {
                Target::After(Some(Epoch(number(epoch)?)), Lsn(number(lsn)?))
            }
            _ => Target::After(None, Lsn(number(text)?)),
        })
    }

    /// Like [`Target::after`], but excludes the record at that position.
    ///
    /// # Errors
    /// The text is no position.
    pub fn before(text: &str) -> Result<Target, &'static str> {
        Ok(match Target::after(text)? {
            Target::Time(hlc) => Target::Time(Hlc(hlc.0.saturating_sub(1))),
            Target::After(epoch, lsn) => Target::Before(epoch, lsn),
            other => other,
        })
    }
}

/// Formats a position as `EPOCH:LSN`.
#[must_use]
pub fn format_position(position: Position) -> String {
    format!("{}:{}", position.epoch.0, position.lsn.0)
}

/// Formats Unix milliseconds as RFC 3339 in UTC.
#[must_use]
pub fn format_time(unix_ms: u64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or(Timestamp::MAX))
}

/// The node's time in Unix milliseconds; in a tool, the system clock.
#[must_use]
pub fn now_ms() -> u64 {
    trefoil_replica::control::clock::now_ms()
}

/// Parses an RFC 3339 time, or an age such as `10m` or `7 days ago`, into Unix milliseconds.
///
/// # Errors
/// The text is neither, could be a time of day, has no UTC offset, or is outside the years 1970
/// to 6000.
pub fn parse_time(text: &str) -> Result<u64, &'static str> {
    // The library reads 09:00:00 as nine hours, and the sign of +10m would be lost.
    let by_age = || {
        if text.contains(':') || text.starts_with('+') {
            return None;
        }
        let age = text.parse::<Span>().ok()?.abs();
        Some(Timestamp::now().to_zoned_datetime(TimeZone::UTC).checked_sub(age).ok()?.timestamp())
    };
    let time = text.parse::<Timestamp>().ok().or_else(by_age);
    time.and_then(|time| u64::try_from(time.as_millisecond()).ok())
        .filter(|unix_ms| *unix_ms < 1 << 47)
        .ok_or("expected a time with its date and UTC offset, such as 2030-01-31T14:05:00Z, or an age such as 10m or 7d")
}

/// Like [`parse_time`], for the start of the period that pruning keeps.
///
/// # Errors
/// The text is no time, is in the future, or has the unit `m`, which may be meant as months.
pub fn parse_cutoff(text: &str) -> Result<u64, &'static str> {
    let cutoff_ms = parse_time(text)?;
    if text.split(|it: char| !it.is_ascii_alphabetic()).any(|unit| unit.eq_ignore_ascii_case("m")) {
        return Err("the unit m is ambiguous; write minutes or months, as in 6months");
    }
    if cutoff_ms > now_ms() {
        return Err("that time is in the future; to keep only the latest state, use 0s");
    }
    Ok(cutoff_ms)
}
