//! Authenticates peers on a node that has neither `peer-secret` nor peer TLS.
//!
//! Such peers are on the same host. A peer can read and change everything, so a node that does not
//! allow that to anonymous clients does not allow it to anonymous peers:
//!
//! * A process of another operating system user must prove that it knows `requirepass`. The proof
//!   covers the connection's addresses, so that a third user cannot relay it.
//! * A process of this node's user could read the data directory instead. It only has to show that
//!   it belongs to the cluster, with a key that members share: a password hash, the ACL file or the
//!   cluster's id. These keys are not secret, so they never count for another user.

use std::sync::Arc;

use ring::hmac;
use trefoil_clock::ClusterId;
use trefoil_config::settings::Settings;
use trefoil_store::catalog::Catalog;
use trefoil_wire::peer::{ClusterSecret, Keys, LinkKind, LocalPolicy, Role};

use crate::acl::{Account, Users, file, password_hash};
use crate::auth::read;
use crate::clients::DEFAULT_USER;
use crate::node::Node;

/// The most password hashes from the ACL file that a dialer offers.
const FILE_HASHES_MAX: usize = 16;

/// HMAC-SHA256 under a key.
#[must_use]
pub fn signer(key: &[u8]) -> ClusterSecret {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    Arc::new(move |message: &[u8]| {
        let mut mac = [0; 32];
        mac.copy_from_slice(hmac::sign(&key, message).as_ref());
        mac
    })
}

/// A key that cannot be taken for one of another kind, nor for a `peer-secret`.
fn key(kind: &str, value: &[u8]) -> ClusterSecret {
    signer(&signer(format!("trefoil local peer: {kind}").as_bytes())(value))
}

/// What the operating system knows about one connection.
pub trait LocalLink: Send + Sync {
    /// Whether this node's operating system user owns the other end.
    fn is_same_user(&self) -> bool;

    /// The dialer's address and the listener's, as text that is the same at both ends.
    fn addresses(&self, role: Role) -> String;
}

/// The state of a node that decides which local peers it accepts.
#[derive(Clone)]
pub struct LocalAuth {
    users: Arc<Users>,
    requirepass: Vec<u8>,
    /// The passwords that count as `requirepass`.
    alternates: Vec<Vec<u8>>,
    masterauth: Vec<u8>,
    /// Identifies the certificates or the Unix socket, if clients have no other way in.
    restriction: Option<Vec<u8>>,
    clusters: Vec<ClusterId>,
    /// The first name of the static member list, which no edit of the list changes. It stands in
    /// for an id that all regions share, once the node has that cluster's data and not only its
    /// flags.
    first_region: Option<Vec<u8>>,
    /// The node takes writes from the nodes that it dials.
    merges: bool,
    /// The data directory may hold users that have not been loaded yet.
    is_loading: bool,
}

impl LocalAuth {
    /// The state of a node that has not loaded its data directory. `is_new` says that it is empty.
    #[must_use]
    pub fn starting(settings: &Settings, cluster: ClusterId, is_new: bool) -> LocalAuth {
        // An invalid ACL file ends the start later, and until then nobody is trusted.
        let accounts = file::configured(settings);
        let is_loading = !is_new || accounts.is_err();
        let from_file = accounts.unwrap_or_default().into_iter().map(Arc::new).collect();
        let users = Arc::new(Users::from_file(from_file, &Catalog::default()));
        LocalAuth {
            is_loading,
            first_region: first_region(settings).filter(|_| !is_new),
            ..LocalAuth::new(settings, users, vec![cluster])
        }
    }

    /// The current state of a running node.
    #[must_use]
    pub fn of(node: &Node) -> LocalAuth {
        let plane = &node.replica.control_plane;
        let mut clusters = vec![node.replica.replication.identity().cluster];
        clusters.extend(plane.view().map(|view| view.state.cluster));
        clusters.extend(plane.live.view().map(|view| view.table.cluster));
        clusters.extend(node.replica.rejoin.predecessor.get().map(|former| former.cluster));
        clusters.dedup();
        let users = node.users();
        let has_remote_writes = node.replica.keyspace.standing().is_some_and(|progress| {
            progress.clock.ends().any(|dot| dot.origin.region() != progress.origin.region())
        });
        LocalAuth {
            first_region: first_region(&node.replica.settings)
                .filter(|_| has_remote_writes || !users.stored.is_empty()),
            merges: node.topology().merges(),
            ..LocalAuth::new(&node.replica.settings, users, clusters)
        }
    }

    fn new(settings: &Settings, users: Arc<Users>, clusters: Vec<ClusterId>) -> LocalAuth {
        let restriction = match () {
            () if settings.requires_certificates() => Some(b"certificates".to_vec()),
            () if settings.is_unix_only() => Some(b"unixsocket".to_vec()),
            () => None,
        };
        let mut passwords = settings.passwords().into_iter();
        LocalAuth {
            users,
            requirepass: passwords.next().unwrap_or_default(),
            alternates: passwords.collect(),
            masterauth: read(&settings.replication.masterauth),
            restriction,
            clusters,
            first_region: None,
            merges: false,
            is_loading: false,
        }
    }

    /// The policy for one connection.
    #[must_use]
    pub fn for_link(self, link: impl LocalLink + 'static) -> Arc<dyn LocalPolicy> {
        Arc::new(LinkPolicy { node: self, link })
    }

    fn passwords(&self) -> impl Iterator<Item = &Vec<u8>> {
        std::iter::once(&self.requirepass).chain(&self.alternates)
    }

    /// The password hashes of an account, or `None` if it needs no password.
    fn hashes(&self, account: &Account) -> Option<Vec<Vec<u8>>> {
        match account.uses_requirepass && !self.requirepass.is_empty() {
            true => Some(self.passwords().map(|it| password_hash(it)).collect()),
            false => account.user.passwords.clone(),
        }
    }

    /// Whether ACLs keep a client without a password from doing everything.
    fn has_logins(&self) -> bool {
        let default = self.users.default_account();
        !default.user.is_administrator() || self.hashes(default).is_some()
    }

    fn is_secured(&self) -> bool {
        self.has_logins() || self.restriction.is_some()
    }

    /// Covers `requirepass` too, since the file may leave the default user's password to it.
    fn file_key(&self) -> ClusterSecret {
        let mut text = password_hash(&self.requirepass);
        for account in &self.users.from_file {
            text.extend([b"\n", &account.name[..], b" ", &account.user.describe()].concat());
        }
        key("file", &text)
    }

    fn cluster_keys(&self) -> impl Iterator<Item = ClusterSecret> {
        let ids = self.clusters.iter().map(|cluster| key("cluster", &cluster.0.to_le_bytes()));
        ids.chain(self.first_region.iter().map(|name| key("regions", name)))
    }

    /// The keys that a dialer offers to a process of its own user.
    fn offered_to_same_user(&self, passwords: &[&Vec<u8>]) -> Vec<ClusterSecret> {
        let mut keys: Vec<_> = self.cluster_keys().collect();
        keys.extend(passwords.iter().map(|password| key("hash", &password_hash(password))));
        keys.extend(self.restriction.iter().map(|it| key("restriction", it)));
        keys.push(self.file_key());
        let administrators = self.users.from_file.iter().filter(|it| it.user.is_administrator());
        let hashes = administrators.flat_map(|it| it.user.passwords.iter().flatten());
        keys.extend(hashes.take(FILE_HASHES_MAX).map(|hash| key("hash", hash)));
        keys
    }

    /// The keys that this node accepts from a process of its own user.
    fn accepted_from_same_user(&self, kind: LinkKind) -> Vec<ClusterSecret> {
        let mut keys: Vec<_> = self.cluster_keys().collect();
        let restriction = self.restriction.as_ref().filter(|_| !self.has_logins());
        keys.extend(restriction.map(|it| key("restriction", it)));
        let is_in_force = |local: &Arc<Account>| {
            local.user.is_on && self.users.get(&local.name).is_some_and(|it| it.user == local.user)
        };
        keys.extend(self.users.from_file.iter().any(is_in_force).then(|| self.file_key()));
        for account in self.users.accounts.values().filter(|it| it.user.is_on) {
            // A follower of REPLICAOF logs in as `masteruser`, and others have the default
            // password.
            let is_enough = kind == LinkKind::Replication || *account.name == *DEFAULT_USER;
            let may_follow = is_enough && account.user.may_run("replication|peer");
            if may_follow || account.user.is_administrator() {
                keys.extend(self.hashes(account).iter().flatten().map(|hash| key("hash", hash)));
            }
        }
        keys
    }
}

struct LinkPolicy<L> {
    node: LocalAuth,
    link: L,
}

impl<L: LocalLink> LocalPolicy for LinkPolicy<L> {
    fn is_required(&self, role: Role) -> bool {
        self.node.is_secured() || (self.node.is_loading && role == Role::Listener)
    }

    fn keys(&self, role: Role, kind: LinkKind) -> Keys {
        let (node, is_same_user) = (&self.node, self.link.is_same_user());
        let purpose = format!("password {}", self.link.addresses(role));
        let password_key = |password: &Vec<u8>| key(&purpose, password);
        let mut passwords = Vec::from_iter(node.passwords().chain([&node.masterauth]));
        passwords.retain(|password| !password.is_empty());

        let (default, mut keys) = (node.users.default_account(), Keys::default());
        let is_in_force = default.uses_requirepass && default.user.is_administrator();
        // A stored user may yet turn out to override the password.
        let is_known = !node.is_loading || is_same_user || role == Role::Dialer;
        if is_in_force && is_known && !node.requirepass.is_empty() {
            keys.accepted.extend(node.passwords().map(password_key));
        }
        if role == Role::Dialer {
            keys.offered.extend(passwords.iter().copied().map(password_key));
            // The password of the leader that REPLICAOF names.
            let is_leaders = kind == LinkKind::Replication && node.masterauth != node.requirepass;
            let masterauth = Some(&node.masterauth).filter(|it| is_leaders && !it.is_empty());
            keys.accepted.extend(masterauth.map(password_key));
        }
        if !is_same_user {
            return keys;
        }
        keys.accepted.extend(node.accepted_from_same_user(kind));
        keys.is_trusted = !node.is_secured();
        if role == Role::Dialer {
            keys.offered.extend(node.offered_to_same_user(&passwords));
            // The operator or the cluster has chosen the address. That is not enough to merge the
            // writes of a node that this one would refuse, and that so never gets the users.
            keys.is_trusted |= !(node.merges && kind == LinkKind::Replication);
        }
        keys
    }
}

fn first_region(settings: &Settings) -> Option<Vec<u8>> {
    let list = read(&settings.replication.regions);
    list.split(|&byte| byte == b'=').next().filter(|name| !name.is_empty()).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests;
