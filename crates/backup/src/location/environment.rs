//! Reads and checks the environment variables of a store.
//!
//! The library takes them as they are, and fails at each request, without naming the variable, if
//! one does not fit into a URL or a header. No error here quotes a value, which may be a secret.

use std::ffi::{OsStr, OsString};
use std::{env, io};

use reqwest::Url;

/// The endings of the variables that hold a URL.
const URLS: &[&str] = &["_ENDPOINT", "_URL", "_URL_S3", "_URL_STS", "_FULL_URI", "_AUTHORITY_HOST"];
/// Switches, and proxies, whose scheme is optional.
const NOT_URLS: &[&str] = &["_USE_DUALSTACK_ENDPOINT", "_USE_FABRIC_ENDPOINT", "_PROXY_URL"];
/// The same for the names that become part of a URL.
const NAMES: &[&str] = &["_REGION", "_ACCOUNT_NAME", "_TENANT_ID", "_AUTHORITY_ID"];
/// The same for credentials that are sent in a header.
const HEADERS: &[&str] = &["_ACCESS_KEY_ID", "_TOKEN"];
/// JSON and PEM.
const MULTI_LINE: &[&str] = &["_SERVICE_ACCOUNT_KEY", "_PROXY_CA_CERTIFICATE"];

/// A variable that is set, without surrounding white space.
pub(super) struct Variable<K> {
    pub(super) name: String,
    /// The library's name for it.
    pub(super) key: K,
    pub(super) value: String,
}

/// Removes the white space and byte order mark that `echo` or an editor leaves around a value.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}')
}

/// A variable's trimmed value. As in the AWS tools, an empty variable counts as unset.
pub(super) fn get(name: &str) -> Option<OsString> {
    let value = env::var_os(name)?;
    Some(value.to_str().map(|it| trim(it).into()).unwrap_or(value)).filter(|it| !it.is_empty())
}

/// The variables that start with `prefix` and that the library knows, after those in `others`.
/// Later ones take precedence.
pub(super) fn read<K: std::str::FromStr>(
    prefix: &str,
    others: &[&str],
) -> io::Result<Vec<Variable<K>>> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let names = others.iter().map(|&it| it.into()).chain(names.filter(|it| it.starts_with(prefix)));
    let mut variables = Vec::new();
    for name in names {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), get(&name)) {
            let value = check(&name, &value).map_err(|rule| invalid(&name, rule))?.into();
            variables.push(Variable { name, key, value });
        }
    }
    Ok(variables)
}

/// Checks variables that a library reads by itself, which therefore cannot be trimmed.
pub(super) fn check_untrimmed(names: &[&str]) -> io::Result<()> {
    let is_padded = |value: String| value != trim(&value) || value.contains(char::is_control);
    match names.iter().find(|name| env::var(name).is_ok_and(is_padded)) {
        Some(name) => Err(invalid(name, "have no line break, and no white space around its value")),
        None => Ok(()),
    }
}

fn invalid(name: &str, rule: &str) -> io::Error {
    io::Error::other(format!("the environment variable {name} must {rule}"))
}

/// Returns the value, or the rule that it breaks.
fn check<'a>(name: &str, value: &'a OsStr) -> Result<&'a str, &'static str> {
    let value = value.to_str().ok_or("be valid UTF-8")?;
    let is_among = |endings: &[&str]| endings.iter().any(|it| name.ends_with(it));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    if value.contains(char::is_control) && !is_among(MULTI_LINE) {
        Err("hold its value on one line")
    } else if is_among(HEADERS) && !value.is_ascii() {
        Err("have only ASCII characters")
    } else if is_among(URLS) && !is_among(NOT_URLS) && !is_url(value) {
        Err("be a URL that starts with https:// or http://, without quotes or spaces")
    } else if name.ends_with("_RELATIVE_URI") && !(value.starts_with('/') && fits_url(value)) {
        Err("be a path that starts with a slash, without quotes or spaces")
    } else if is_among(NAMES) && !value.bytes().all(is_name) {
        Err("be a name of letters, digits and dashes, without quotes or spaces")
    } else {
        Ok(value)
    }
}

fn is_url(text: &str) -> bool {
    // The parser would add missing slashes and skip extra ones, but requests use the text as it is.
    let has_host = text.split_once("://").is_some_and(|(_, rest)| !rest.starts_with('/'));
    let is_http = Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    has_host && is_http && fits_url(text)
}

fn fits_url(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && !br#""<>\^`{|}"#.contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_no_request_can_carry_are_refused() {
        let urls = ["host:9000", "10.0.0.1:9000", "http:host", "http:///a", "\"http://a\""];
        let urls =
            [&urls[..], &["http://a b", "http://a:port", "http://${HOST}", "s3://a"]].concat();
        for (name, valid, invalid) in [
            ("AWS_ENDPOINT", "http://[::1]:9000/", &urls[..]),
            ("AWS_ENDPOINT_URL_STS", " https://sts.example\r\n", &urls),
            ("GOOGLE_BASE_URL", "https://a/b", &urls),
            ("AZURE_AUTHORITY_HOST", "https://a", &urls),
            ("AWS_USE_DUALSTACK_ENDPOINT", "true", &[]),
            ("AWS_DEFAULT_REGION", "\u{feff}eu-west-1\n", &["'eu'", "eu # why", "eu\nus"]),
            ("AZURE_STORAGE_ACCOUNT_NAME", "account", &["a/b"]),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/id", &["v2", "/a b"]),
            ("AWS_SESSION_TOKEN", "a+b/c= d\n", &["wrapped\nbase64", "“quoted”"]),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", "{\n}\n", &[]),
        ] {
            assert!(check(name, trim(valid).as_ref()).is_ok(), "{name}");
            for value in invalid {
                assert!(check(name, value.as_ref()).is_err(), "{name}={value}");
            }
        }
    }
}
