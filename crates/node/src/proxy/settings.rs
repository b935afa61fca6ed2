//! The parameters that a proxy accepts. It refuses the others, because they would have no effect.

use std::sync::RwLock;

use trefoil_config::settings::Settings;

use super::{Contact, Seeds};
use crate::auth::read;

/// Besides these, a proxy accepts its own parameters.
const PARAMETERS: &[&str] = &[
    "bind",
    "port",
    "unixsocket",
    "unixsocketperm",
    "tcp-backlog",
    "tcp-keepalive",
    "protected-mode",
    "tls-port",
    "tls-cert-file",
    "tls-key-file",
    "tls-ca-cert-file",
    "tls-auth-clients",
    "threads",
    "requirepass",
    "requirepass-file",
    "requirepass-alternate",
    "requirepass-alternate-file",
    "aclfile",
    "acllog-max-len",
    "acl-pubsub-default",
    "maxclients",
    "maxmemory-clients",
    "cgroup-limits",
    "timeout",
    "client-query-buffer-limit",
    "client-output-buffer-limit",
    "proto-max-bulk-len",
    "databases",
    "cluster-name",
    "peer-secret",
    "peer-secret-file",
    "peer-secret-alternate",
    "peer-secret-alternate-file",
    "peer-tls-cert-file",
    "peer-tls-key-file",
    "peer-tls-ca-cert-file",
    "masterauth",
    "masterauth-file",
    "masteruser",
    "zone",
    "availability-zone",
    "forward-timeout",
    "leader-wait",
    "outage-errors",
    "reported-redis-version",
    "default-consistency",
    "session-scope",
    "tracking-table-max-keys",
    "notify-keyspace-events",
    "loglevel",
    "logfile",
    "log-format",
    "daemonize",
    "supervised",
    "pidfile",
];

/// The settings that make a node behave as a proxy.
const FIXED: &[(&[u8], &[u8])] = &[
    (b"persistence", b"no"),
    (b"peer", b"off"),
    (b"session-wait", b"0"),
    (b"shard-routing", b"forward"),
    (b"load-balanced", b"yes"),
];

/// Whether a proxy accepts the parameter from every source. It takes `http` only from a flag or a
/// file, because a node that shares its environment needs the address in `TREFOIL_HTTP`.
#[must_use]
pub fn has_parameter(name: &str) -> bool {
    PARAMETERS.contains(&name) || trefoil_config::PROXY.iter().any(|it| it.name == name)
}

/// Checks and completes a proxy's settings. Returns the addresses at which it looks for its
/// cluster.
///
/// # Errors
/// A parameter is missing, invalid or not for a proxy.
pub fn configure(settings: &Settings) -> Result<Seeds, String> {
    let mut given = trefoil_config::all().map(|it| it.name).filter(|it| settings.is_given(it));
    if let Some(name) = given.find(|name| !has_parameter(name) && *name != "http") {
        return Err(format!("--{name} has no effect on a proxy; set it on the cluster's nodes"));
    }
    let proxy = &settings.proxy;
    let own = contacts(settings, "cluster", [&proxy.cluster, &proxy.cluster_peers])?;
    let fallback = contacts(settings, "fallback", [&proxy.fallback, &proxy.fallback_peers])?;
    if own.is_empty() {
        return Err("a proxy needs --cluster HOST:PORT,... with some of the cluster's nodes".into());
    }
    if let Some(both) = fallback.iter().find(|it| own.contains(it)) {
        return Err(format!("{both} is in --cluster, but --fallback must list another region"));
    }
    trefoil_config::put(settings, FIXED).expect("the fixed values are valid");
    if !settings.is_given("http") {
        // The default address belongs to the host's node.
        trefoil_config::put(settings, &[(b"http", b"off")]).expect("`off` is valid");
    }
    Ok(Seeds { own, fallback })
}

/// The addresses in `--FLAG` and `--FLAG-peers`.
fn contacts(
    settings: &Settings,
    flag: &str,
    [clients, peers]: [&RwLock<Vec<u8>>; 2],
) -> Result<Vec<Contact>, String> {
    let mut seeds = parse(flag, clients, Contact::Client)?;
    if !seeds.is_empty() && settings.is_given("peer-tls-cert-file") {
        return Err(format!(
            "--{flag} asks for the nodes' peer ports in plaintext; with peer TLS, give their peer \
             addresses in --{flag}-peers instead"
        ));
    }
    seeds.extend(parse(&format!("{flag}-peers"), peers, Contact::Peer)?);
    Ok(seeds)
}

/// Fails if a node was given a parameter of `trefoil proxy`.
///
/// # Errors
/// The text names the parameter.
pub fn refuse_on_node(settings: &Settings) -> Result<(), String> {
    match trefoil_config::PROXY.iter().map(|it| it.name).find(|name| settings.is_given(name)) {
        Some(name) => Err(format!(
            "--{name} is a parameter of `trefoil proxy`; a node finds its cluster with --join"
        )),
        None => Ok(()),
    }
}

fn parse(
    flag: &str,
    list: &RwLock<Vec<u8>>,
    contact: fn(trefoil_cluster::state::PeerAddress) -> Contact,
) -> Result<Vec<Contact>, String> {
    let list = String::from_utf8_lossy(&read(list)).replace(',', " ");
    let invalid = |word| format!("--{flag} {word}: expected HOST:PORT");
    list.split_whitespace().map(|it| it.parse().map(contact).map_err(|_| invalid(it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accepted_parameters_exist_under_these_names() {
        for name in PARAMETERS {
            assert_eq!(trefoil_config::find(name.as_bytes()).map(|it| it.name), Some(*name));
        }
    }
}
