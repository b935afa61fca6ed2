//! Parameters that only `trefoil proxy` accepts.

use super::{Parameter, Place, Shape, parameter};
use crate::settings::ProxySettings;

/// The parameters that a node refuses.
pub const PROXY: &[Parameter] = &[
    parameter(
        "cluster",
        Shape::Text,
        Place::Text(|s| &s.proxy.cluster),
        "",
        "Plaintext client addresses of some of the cluster's nodes, as HOST:PORT separated by commas.",
    )
    .at_start(),
    parameter(
        "cluster-peers",
        Shape::Text,
        Place::Text(|s| &s.proxy.cluster_peers),
        "",
        "Like `cluster`, but peer addresses. Use it with peer TLS, or if the nodes have no plaintext \
         client port.",
    )
    .at_start(),
    parameter(
        "fallback",
        Shape::Text,
        Place::Text(|s| &s.proxy.fallback),
        "",
        "Like `cluster`, for a second region. The proxy uses it while its own is evacuated or lost.",
    )
    .at_start(),
    parameter(
        "fallback-peers",
        Shape::Text,
        Place::Text(|s| &s.proxy.fallback_peers),
        "",
        "Like `fallback`, but peer addresses.",
    )
    .at_start(),
    parameter(
        "read-from",
        Shape::Word(ProxySettings::READ_SOURCES),
        Place::Word(|s| &s.proxy.read_from),
        "leader",
        "Whether the proxy sends reads to the leader, or to the nearest follower with session \
         consistency.",
    )
    .at_start(),
];
