//! What one end of a link proves in the handshake, and what it demands of the other end.

use std::sync::Arc;

use super::cluster_name::ClusterName;
use super::hello::{LinkKind, Role, SecretState};

/// Computes HMAC-SHA256 with a secret as the key. The caller supplies the cryptography.
pub type ClusterSecret = Arc<dyn Fn(&[u8]) -> [u8; 32] + Send + Sync>;

/// The credentials of one end of one connection.
#[derive(Clone, Default)]
pub enum Credentials {
    /// It proves nothing and accepts any peer, for example because TLS has authenticated both.
    #[default]
    None,
    /// Both ends must have one of these. The list is not empty, and the first is the current one.
    Secrets(Vec<ClusterSecret>),
    /// A node without a cluster secret, whose peers are on the same host.
    Local(Arc<dyn LocalPolicy>),
    /// Any of the above, with a cluster name. Without one, the node counts as an unnamed member.
    Named(ClusterName, Box<Credentials>),
}

/// Authenticates peers on a node that has no cluster secret.
pub trait LocalPolicy: Send + Sync {
    /// Whether the other end must be authenticated.
    fn is_required(&self, role: Role) -> bool;

    /// The keys for a link on which either end requires authentication.
    fn keys(&self, role: Role, kind: LinkKind) -> Keys;
}

/// The keys of one end of a link.
#[derive(Clone, Default)]
pub struct Keys {
    /// A dialer sends a proof under each of these.
    pub offered: Vec<ClusterSecret>,
    /// A proof under any of these authenticates the other end.
    pub accepted: Vec<ClusterSecret>,
    /// The other end needs no proof.
    pub is_trusted: bool,
}

impl Credentials {
    pub(super) fn cluster_name(&self) -> ClusterName {
        match self {
            Credentials::Named(name, _) => name.clone(),
            _ => ClusterName::default(),
        }
    }

    pub(super) fn state(&self, role: Role) -> SecretState {
        match self {
            Credentials::Secrets(_) => SecretState::Set,
            Credentials::Local(policy) if policy.is_required(role) => SecretState::Local,
            Credentials::Local(_) | Credentials::None => SecretState::Unset,
            Credentials::Named(_, inner) => inner.state(role),
        }
    }

    pub(super) fn keys(&self, role: Role, kind: LinkKind) -> Keys {
        match self {
            Credentials::None => Keys::default(),
            Credentials::Secrets(all) => {
                Keys { offered: all.clone(), accepted: all.clone(), is_trusted: false }
            }
            Credentials::Local(policy) => policy.keys(role, kind),
            Credentials::Named(_, inner) => inner.keys(role, kind),
        }
    }
}

impl From<Option<ClusterSecret>> for Credentials {
    fn from(secret: Option<ClusterSecret>) -> Credentials {
        secret.map_or(Credentials::None, |secret| Credentials::Secrets(vec![secret]))
    }
}
