//! Copies the stored ACL users to witnesses, which receive no log.
//!
//! A witness sends a leader the digest of its copy several times a second, and the leader answers
//! with its users if they differ. The witness replaces its copy instead of merging, so that it also
//! forgets a change that a failover has lost. A lost or late message is corrected by the next poll.

use ring::digest::{SHA256, digest};
use trefoil_cluster::state::MemberKind;
use trefoil_replica::control::network::{ControlNetwork, Received};
use trefoil_store::catalog::{Catalog, Namespace};

use super::ControlDriver;

pub(super) const USERS_CHANNEL: u8 = 3;
const POLL_INTERVAL_MS: u64 = 200;

/// Followed by the SHA-256 of the witness's encoded users.
const POLL: u8 = 0;
/// Followed by the leader's users, encoded as a catalog note.
const USERS: u8 = 1;

/// This node's side of the exchange.
#[derive(Default)]
pub(super) struct UserSync {
    /// The digest of this node's users, and the catalog version that it was computed from.
    digest: Option<(u64, Vec<u8>)>,
    poll_at_ms: u64,
    /// The users in force are not on disk.
    is_unsaved: bool,
}

fn encode(catalog: &Catalog) -> Vec<u8> {
    let mut users = Vec::new();
    catalog.encode_some(|namespace, _| namespace == Namespace::Users, &mut users);
    users
}

impl UserSync {
    fn digest(&mut self, catalog: &Catalog) -> &[u8] {
        let version = catalog.version(Namespace::Users);
        self.digest.take_if(|(known, _)| *known != version);
        let compute = || (version, digest(&SHA256, &encode(catalog)).as_ref().to_vec());
        &self.digest.get_or_insert_with(compute).1
    }
}

impl<N: ControlNetwork> ControlDriver<N> {
    /// Polls a leader, if this node is a witness and a poll is due.
    pub(super) fn poll_users(&mut self) {
        if self.own.kind != MemberKind::Witness || self.now_ms < self.users.poll_at_ms {
            return;
        }
        self.users.poll_at_ms = self.now_ms + POLL_INTERVAL_MS;
        if self.users.is_unsaved {
            self.save_users();
        }
        // Other shards receive the users by way of the one that owns slot 0, and may lag.
        let state = self.control.state();
        let is_source =
            |shard| !state.sharding.is_enabled() || state.sharding.slots_of(shard).has_slot(0);
        let shard = state.shards.iter().find(|(shard, _)| is_source(**shard));
        let leader = shard.and_then(|(_, shard)| state.members.get(&shard.leader));
        if let Some(leader) = leader.filter(|leader| leader.node != self.own.node) {
            let poll = [&[POLL], self.users.digest(self.node.replica.keyspace.catalog())].concat();
            self.network.send(USERS_CHANNEL, Some(leader.node), &leader.addresses.peers, &poll);
        }
    }

    pub(super) fn on_users_message(&mut self, message: &Received) {
        let Some(sender) = self.control.state().members.get(&message.node) else { return };
        let (node, catalog) = (&self.node, self.node.replica.keyspace.catalog());
        match (message.body.split_first(), sender.kind, self.own.kind) {
            (Some((&POLL, theirs)), MemberKind::Witness, MemberKind::Data) => {
                let generation = node.replica.replication.role_generation();
                let leads = || {
                    node.replica.replication.is_leading()
                        && node.replica.control_plane.lease.holds()
                };
                if !leads() || self.users.digest(catalog) == theirs {
                    return;
                }
                let reply = [&[USERS], &encode(catalog)[..]].concat();
                // A node that has stopped leading may have emptied its catalog for a full sync.
                if leads() && node.replica.replication.role_generation() == generation {
                    self.network.reply(message, &reply);
                }
            }
            (Some((&USERS, users)), MemberKind::Data, MemberKind::Witness) => {
                if !catalog.replace(Namespace::Users, users) {
                    return tracing::error!("node {} has sent malformed ACL users", message.node);
                }
                // Rebuilding the users makes the workers close revoked connections.
                node.users();
                self.save_users();
            }
            _ => {}
        }
    }

    fn save_users(&mut self) {
        let users = encode(self.node.replica.keyspace.catalog());
        let result =
            self.node.replica.manifest.get().map_or(Ok(()), |it| it.save_witness_users(&users));
        let was_unsaved = std::mem::replace(&mut self.users.is_unsaved, result.is_err());
        if let (Err(error), false) = (result, was_unsaved) {
            tracing::error!("cannot store the cluster's ACL users, retrying: {error}");
        }
    }
}
