//! Parameters for bootstrap, announced client addresses and secret files.

use super::{Parameter, Place, Shape, YES_NO, parameter};
use crate::settings::{NetworkSettings, PresentationSettings, is_node_name};
use crate::version::{REDIS_VERSION, check_redis_version};

pub(super) const DISCOVERY: &[Parameter] = &[
    parameter(
        "bootstrap-expect",
        Shape::Integer(0, 64),
        Place::Number(|s| &s.network.bootstrap_expect),
        "0",
        "Number of nodes that form a new cluster, for a `join` name that resolves to all of them; \
         0 means the number of `join` addresses.",
    )
    .at_start(),
    parameter(
        "cluster-name",
        Shape::Checked(cluster_name),
        Place::Text(|s| &s.network.cluster_name),
        "",
        "Name of this node's cluster. Nodes with different names refuse each other, and a new node \
         or proxy joins only a cluster with its own name.",
    ),
    parameter(
        "node-name",
        Shape::Checked(node_name),
        Place::Text(|s| &s.network.node_name),
        "",
        "This node's name in status output and commands; empty means the host name. A new node \
         replaces a dead member that was given the same name.",
    )
    .at_start(),
    parameter(
        "rejoin-after-removal",
        YES_NO,
        Place::Flag(|s| &s.network.rejoins_after_removal),
        "no",
        "Whether a node that was removed from its cluster sets its files aside at its next start, \
         and joins as a new node. It needs `join`.",
    )
    .at_start(),
    parameter(
        "force-join",
        YES_NO,
        Place::Flag(|s| &s.network.forces_join),
        "no",
        "Whether this node joins a leaderless cluster of `n` nodes although clients make \
         cross-slot calls, which then fail.",
    )
    .at_start(),
    parameter(
        "client-announce",
        Shape::Text,
        Place::Text(|s| &s.network.client_announce),
        "",
        "Address (host or host:port) that a member or follower advertises to clients. Defaults to \
         the peer host if `bind` covers it, and otherwise to an address from `bind`.",
    )
    .at_start(),
    parameter(
        "client-announce-tls-port",
        Shape::Integer(0, 65_535),
        Place::Number(|s| &s.network.client_announce_tls_port),
        "0",
        "Port that a node advertises to TLS clients; 0 means `tls-port`.",
    )
    .at_start(),
    parameter(
        "peer-secret-file",
        Shape::Text,
        Place::Text(|s| &s.network.peer_secret_file),
        "",
        "File that contains `peer-secret`. If neither is set, `TREFOIL_PEER_SECRET` is used.",
    )
    .at_start(),
    parameter(
        "peer-secret-alternate-file",
        Shape::Text,
        Place::Text(|s| &s.network.peer_secret_alternate_file),
        "",
        "File that contains `peer-secret-alternate`. It may be missing or empty.",
    )
    .at_start(),
    parameter(
        "requirepass-file",
        Shape::Text,
        Place::Text(|s| &s.network.requirepass_file),
        "",
        "File that contains `requirepass`. If neither is set, `TREFOIL_REQUIREPASS` is used.",
    )
    .at_start(),
    parameter(
        "requirepass-alternate-file",
        Shape::Text,
        Place::Text(|s| &s.network.requirepass_alternate_file),
        "",
        "File that contains `requirepass-alternate`. It may be missing or empty.",
    )
    .at_start(),
    parameter(
        "masterauth-file",
        Shape::Text,
        Place::Text(|s| &s.network.masterauth_file),
        "",
        "File that contains `masterauth`. If neither is set, `TREFOIL_MASTERAUTH` is used.",
    )
    .at_start(),
    parameter(
        "emulate-topology",
        Shape::Word(PresentationSettings::EMULATIONS),
        Place::Word(|s| &s.presentation.emulation),
        "auto",
        "Answer Redis Cluster and Sentinel discovery on the client port. `auto` does, except with \
         `load-balanced`, and where a client would wrongly choose its cluster mode: on a lone \
         node, outside database 0, and for data from a standalone Redis.",
    ),
    parameter(
        "load-balanced",
        YES_NO,
        Place::Flag(|s| &s.presentation.is_load_balanced),
        "no",
        "Present the node to clients as a writable server without replicas, whatever its role.",
    ),
    parameter(
        "reported-redis-version",
        Shape::Checked(check_redis_version),
        Place::Text(|s| &s.presentation.redis_version),
        REDIS_VERSION,
        "The Redis version that clients and scripts see. It adds or removes no command. Use the \
         same value on all nodes and proxies.",
    )
    .at_start(),
    parameter(
        "outage-errors",
        Shape::Word(PresentationSettings::EMULATIONS),
        Place::Word(|s| &s.presentation.outage_errors),
        "auto",
        "Reply with errors such as MASTERDOWN and UNKNOWN. With `no`, a command waits if it has \
         not run, and otherwise its connection is closed. `auto` does that for connections that \
         have sent a blocking command.",
    ),
    parameter(
        "publish-across-regions",
        Shape::Word(NetworkSettings::PUBLISH_WORDS),
        Place::Word(|s| &s.network.publish_across_regions),
        "auto",
        "In multi-leader mode, also sends the messages that are published in this region to \
         subscribers in the other regions. `auto` is the same as `yes`.",
    ),
];

fn cluster_name(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_/".contains(byte);
    match text.len() <= 253 && text.iter().all(is_allowed) {
        true => Ok(text.to_vec()),
        false => Err("argument must be up to 253 letters, digits, '.', '-', '_' and '/'"),
    }
}

fn node_name(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    match text.is_empty() || is_node_name(text) {
        true => Ok(text.to_vec()),
        false => Err(
            "argument must be up to 63 letters, digits, '.', '-' and '_', and start with a letter or digit",
        ),
    }
}
