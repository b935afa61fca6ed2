//! `primary_conninfo`: libpq's `keyword=value` connection strings.
//!
//! Errors never quote the string, because any part of it may belong to a password.

use std::sync::PoisonError;

use super::put;
use crate::region_map::is_host;
use crate::settings::Settings;

/// Trefoil's default client port, not PostgreSQL's.
const DEFAULT_PORT: u16 = 6379;

/// The parameters that a connection string stands for.
pub(super) fn parse(text: &[u8]) -> Result<Vec<(&'static str, String)>, &'static str> {
    let mut rest =
        str::from_utf8(text).or(Err("the connection string must be UTF-8"))?.trim_start();
    if rest.is_empty() {
        return Ok(vec![("replicaof", String::new())]);
    }
    let (mut host, mut port, mut parameters) = (String::new(), DEFAULT_PORT, Vec::new());
    while !rest.is_empty() {
        let (keyword, after) =
            rest.split_once('=').filter(|(keyword, _)| !keyword.contains("://")).ok_or(
                "expected keyword=value pairs, such as host=db1 port=6379; URIs are not supported",
            )?;
        let (value, after) = value(after.trim_start())?;
        match (keyword.trim_end(), value.as_str()) {
            ("host" | "hostaddr", _) => host = value,
            ("port", _) => port = value.parse().or(Err("port must be one number up to 65535"))?,
            ("user", _) => parameters.push(("masteruser", value)),
            ("password", _) => parameters.push(("masterauth", value)),
            ("application_name" | "dbname", _) | ("sslmode", "disable" | "allow" | "prefer") => {}
            ("sslmode", _) => {
                return Err("sslmode cannot require TLS; set the peer-tls-* parameters instead");
            }
            ("passfile", _) => return Err("passfile is not supported; use masterauth-file"),
            _ => {
                return Err("the supported keywords are host, hostaddr, port, user, password, \
                            application_name, dbname and sslmode");
            }
        }
        rest = after.trim_start();
    }
    if !is_host(&host) || host.contains([',', '/']) {
        return Err("host must be one host name or IP address; for failover, use join");
    }
    parameters.push(("replicaof", format!("{host} {port}")));
    Ok(parameters)
}

/// Reads a bare or single-quoted value with backslash escapes, and returns what follows it.
fn value(text: &str) -> Result<(String, &str), &'static str> {
    let is_quoted = text.starts_with('\'');
    let (mut value, mut chars) = (String::new(), text[usize::from(is_quoted)..].chars());
    loop {
        match chars.next() {
            None if is_quoted => return Err("a quote in the connection string is not closed"),
            Some('\\') => value.extend(chars.next()),
            Some('\'') if is_quoted => break,
            Some(next) if is_quoted || !next.is_whitespace() => value.push(next),
            _ => break,
        }
    }
    Ok((value, chars.as_str()))
}

pub(super) fn store(settings: &Settings, text: &[u8]) {
    for (name, value) in parse(text).unwrap_or_default() {
        put(settings, name, value.as_bytes());
    }
}

/// The connection string of the current leader, without the password.
pub(super) fn load(settings: &Settings) -> String {
    let Some((host, port)) = settings.replication.replicaof() else { return String::new() };
    let user = settings.replication.masteruser.read().unwrap_or_else(PoisonError::into_inner);
    let user = String::from_utf8_lossy(&user).replace('\\', r"\\").replace('\'', r"\'");
    let user = if user.is_empty() { user } else { format!(" user='{user}'") };
    format!("host={host} port={port}{user}")
}
