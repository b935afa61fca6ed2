//! Parameters of the SQL endpoint, and PostgreSQL's replication settings.

mod conninfo;

use std::sync::atomic::Ordering::Relaxed;

use trefoil_replication::single_leader::{AckLevel, Acks, is_slot_name};

use super::{Parameter, Place, Shape, parameter, replication};
use crate::settings::{Fsync, Settings};

pub(super) const POSTGRES: &[Parameter] = &[
    parameter(
        "sql",
        Shape::Checked(address),
        Place::Text(|s| &s.postgres.address),
        "off",
        "Address of the read-only PostgreSQL-protocol endpoint for the monitoring views, as \
         HOST:PORT or as a port on 127.0.0.1; or `off`.",
    )
    .at_start(),
    parameter(
        "sql-tls",
        Shape::Switch("no", "auto"),
        Place::Flag(|s| &s.postgres.follows_tls),
        "auto",
        "With `auto`, SQL clients must use TLS if `tls-port` is set.",
    )
    .at_start(),
    parameter(
        "sql-timeout",
        Shape::Integer(1, 60_000),
        Place::Number(|s| &s.postgres.timeout_ms),
        "2000",
        "Milliseconds after which a SQL query is canceled.",
    ),
    parameter(
        "wal_level",
        Shape::Checked(wal_level),
        Place::Shorthand { load: |_| "replica".into(), store: |_, _| {} },
        "replica",
        "Always `replica`: the log holds everything that followers need.",
    )
    .also(&["wal-level"])
    .at_start(),
    parameter(
        "max_wal_senders",
        Shape::Integer(-1, 262_143),
        Place::Number(|s| &s.postgres.max_wal_senders),
        "-1",
        "Maximum number of followers that may connect to this node; -1 means no limit. Lowering \
         it does not disconnect any.",
    )
    .also(&["max-wal-senders"]),
    parameter(
        "synchronous_commit",
        Shape::Checked(|text| commit_level(text).map(|(name, _)| name.into())),
        Place::Shorthand { load: load_commit_level, store: store_commit_level },
        "off",
        "Sets `fsync`, and `ack-level` or `acks`, from PostgreSQL's `off`, `local`, \
         `remote_write`, `on` or `remote_apply`.",
    )
    .also(&["synchronous-commit"])
    .at_start(),
    parameter(
        "synchronous_standby_names",
        Shape::Checked(|text| standby_acks(text).map(|_| text.to_vec())),
        Place::Shorthand { load: load_standbys, store: store_standbys },
        "",
        "Sets `acks`: empty for `async`, `*` for `semi-sync:1`, `ANY k (*)` for `semi-sync:k`, or \
         `ANY 1 (zone, ...)` for `cross-zone`.",
    )
    .also(&["synchronous-standby-names"])
    .at_start(),
    parameter(
        "primary_conninfo",
        Shape::Checked(|text| conninfo::parse(text).map(|_| text.to_vec())),
        Place::Shorthand { load: conninfo::load, store: conninfo::store },
        "",
        "Sets `replicaof`, `masteruser` and `masterauth` from a connection string such as \
         `host=db1 port=6379 user=replicator password=secret`.",
    )
    .also(&["primary-conninfo"])
    .at_start(),
    parameter(
        "primary_slot_name",
        Shape::Checked(slot_name),
        Place::Text(|s| &s.postgres.slot_name),
        "",
        "The name of this follower in its leader's SQL views; empty means its node id.",
    )
    .also(&["primary-slot-name"])
    .at_start(),
];

type Pairs = &'static [(&'static str, &'static str)];

/// As in PostgreSQL, the remote levels wait for followers only if `acks` names some.
const COMMIT_LEVELS: [(&str, Pairs); 5] = [
    ("off", &[("fsync", "everysec"), ("acks", "async")]),
    ("local", &[("fsync", "always"), ("acks", "async")]),
    ("remote_write", &[("fsync", "always"), ("ack-level", "received")]),
    ("on", &[("fsync", "always"), ("ack-level", "flushed")]),
    ("remote_apply", &[("fsync", "always"), ("ack-level", "applied")]),
];

/// Sets a parameter to a value that a shorthand's shape has checked.
fn put(settings: &Settings, name: &str, value: &[u8]) {
    crate::put(settings, &[(name.as_bytes(), value)]).expect("the shorthand was checked");
}

fn address(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    if String::from_utf8_lossy(text).parse::<u16>().is_ok() {
        return Ok(text.to_vec());
    }
    replication::address_or_off(text).or(Err("argument must be host:port, a port or off"))
}

fn wal_level(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    match &text.to_ascii_lowercase()[..] {
        b"replica" | b"hot_standby" | b"archive" => Ok(b"replica".to_vec()),
        b"logical" => Err("logical decoding is not supported; use replica"),
        b"minimal" => Err("the log cannot be reduced; use replica, and max_wal_senders = 0 to \
                           refuse followers"),
        _ => Err("argument must be replica"),
    }
}

fn commit_level(text: &[u8]) -> Result<(&'static str, Pairs), &'static str> {
    let text = text.to_ascii_lowercase();
    let name = match &text[..] {
        b"true" | b"yes" | b"1" => b"on",
        b"false" | b"no" | b"0" => &b"off"[..],
        name => name,
    };
    let level = COMMIT_LEVELS.into_iter().find(|level| level.0.as_bytes() == name);
    level.ok_or("argument must be off, local, remote_write, on or remote_apply")
}

fn store_commit_level(settings: &Settings, text: &[u8]) {
    for (name, value) in commit_level(text).into_iter().flat_map(|(_, pairs)| pairs) {
        put(settings, name, value.as_bytes());
    }
}

/// The strongest level whose guarantee the current policy gives.
fn load_commit_level(settings: &Settings) -> String {
    let policy = settings.policy();
    match (policy.level, policy.acks) {
        _ if settings.fsync.load(Relaxed) != Fsync::Always as u8 => "off",
        (AckLevel::Received, Acks::Async) => "local",
        (AckLevel::Received, _) => "remote_write",
        (AckLevel::Flushed, _) => "on",
        (AckLevel::Applied, _) => "remote_apply",
    }
    .into()
}

fn standby_acks(text: &[u8]) -> Result<Acks, &'static str> {
    let text = String::from_utf8_lossy(text).to_ascii_lowercase().replace(' ', "");
    let (method, names) =
        text.strip_suffix(')').and_then(|it| it.split_once('(')).unwrap_or(("1", &text));
    let acks = match names {
        _ if text.is_empty() => Some(Acks::Async),
        "*" => {
            let count = method.strip_prefix("any").or(method.strip_prefix("first"));
            Acks::parse(&format!("semi-sync:{}", count.unwrap_or(method)))
        }
        _ if names.split(',').any(|name| name.is_empty() || name == "*") => None,
        // The standbys that a primary names are those that do not fail together with it.
        _ => (method == "any1").then_some(Acks::CrossZone),
    };
    acks.ok_or(
        "argument must be '', '*', 'ANY k (*)' with k from 1 to 64, or 'ANY 1 (zone, ...)'; \
         followers cannot be chosen by name or priority",
    )
}

fn store_standbys(settings: &Settings, text: &[u8]) {
    if let Ok(acks) = standby_acks(text) {
        put(settings, "acks", acks.to_string().as_bytes());
    }
}

/// `acks sync` has no equivalent, and is shown as the weaker `*`.
fn load_standbys(settings: &Settings) -> String {
    match settings.policy().acks {
        Acks::Async => String::new(),
        Acks::SemiSync(count) => format!("ANY {count} (*)"),
        Acks::Sync => "*".into(),
        Acks::CrossZone => "ANY 1 (other_zones)".into(),
    }
}

fn slot_name(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    if text.is_empty() || is_slot_name(text) {
        return Ok(text.to_vec());
    }
    Err("argument must be at most 63 lower-case letters, digits and underscores")
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;
    use crate::{find, put};

    /// Applies one setting, and returns the values of `names`.
    fn effect(name: &str, value: &str, names: &str) -> Result<String, String> {
        let settings = Settings::default();
        put(&settings, &[(name.as_bytes(), value.as_bytes())]).map_err(|it| it.to_string())?;
        let text = |name: &str| find(name.as_bytes()).expect(name).text(&settings);
        Ok(String::from_utf8_lossy(&Vec::from_iter(names.split(' ').map(text)).join(&b'|')).into())
    }

    #[test]
    fn synchronous_commit_sets_fsync_and_the_ack_level() {
        for (level, expected) in [
            ("off", "everysec|received|off"),
            ("local", "always|received|local"),
            ("remote_write", "always|received|local"),
            ("TRUE", "always|flushed|on"),
            ("remote_apply", "always|applied|remote_apply"),
        ] {
            let found = effect("synchronous_commit", level, "fsync ack-level synchronous_commit");
            assert_eq!(found.as_deref(), Ok(expected));
        }
        for (names, acks) in [
            ("any 2 (*)", "semi-sync:2"),
            ("FIRST 3 (*)", "semi-sync:3"),
            ("*", "semi-sync:1"),
            ("ANY 1 (b, c)", "cross-zone"),
        ] {
            assert_eq!(effect("synchronous_standby_names", names, "acks").as_deref(), Ok(acks));
        }
    }

    #[test]
    fn a_connection_string_is_read_as_libpq_reads_it_and_shown_without_its_password() {
        let text = r"host = db1 user=a\ b password='x \'y\'' sslmode=prefer";
        let found = effect("primary_conninfo", text, "replicaof masteruser masterauth");
        assert_eq!(found.as_deref(), Ok("db1 6379|a b|x 'y'"));
        let shown = effect("primary_conninfo", text, "primary_conninfo");
        assert_eq!(shown.as_deref(), Ok("host=db1 port=6379 user='a b'"));
    }

    #[test]
    fn unsupported_values_are_refused_with_a_reason() {
        for (name, value, reason) in [
            ("wal_level", "logical", "logical decoding"),
            ("wal_level", "minimal", "max_wal_senders = 0"),
            ("synchronous_commit", "remote", "remote_apply"),
            ("synchronous_standby_names", "FIRST 1 (a, b)", "by name or priority"),
            ("primary_slot_name", "Standby-1", "lower-case"),
            ("primary_conninfo", "host=a sslmode=require", "peer-tls"),
            ("primary_conninfo", "host=a passfile=b", "masterauth-file"),
            ("primary_conninfo", "host=a,b", "one host"),
            ("primary_conninfo", "port=1", "one host"),
            ("primary_conninfo", "host=a port=70000", "port"),
            ("primary_conninfo", "host=a password='b", "quote"),
            ("primary_conninfo", "postgresql://a/b", "keyword=value"),
        ] {
            let error = effect(name, value, name).expect_err(value);
            assert!(error.contains(reason), "{value}: {error}");
        }
    }
}
