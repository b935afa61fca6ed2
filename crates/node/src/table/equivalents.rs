//! Commands that achieve what a renamed or disabled one does.

use super::Table;

/// Commands, and the others that have the same effect. `rename-command` cannot hide a subcommand,
/// so the first word of each is the command to hide.
const EQUIVALENTS: &[(&str, &str)] = &[
    ("config", "keyspace alter"),
    ("keyspace", "config set"),
    ("failover replicaof slaveof", "failover, sentinel failover, cluster failover"),
    ("replicaof slaveof", "replicaof, slaveof"),
    ("sentinel", "failover, cluster failover"),
    ("cluster", "failover, sentinel failover, replication forget"),
    ("sync psync", "sync, psync, replication backup"),
    ("save bgsave bgrewriteaof", "save, bgsave, bgrewriteaof, debug reload"),
    ("flushall flushdb", "flushall, flushdb"),
    ("eval evalsha script function", "eval, eval_ro, function load, conflict handler"),
];

impl Table {
    /// A warning for each renamed or disabled command whose effect clients can still get under a
    /// standard name.
    #[must_use]
    pub fn open_equivalents(&self) -> Vec<String> {
        let is_open = |command: &&str| !self.is_hidden(command);
        let names = EQUIVALENTS.iter().flat_map(|(names, _)| names.split(' '));
        let hidden: std::collections::BTreeSet<_> = names.filter(|name| !is_open(name)).collect();
        let warning = |name: &str| {
            let rows =
                EQUIVALENTS.iter().filter(|(names, _)| names.split(' ').any(|it| it == name));
            let open: Vec<_> =
                rows.flat_map(|(_, others)| others.split(", ")).filter(is_open).collect();
            (!open.is_empty()).then(|| {
                format!(
                    "rename-command hides {}, but clients can get the same effect from {}; hide those \
                     commands too, or deny them with ACL rules",
                    name.to_ascii_uppercase(),
                    open.join(", ").to_ascii_uppercase()
                )
            })
        };
        hidden.into_iter().filter_map(warning).collect()
    }
}
