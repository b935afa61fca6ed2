//! Parameters for migrating from Redis or Valkey.

use super::{Parameter, Place, Shape, YES_NO, parameter};
use crate::settings::SaveRdb;

pub(super) const MIGRATION: &[Parameter] = &[
    parameter(
        "dbfilename",
        Shape::Text,
        Place::Text(|s| &s.migration.dbfilename),
        "dump.rdb",
        "RDB file in `data-dir` that a first start loads, and that saves write; see `save-rdb`.",
    ),
    parameter(
        "save-rdb",
        Shape::Word(SaveRdb::NAMES),
        Place::Word(|s| &s.migration.save_rdb),
        "auto",
        "Whether SAVE, BGSAVE and save points also write an RDB file, and which server has to \
         read it. With `auto` they do if `dbfilename` is set or `data-dir` has an RDB or an AOF. \
         RDB downloads are for the same server.",
    )
    .at_start(),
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
        "import-skip-keys",
        Shape::Text,
        Place::Text(|s| &s.migration.skip_keys),
        "",
        "Keys that a first start and REPLICAOF leave out, separated by spaces.",
    ),
    parameter(
        "cutover-allow-incomplete",
        YES_NO,
        Place::Flag(|s| &s.migration.allows_incomplete_cutover),
        "no",
        "Whether REPLICAOF NO ONE stops following Redis after an interrupted full sync, after the \
         link has stopped, or while some primaries of a Redis Cluster are not streaming.",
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
