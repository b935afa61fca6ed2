//! Parameters of the memcached listener and of cache mode.

use super::{Parameter, Place, Shape, YES_NO, parameter};

pub(super) const MEMCACHE: &[Parameter] = &[
    parameter(
        "memcache",
        Shape::Text,
        Place::Text(|s| &s.memcache.addresses),
        "off",
        "Addresses for memcached clients, as HOST:PORT or as a port on 127.0.0.1; or `off`.",
    )
    .at_start(),
    parameter(
        "memcache-tls",
        Shape::Switch("no", "auto"),
        Place::Flag(|s| &s.memcache.follows_tls),
        "auto",
        "With `auto`, memcached clients must use TLS if `tls-port` is set.",
    )
    .at_start(),
    parameter(
        "memcache-item-size-max",
        Shape::Memory(1 << 10, 512 << 20),
        Place::Number(|s| &s.memcache.item_size_max),
        "1048576",
        "The largest item that a memcached client may store: its key and value, plus 59 bytes.",
    )
    .at_start(),
    parameter(
        "persistence",
        YES_NO,
        Place::Flag(|s| &s.memcache.persistence),
        "yes",
        "With `no`, the node is a pure cache: it uses no data directory and cannot replicate.",
    )
    .at_start(),
];
