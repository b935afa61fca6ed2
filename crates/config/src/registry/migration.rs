//! Parameters for migrating from Redis or Valkey.

use super::{Parameter, Place, Shape, YES_NO, parameter};

pub(super) const MIGRATION: &[Parameter] = &[
    parameter(
        "dbfilename",
        Shape::Text,
        Place::Text(|s| &s.migration.dbfilename),
        "dump.rdb",
        "RDB file in `data-dir` that a first start loads.",
    ),
    parameter(
        "appendfilename",
        Shape::Text,
        Place::Text(|s| &s.migration.appendfilename),
        "appendonly.aof",
        "AOF that a first start loads in preference to the RDB file.",
    ),
    parameter(
        "appenddirname",
        Shape::Text,
        Place::Text(|s| &s.migration.appenddirname),
        "appendonlydir",
        "Directory in `data-dir` of a multi-part AOF.",
    ),
    parameter(
        "aof-load-truncated",
        YES_NO,
        Place::Flag(|s| &s.migration.aof_load_truncated),
        "yes",
        "Whether a first start accepts an AOF whose last command is incomplete. It does so only if \
         `yes` is given explicitly.",
    ),
    parameter(
        "import-skip-unsupported",
        YES_NO,
        Place::Flag(|s| &s.migration.skip_unsupported),
        "no",
        "Whether a first start and REPLICAOF leave out module data and other unsupported keys and \
         commands, instead of stopping.",
    ),
    parameter(
        "source-auth",
        Shape::Text,
        Place::Text(|s| &s.migration.source_auth),
        "",
        "Password for the Redis server that REPLICAOF names. If it is empty, `masteruser` and \
         `masterauth` apply.",
    ),
    parameter(
        "source-user",
        Shape::Text,
        Place::Text(|s| &s.migration.source_user),
        "",
        "User name for `source-auth`; empty means `default`.",
    ),
    parameter(
        "tls-replication",
        YES_NO,
        Place::Flag(|s| &s.migration.tls),
        "no",
        "Whether REPLICAOF connects to a Redis server with TLS, using `tls-ca-cert-file` and, if \
         set, `tls-cert-file`. Links between Trefoil nodes use `peer-tls-*`.",
    ),
];
