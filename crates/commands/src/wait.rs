//! Support for blocking commands such as BLPOP, which wait for an element to arrive.
//!
//! A handler never blocks. If it finds no data, it records what it would wait for in
//! [`crate::Call::wait`] and writes the reply for clients that cannot block. The caller may run it
//! again once one of its keys holds a suitable value.

use trefoil_store::Kind;

use crate::error::CommandError;
use crate::numbers::parse_f64;

const NEGATIVE: CommandError = CommandError::Other("ERR timeout is negative");
const OUT_OF_RANGE: CommandError = CommandError::Other("ERR timeout is out of range");

/// What a command waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    /// The command can proceed once one of its keys holds a value of this type.
    pub kind: Kind,
    /// The timeout in milliseconds, or `None` to wait indefinitely.
    pub timeout_ms: Option<u64>,
}

impl Wait {
    /// Parses a timeout in seconds.
    pub(crate) fn parse(timeout: &[u8], now_ms: u64, kind: Kind) -> Result<Wait, CommandError> {
        let seconds = parse_seconds(timeout)
            .ok_or(CommandError::Other("ERR timeout is not a float or out of range"))?;
        let millis = (seconds * 1_000.0).ceil();
        if millis >= i64::MAX as f64 {
            return Err(OUT_OF_RANGE);
        }
        if millis < 0.0 {
            return Err(NEGATIVE);
        }
        Wait::lasting(now_ms, millis as u64, kind)
    }

    /// Parses a timeout in whole milliseconds.
    pub(crate) fn parse_ms(timeout: &[u8], now_ms: u64, kind: Kind) -> Result<Wait, CommandError> {
        let millis = crate::numbers::parse_i64(timeout)
            .ok_or(CommandError::Other("ERR timeout is not an integer or out of range"))?;
        Wait::lasting(now_ms, u64::try_from(millis).map_err(|_| NEGATIVE)?, kind)
    }

    fn lasting(now_ms: u64, millis: u64, kind: Kind) -> Result<Wait, CommandError> {
        let until_ms = now_ms.saturating_add(millis);
        if i64::try_from(until_ms).is_err() {
            return Err(OUT_OF_RANGE);
        }
        Ok(Wait { kind, timeout_ms: Some(millis).filter(|&millis| millis > 0) })
    }
}

/// Parses a timeout in seconds. Like Redis, this accepts C-style hexadecimal, such as `0x10`.
fn parse_seconds(text: &[u8]) -> Option<f64> {
    let Some(digits) = text.strip_prefix(b"0x").or_else(|| text.strip_prefix(b"0X")) else {
        return parse_f64(text);
    };
    let digits = std::str::from_utf8(digits).ok()?;
    u64::from_str_radix(digits, 16).ok().map(|seconds| seconds as f64)
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn timeouts_are_read_as_redis_reads_them() {
        let mut server = Server::new();
        for (timeout, expected) in [
            ("0", "*-1"),
            ("0.001", "*-1"),
            (".5", "*-1"),
            ("9e15", "*-1"),
            ("-0.0001", "*-1"),
            ("-1", "-ERR timeout is negative"),
            ("x", "-ERR timeout is not a float or out of range"),
            ("nan", "-ERR timeout is not a float or out of range"),
            ("inf", "-ERR timeout is out of range"),
            ("1e400", "-ERR timeout is out of range"),
            ("9223372036854775", "-ERR timeout is out of range"),
            ("0x7FFFFFFFFFFFFFFF", "-ERR timeout is out of range"),
            ("0x1", "*-1"),
            ("0x", "-ERR timeout is not a float or out of range"),
        ] {
            server.check(&[(&format!("BLPOP a {timeout}"), expected)]);
        }
    }
}
