//! The fields that SENTINEL reports for a master, a replica and a sentinel. All are strings.

use trefoil_wire::address::join;

use crate::families::fields::Fields;
use crate::topology::{Instance, Topology, long_id};

/// The timeout of a handover, in milliseconds.
const FAILOVER_TIMEOUT_MS: u64 = 5_000;

/// Describes the leader as the master of the service `name`.
pub(super) fn master(name: &str, topology: &Topology, leader: &Instance) -> Fields {
    let mut fields = begin(name, topology, leader, "master");
    number(&mut fields, "info-refresh", leader.silent_ms);
    fields.text("role-reported", "master");
    number(&mut fields, "role-reported-time", leader.silent_ms);
    number(&mut fields, "config-epoch", topology.epoch.0);
    number(&mut fields, "num-slaves", topology.followers().count() as u64);
    number(&mut fields, "num-other-sentinels", topology.others().count() as u64);
    number(&mut fields, "quorum", topology.quorum() as u64);
    number(&mut fields, "failover-timeout", FAILOVER_TIMEOUT_MS);
    number(&mut fields, "parallel-syncs", 1);
    fields
}

/// Describes a follower as a replica of this leader.
pub(super) fn slave(topology: &Topology, leader: &Instance, follower: &Instance) -> Fields {
    let mut fields = begin(&join(&follower.host, follower.port), topology, follower, "slave");
    number(&mut fields, "info-refresh", follower.silent_ms);
    fields.text("role-reported", "slave");
    number(&mut fields, "role-reported-time", follower.silent_ms);
    number(&mut fields, "master-link-down-time", 0);
    fields.text("master-link-status", if follower.is_down { "err" } else { "ok" });
    fields.text("master-host", leader.host.as_str());
    number(&mut fields, "master-port", leader.port.into());
    number(&mut fields, "slave-priority", follower.priority);
    number(&mut fields, "slave-repl-offset", follower.offset.0);
    number(&mut fields, "replica-announced", 1);
    fields
}

/// Describes another node as a sentinel.
pub(super) fn sentinel(topology: &Topology, other: &Instance) -> Fields {
    let mut fields = begin(&long_id(other.node), topology, other, "sentinel");
    number(&mut fields, "last-hello-message", other.silent_ms);
    fields.text("voted-leader", "?");
    number(&mut fields, "voted-leader-epoch", topology.epoch.0);
    fields
}

/// The fields common to all kinds of node.
fn begin(name: &str, topology: &Topology, instance: &Instance, kind: &str) -> Fields {
    let mut fields = Fields::default();
    fields.text("name", name);
    fields.text("ip", instance.host.as_str());
    number(&mut fields, "port", instance.port.into());
    fields.text("runid", long_id(instance.node));
    // Different clients check different ones of these two flags.
    let down = match (instance.is_down, kind) {
        (false, _) => "",
        (true, "master") => ",s_down,o_down",
        (true, _) => ",s_down,disconnected",
    };
    fields.text("flags", format!("{kind}{down}"));
    number(&mut fields, "link-pending-commands", 0);
    number(&mut fields, "link-refcount", 1);
    number(&mut fields, "last-ping-sent", 0);
    number(&mut fields, "last-ok-ping-reply", instance.silent_ms);
    number(&mut fields, "last-ping-reply", instance.silent_ms);
    if instance.is_down {
        number(&mut fields, "s-down-time", instance.silent_ms);
    }
    number(&mut fields, "down-after-milliseconds", topology.failover_timeout_ms);
    fields
}

fn number(fields: &mut Fields, name: &'static str, value: u64) {
    fields.text(name, value.to_string());
}
