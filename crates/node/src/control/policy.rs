//! Keeps the settings and the replicated keyspace policy in step. A cluster member adopts the
//! committed policy, and a lone node commits its own configuration.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_cluster::control::{Action, Request};
use trefoil_cluster::state::{
    ControlState, DEFAULT_KEYSPACE, KeyspacePolicy, MemberKind, PRIORITY, PolicyOrigin,
};
use trefoil_config::settings::Settings;
use trefoil_replica::control::network::ControlNetwork;
use trefoil_replica::control::regional_policy;
use trefoil_replica::storage::manifest::{ManifestFile, ack_values, store_policies};
use trefoil_replication::single_leader::AckPolicy;

use super::ControlDriver;

/// The shortest time between two looks at the other regions' policies.
const INHERIT_EVERY_MS: u64 = 200;

/// The initial policy of a cluster that this node founds.
pub(super) fn founding_policy(settings: &Settings) -> KeyspacePolicy {
    let acks = settings.policy();
    let alone = KeyspacePolicy::alone();
    let origin = match settings.is_given("acks") || acks.acks != alone.acks.acks {
        true => PolicyOrigin::Chosen,
        false => PolicyOrigin::Default,
    };
    let mut policy = KeyspacePolicy { origin, acks, ..alone };
    if settings.is_given("on-lost-acks") {
        policy.choose_on_lost();
    }
    policy
}

impl<N: ControlNetwork> ControlDriver<N> {
    fn is_member(&self) -> bool {
        self.node.topology().is_managed() || self.control.state().is_managed()
    }

    /// Puts the committed policy in force on a cluster member.
    pub(super) fn adopt_policy(&mut self, state: &ControlState) {
        let Some(stored) = state.keyspaces.get(DEFAULT_KEYSPACE) else { return };
        let policy = state.adapt(stored, self.control.shard());
        // Until this start is committed, the state may be an old one from replaying the control
        // log.
        if !self.control.is_start_agreed() || !self.is_member() {
            return;
        }
        if let Some(Err(error)) = self.node.replica.manifest.get().map(ManifestFile::set_member) {
            tracing::error!("cannot record cluster membership in the manifest: {error}");
        }
        if self.policy.replace(policy) == Some(policy) {
            return;
        }
        let pairs = ack_values(policy.acks);
        for ((name, value), (_, own)) in
            pairs.iter().zip(ack_values(self.node.replica.settings.policy()))
        {
            if *value != own {
                tracing::info!("the cluster's policy changes {name} from {own} to {value}");
            }
        }
        let pairs: Vec<(&[u8], &[u8])> =
            pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        if let Err(error) = self.node.replica.set_config(&pairs) {
            tracing::error!("cannot apply the cluster's policy: {error:?}");
        }
    }

    /// A client's proposal already carries a lone node's configuration. A second proposal, built
    /// from the committed policy, would undo the client's other changes.
    pub(super) fn note_requested_policy(&mut self, request: &Request) {
        if let Request::SetPolicy { policy, .. } = request
            && !self.is_member()
        {
            self.policy = Some(*policy);
        }
    }

    /// Proposes this node's `replica-priority`, drain or name, if the cluster has another value for
    /// it.
    pub(super) fn propose_own_record(&mut self, out: &mut Vec<Action>) {
        if self.record_request.is_some() || !self.control.is_start_agreed() {
            return;
        }
        let (state, node) = (self.control.state(), self.own.node);
        let priority = match (self.node.replica.vitals.drain(), self.own.kind) {
            (Some(drain), _) => drain.as_priority(),
            (None, MemberKind::Data) => {
                self.node.replica.settings.replication.replica_priority.load(Relaxed)
            }
            (None, MemberKind::Witness | MemberKind::ReadReplica) => PRIORITY,
        };
        let request = match &self.name {
            _ if state.recorded_priority(node) != priority => Request::SetPriority(priority),
            // A node that is superseded was only cut off, and shows that by taking its name again.
            Some(name)
                if state.names.of.get(&node) != Some(name)
                    || state.names.superseded.contains(&node) =>
            {
                Request::SetName(name.clone())
            }
            _ => return,
        };
        self.record_request = Some(self.control.request(self.now_ms, request, out));
    }

    /// Has a new region take the policies of the others.
    pub(super) fn propose_inherited_policy(&mut self, out: &mut Vec<Action>) {
        if self.record_request.is_some()
            || !self.control.is_start_agreed()
            || self.now_ms < self.inherit_at_ms
        {
            return;
        }
        self.inherit_at_ms = self.now_ms + INHERIT_EVERY_MS;
        let Some(request) = regional_policy::next_request(&self.node.replica) else { return };
        if let Request::SetPolicy { policy, .. } = &request
            && !self.is_member()
            && let Err(error) = self.configure_acks(policy.acks)
        {
            return tracing::error!("cannot take the other regions' policies: {error}");
        }
        self.note_requested_policy(&request);
        self.record_request = Some(self.control.request(self.now_ms, request, out));
    }

    /// Changes a lone node's configuration, which decides its policy, durably. A value that stays
    /// is not set, because it would then count as the operator's choice.
    fn configure_acks(&self, policy: AckPolicy) -> Result<(), String> {
        let replica = &self.node.replica;
        let (values, before) = (ack_values(policy), ack_values(replica.settings.policy()));
        let changed = values.iter().filter(|it| !before.contains(it));
        let (names, pairs): (Vec<_>, Vec<_>) =
            changed.map(|(name, value)| (*name, (name.as_bytes(), value.as_bytes()))).unzip();
        replica.set_config(&pairs).map_err(|error| error.to_string())?;
        store_policies(replica.manifest.get(), &replica.settings, &names)
            .map_err(|it| it.to_string())
    }

    /// Proposes a lone node's configuration, if it differs from the committed policy.
    pub(super) fn propose_own_policy(&mut self, out: &mut Vec<Action>) {
        let Some(&agreed) = self.control.state().keyspaces.get(DEFAULT_KEYSPACE) else { return };
        if self.is_member() || !self.control.is_start_agreed() {
            return;
        }
        let KeyspacePolicy { origin, acks, on_lost_mark, .. } =
            founding_policy(&self.node.replica.settings);
        let is_covered = |known: KeyspacePolicy| {
            known.acks == acks
                && (known.origin == PolicyOrigin::Chosen
                    || origin == PolicyOrigin::Default
                        && (on_lost_mark != 0 || known.on_lost_mark == 0))
        };
        if is_covered(agreed) || self.policy.is_some_and(is_covered) {
            return;
        }
        let policy = KeyspacePolicy { origin, acks, on_lost_mark, ..agreed }.proposed();
        self.policy = Some(policy);
        let keyspace = DEFAULT_KEYSPACE.to_owned();
        self.control.request(self.now_ms, Request::SetPolicy { keyspace, policy }, out);
    }
}
