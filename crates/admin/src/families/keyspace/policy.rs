//! The part of KEYSPACE ALTER that goes through consensus: acknowledgements and failover.
//!
//! On a lone node the configuration decides the acknowledgement policy, and consensus follows it.

use trefoil_cluster::control::Request;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Failover, KeyspacePolicy, PolicyOrigin};
use trefoil_commands::{CommandError, parse_i64};
use trefoil_config::{ConfigError, Value};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replication::single_leader::{AckLevel, Acks, OnLost};

use super::refused;
use crate::families::control_request;
use crate::families::fields::Fields;

/// The options that exist only in the cluster state.
pub(super) const OWN: &[&str] = &["failover", "max-loss"];

/// The value of `max-loss` that means no limit.
const ANY: &str = "any";

type Change = fn(&mut KeyspacePolicy, &Value);

/// The cluster-wide options that are also node parameters, with the same syntax.
const PARAMETERS: &[(&str, Change)] = &[
    ("acks", |policy, value| {
        if let Value::Text(text) = value
            && let Some(acks) = Acks::parse(&String::from_utf8_lossy(text))
        {
            policy.acks.acks = acks;
        }
    }),
    ("ack-level", |policy, value| {
        if let Value::Number(index) = value {
            policy.acks.level = AckLevel::from_index(*index as u8);
        }
    }),
    ("on-lost-acks", |policy, value| {
        if let Value::Number(index) = value {
            policy.acks.on_lost = OnLost::from_index(*index as u8);
        }
    }),
];

/// Whether a parameter applies to the whole cluster, so that a member cannot change it locally.
pub(in crate::families) fn is_cluster_wide(name: &[u8]) -> bool {
    PARAMETERS.iter().any(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Whether any of these options must go through consensus, instead of changing only this node.
pub(super) fn needs_consensus(node: &Node, pairs: &[(&[u8], &[u8])]) -> bool {
    let is_own = |name: &[u8]| OWN.iter().any(|own| name.eq_ignore_ascii_case(own.as_bytes()));
    pairs
        .iter()
        .any(|(name, _)| is_own(name) || node.topology().is_managed() && is_cluster_wide(name))
}

/// The cluster's policy, or the initial one if there is none yet.
pub(super) fn agreed(node: &Node) -> KeyspacePolicy {
    let view = node.replica.control_plane.view();
    let agreed = view.as_ref().and_then(|view| view.state.keyspaces.get(DEFAULT_KEYSPACE)).copied();
    agreed.unwrap_or(KeyspacePolicy {
        acks: node.replica.settings.policy(),
        ..KeyspacePolicy::alone()
    })
}

/// Adds the options that exist only in the cluster state.
pub(super) fn show(policy: &KeyspacePolicy, fields: &mut Fields) {
    fields.text("failover", policy.failover.name());
    fields.text("max-loss", policy.max_loss.map_or(ANY.into(), |records| records.to_string()));
}

/// Refuses invalid options before any of them takes effect.
pub(super) fn validate(
    call: &mut NodeCall<'_>,
    pairs: &[(&[u8], &[u8])],
) -> Result<(), CommandError> {
    check_names(pairs)?;
    if needs_consensus(&call.worker.node, pairs) {
        control_request::view(call)?;
    }
    let node = &call.worker.node;
    let acks = changed(node, pairs, true)?.1.acks.acks;
    if acks != Acks::CrossZone || agreed(node).acks.acks == acks {
        return Ok(());
    }
    let obstacle = control_request::view(call)?.state.obstacle_to_cross_zone();
    obstacle.map_or(Ok(()), |reason| Err(refused(error(b"acks", &reason))))
}

/// Proposes the policy, and sets the node-local options once it is committed.
pub(super) fn alter(
    call: &mut NodeCall<'_>,
    pairs: &[(&[u8], &[u8])],
) -> Result<Flow, CommandError> {
    let is_waiting = call.session.waiting.is_some();
    let node = &call.worker.node;
    let is_managed = node.topology().is_managed();
    let (own, policy) = changed(node, pairs, is_managed)?;
    if !is_waiting && !call.worker.is_in_exec() {
        node.replica.set_config(&own).map_err(refused)?;
    }
    // On a lone node, the configuration decides the acknowledgement policy.
    let acks = if is_managed { policy.acks } else { node.replica.settings.policy() };
    let policy = KeyspacePolicy { acks, ..policy }.proposed();
    let request = || Request::SetPolicy { keyspace: DEFAULT_KEYSPACE.to_owned(), policy };
    control_request::commit(call, request, |node| is_in_force(node, policy))
}

/// What a stored policy means for this node's shard.
fn adapted(node: &Node, policy: KeyspacePolicy) -> KeyspacePolicy {
    let view = node.replica.control_plane.view();
    view.map_or(policy, |view| view.state.adapt(&policy, view.shard))
}

/// Whether this node has applied the committed policy.
fn is_in_force(node: &Node, policy: KeyspacePolicy) -> bool {
    let agreed = agreed(node);
    agreed == policy.replacing(agreed)
        && node.replica.settings.policy() == adapted(node, agreed).acks
        && (!node.replica.replication.is_leading() || node.replica.replication.is_configured())
}

/// Refuses repeated options.
fn check_names(pairs: &[(&[u8], &[u8])]) -> Result<(), CommandError> {
    for (at, (name, _)) in pairs.iter().enumerate() {
        if pairs[..at].iter().any(|(before, _)| before.eq_ignore_ascii_case(name)) {
            return Err(refused(error(name, "duplicate parameter")));
        }
    }
    Ok(())
}

type Pairs<'p> = Vec<(&'p [u8], &'p [u8])>;

/// Returns the node-local parameters and the resulting policy, without applying either.
fn changed<'p>(
    node: &Node,
    pairs: &[(&'p [u8], &'p [u8])],
    is_managed: bool,
) -> Result<(Pairs<'p>, KeyspacePolicy), CommandError> {
    let (mut own, mut policy) = (Vec::new(), agreed(node));
    for &(name, text) in pairs {
        let Some(parameter) = trefoil_config::find(name) else {
            change_own(&mut policy, name, text).map_err(refused)?;
            continue;
        };
        let current = parameter.value(&node.replica.settings);
        let value = parameter.shape.parse(text, &current);
        let value = value.map_err(|reason| refused(error(name, &reason)))?;
        let known = PARAMETERS.iter().find(|(known, _)| *known == parameter.name);
        match parameter.name {
            "acks" => policy.origin = PolicyOrigin::Chosen,
            "on-lost-acks" => policy.choose_on_lost(),
            _ => {}
        }
        match known.filter(|_| is_managed) {
            Some((_, change)) => change(&mut policy, &value),
            None => own.push((name, text)),
        }
    }
    Ok((own, policy))
}

fn change_own(policy: &mut KeyspacePolicy, name: &[u8], text: &[u8]) -> Result<(), ConfigError> {
    if name.eq_ignore_ascii_case(b"failover") {
        let failover = std::str::from_utf8(text).ok().and_then(Failover::parse);
        let words = Failover::NAMES.join(", ");
        let reason = format!("argument(s) must be one of the following: {words}");
        policy.failover = failover.ok_or_else(|| error(name, &reason))?;
        return Ok(());
    }
    let records = parse_i64(text).and_then(|records| u64::try_from(records).ok());
    if records.is_none() && !text.eq_ignore_ascii_case(ANY.as_bytes()) {
        return Err(error(name, "argument must be a number of records, or any"));
    }
    policy.max_loss = records;
    Ok(())
}

fn error(name: &[u8], reason: &str) -> ConfigError {
    let name = String::from_utf8_lossy(&name[..name.len().min(128)]).into_owned();
    ConfigError::Refused { name, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use trefoil_cluster::control::{Done, Request};
    use trefoil_node::worker::Flow;
    use trefoil_replication::single_leader::{AckLevel, Acks};

    use super::*;
    use crate::test_node;
    use crate::topology::testing::view_of_three;

    #[test]
    fn the_cluster_agrees_on_policies_and_all_of_its_nodes_follow() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.node.replica.topology.set_managed(true);
        let mut view = view_of_three();
        node.node.replica.control_plane.set_view(view.clone().into());
        let line = "KEYSPACE ALTER default acks semi-sync:1 ACK-LEVEL flushed failover MANUAL max-loss 7 \
                    fsync always";
        node.check(&mut client, &[(line, "")]);
        assert_eq!(client.flow, Flow::Retry);
        let asked =
            node.node.replica.control_plane.requests.take().expect("a request was submitted");
        let Request::SetPolicy { keyspace, policy } = asked.request else {
            panic!("another request")
        };
        assert_eq!((keyspace.as_str(), policy.failover), ("default", Failover::Manual));
        assert_eq!((policy.acks.acks, policy.acks.level), (Acks::SemiSync(1), AckLevel::Flushed));
        assert_eq!((policy.max_loss, policy.origin), (Some(7), PolicyOrigin::Chosen));
        node.node.replica.control_plane.requests.answer(asked.id, Ok(Done::Agreed));
        node.check(&mut client, &[(line, "")]);
        view.state.keyspaces.insert("default".into(), policy);
        node.node.replica.control_plane.set_view(view.into());
        node.check(&mut client, &[(line, "")]);
        let pairs: [(&[u8], &[u8]); 3] =
            [(b"acks", b"semi-sync:1"), (b"ack-level", b"flushed"), (b"on-lost-acks", b"block")];
        node.node.replica.set_config(&pairs).expect("good values");
        node.check(&mut client, &[(line, "+OK")]);
        assert!(
            node.node.replica.control_plane.requests.take().is_none(),
            "the request is submitted once"
        );
        let info = node.run(&mut client, "KEYSPACE SHOW");
        assert!(info.contains("$8 failover $6 manual $8 max-loss $1 7 "), "{info}");
    }

    #[test]
    fn a_policy_cannot_be_set_on_one_member_only() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.node.replica.topology.set_managed(true);
        node.node.replica.control_plane.set_view(view_of_three().into());
        for (line, answer) in [
            (
                "CONFIG SET acks sync",
                "-ERR CONFIG SET failed (possibly related to argument 'acks') - this is a cluster-wide policy; use \
                 KEYSPACE ALTER default acks ...",
            ),
            ("CONFIG SET fsync always", "+OK"),
            ("KEYSPACE ALTER default fsync no", "+OK"),
            (
                "KEYSPACE ALTER default acks most",
                "-ERR acks: argument must be async, semi-sync:k with k from 1 to 64, sync or cross-zone",
            ),
            (
                "KEYSPACE ALTER default failover soon",
                "-ERR failover: argument(s) must be one of the following: automatic, manual",
            ),
            (
                "KEYSPACE ALTER default max-loss -1",
                "-ERR max-loss: argument must be a number of records, or any",
            ),
            ("KEYSPACE ALTER default acks sync ACKS async", "-ERR ACKS: duplicate parameter"),
        ] {
            node.check(&mut client, &[(line, answer)]);
        }
        assert!(node.node.replica.control_plane.requests.take().is_none());
    }

    #[test]
    fn a_standalone_node_commits_its_own_policies() {
        let mut node = test_node(1);
        let mut client = node.client();
        let answer = node.run(&mut client, "KEYSPACE ALTER default failover manual");
        assert!(answer.starts_with("-LOADING"), "{answer}");
        let mut view = view_of_three();
        node.node.replica.control_plane.set_view(view.clone().into());
        let line = "KEYSPACE ALTER default failover manual acks sync";
        node.check(&mut client, &[(line, "")]);
        let asked =
            node.node.replica.control_plane.requests.take().expect("a request was submitted");
        let Request::SetPolicy { policy, .. } = asked.request else { panic!("another request") };
        assert_eq!((policy.failover, policy.acks.acks), (Failover::Manual, Acks::Sync));
        assert_eq!(node.node.replica.settings.policy().acks, Acks::Sync);
        view.state.keyspaces.insert("default".into(), policy);
        node.node.replica.control_plane.set_view(view.into());
        node.node.replica.control_plane.requests.answer(asked.id, Ok(Done::Agreed));
        node.check(&mut client, &[(line, "+OK")]);
    }
}
