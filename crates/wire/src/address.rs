//! Addresses as text: `HOST:PORT`, with an IPv6 address in brackets.
//!
//! Neither function validates or resolves the host.

/// Joins a host and a port. An IPv6 address gets brackets, unless it has them.
#[must_use]
pub fn join(host: &str, port: u16) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Returns the host, without brackets, and the port, which may be 0.
///
/// The brackets are optional, because Redis writes IPv6 addresses without them.
#[must_use]
pub fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_and_brackets_are_optional() {
        for (host, port, text) in [
            ("db-1", 0, "db-1:0"),
            ("127.0.0.1", 1, "127.0.0.1:1"),
            ("::1", 2, "[::1]:2"),
            ("fe80::1%eth0", 3, "[fe80::1%eth0]:3"),
        ] {
            assert_eq!(join(host, port), text);
            assert_eq!(split(text), Some((host, port)));
            assert_eq!(split(&format!("{host}:{port}")), Some((host, port)));
        }
        assert_eq!(join("[::1]", 2), "[::1]:2");
        for invalid in ["", "x", "x:", "x:70000", "[::1]"] {
            assert_eq!(split(invalid), None, "{invalid}");
        }
    }
}
