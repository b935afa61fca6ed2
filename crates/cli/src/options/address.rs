//! Parses the ways to name a node: `HOST`, `HOST:PORT` and a Redis URL.
//!
//! No error quotes its input, which may contain a password.

use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;
use trefoil_status::text::split_address;

const INVALID: &str = "invalid address; expected HOST, HOST:PORT or \
                       redis[s]://[[USER]:PASSWORD@]HOST[:PORT], with a port from 1 to 65535";

/// The long options that an address stands for, with their values.
type Options = Vec<(&'static str, Option<String>)>;

/// Whether a URL asks for TLS, and its text after the scheme.
fn split_scheme(text: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    match scheme.to_ascii_lowercase().as_str() {
        "redis" | "valkey" => Some((false, rest)),
        "rediss" | "valkeys" => Some((true, rest)),
        _ => None,
    }
}

pub(super) fn is_url(text: &str) -> bool {
    split_scheme(text).is_some()
}

/// Whether a word is recognizable as an address without an option before it.
pub(super) fn is_address(text: &str) -> bool {
    is_url(text) || split_address(text).is_some()
}

/// Converts an address to long options.
pub(super) fn options(text: &str) -> Result<Options, &'static str> {
    let Some((is_tls, rest)) = split_scheme(text) else { return host_and_port(text) };
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    if rest.contains(['?', '#']) {
        return Err("the URL cannot have parameters; use options such as --tls-ca-cert-file");
    }
    let (address, db) = rest.split_once('/').unwrap_or((rest, ""));
    if !db.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(INVALID);
    }
    let mut options = host_and_port(address)?;
    // As in redis-cli, a login without a colon is a password.
    let (user, password) = login.split_once(':').unwrap_or(("", login));
    for (name, value) in [("user", user), ("password", password), ("db", db)] {
        let value = percent_decode_str(value).decode_utf8();
        let value = value.map_err(|_| "the URL's login is not UTF-8; write a % in it as %25")?;
        options.extend((!value.is_empty()).then(|| (name, Some(value.into_owned()))));
    }
    options.extend(is_tls.then_some(("tls", None)));
    Ok(options)
}

fn host_and_port(text: &str) -> Result<Options, &'static str> {
    let is_host = |host: &str| {
        let without_zone = host.split_once('%').map_or(host, |(address, _)| address);
        let is_name = !host.is_empty() && !host.contains([':', '/', '@', '[', ']', ',', ' ']);
        is_name || without_zone.parse::<Ipv6Addr>().is_ok()
    };
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    if is_host(bare) {
        return Ok(vec![("host", Some(bare.into()))]);
    }
    let (host, port) = split_address(text).filter(|(host, _)| is_host(host)).ok_or(INVALID)?;
    Ok(vec![("host", Some(host.into())), ("port", Some(port.to_string()))])
}

/// Hides the login in a word that an error is about to quote.
pub(super) fn redact(word: &str) -> String {
    match word.rsplit_once('@') {
        Some((before, host)) if before.contains(':') => {
            let kept = before.find("://").map(|at| at + 3);
            let kept = kept.or_else(|| Some(before.strip_prefix("--")?.find('=')? + 3));
            format!("{}***@{host}", &before[..kept.unwrap_or(0)])
        }
        _ => word.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_combination_of_delimiters_panics_or_shows_a_password() {
        let parts = ["", "redis://", "--", "=", ":", "@", "/", "[", "]", "%", "7", "\u{e9}"];
        for number in 0..parts.len().pow(4) {
            let text =
                [0, 1, 2, 3].map(|at| parts[number / parts.len().pow(at) % parts.len()]).concat();
            assert!(options(&text).iter().all(|options| options[0].0 == "host"), "{text}");
            assert!(redact(&text).ends_with(text.rsplit('@').next().unwrap_or_default()));
            assert_eq!(redact(&format!("redis://user:{text}@db")), "redis://***@db");
        }
    }
}
