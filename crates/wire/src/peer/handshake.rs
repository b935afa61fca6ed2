//! The handshake state machine for either end of a link.
//!
//! The dialer sends its hello first, and the listener sends nothing until it has seen the magic.
//! The dialer also sends its proofs first, and the listener answers only under keys that the dialer
//! has proved, so an unauthenticated dialer obtains no proof from a listener. A proof is an HMAC
//! over both hellos and the prover's role. The hellos bind it to this link's versions, ids and
//! nonces, which prevents downgrades and replay. The role prevents reflecting a proof back to its
//! sender.
//!
//! Invariants:
//! * The handshake succeeds only with a common version and, if either side has a secret, a valid
//!   proof.
//! * A side that requires authentication accepts a peer without a proof only if its keys say so.
//! * No input is consumed after an error.

use super::cluster_name::ClusterName;
use super::credentials::{ClusterSecret, Credentials, Keys};
use super::hello::{
    HandshakeError, HandshakeMessage, Hello, LinkKind, MAGIC, PROOFS_MAX, Peer, Role, SecretState,
    VersionRange, put_hello,
};

/// The result of one call of [`Handshaker::read`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandshakeProgress {
    /// The number of input bytes consumed. Once `peer` is set, the rest belongs to the link's
    /// protocol.
    pub used: usize,
    /// The other side, once the handshake is complete.
    pub peer: Option<Peer>,
}

/// One end of a handshake.
pub struct Handshaker {
    role: Role,
    kind: LinkKind,
    own: Hello,
    credentials: Credentials,
    /// Chosen once the other side's hello has arrived.
    keys: Keys,
    /// The index of the accepted key that the other side has proved.
    proved: Option<usize>,
    /// Empty until the other side's hello has arrived.
    other_cluster_name: String,
    /// The hosts that this side and the other announce to clients, or empty.
    own_client_host: String,
    other_client_host: String,
    state: State,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    /// Waiting for the magic and the other side's hello.
    AwaitsHello,
    /// Waiting for the other side's proof.
    AwaitsProof { peer: Peer, other: Hello },
    /// The handshake succeeded.
    Complete,
    /// The handshake failed, and every further read returns this error.
    Failed(HandshakeError),
}

impl Handshaker {
    /// Starts the dialer's side of a replication link, and appends its hello to `out`.
    /// [`Hello::secret`] is derived from `credentials`.
    #[must_use]
    pub fn dial(own: Hello, credentials: impl Into<Credentials>, out: &mut Vec<u8>) -> Handshaker {
        Handshaker::dial_for(LinkKind::Replication, own, credentials, out)
    }

    /// Like [`Handshaker::dial`], for a follower that may announce a host to clients.
    #[must_use]
    pub fn dial_leader(
        own: Hello,
        own_client_host: String,
        credentials: Credentials,
        out: &mut Vec<u8>,
    ) -> Handshaker {
        let handshaker =
            Handshaker { own_client_host, ..Handshaker::new(Role::Dialer, own, credentials) };
        handshaker.send_hello(out);
        handshaker
    }

    /// Like [`Handshaker::dial`], for a link of any kind.
    #[must_use]
    pub fn dial_for(
        kind: LinkKind,
        own: Hello,
        credentials: impl Into<Credentials>,
        out: &mut Vec<u8>,
    ) -> Handshaker {
        let handshaker =
            Handshaker { kind, ..Handshaker::new(Role::Dialer, own, credentials.into()) };
        handshaker.send_hello(out);
        handshaker
    }

    /// Starts the listener's side.
    #[must_use]
    pub fn accept(own: Hello, credentials: impl Into<Credentials>) -> Handshaker {
        Handshaker::new(Role::Listener, own, credentials.into())
    }

    /// The kind of link that a dialer's first bytes ask for, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The bytes do not begin with a hello.
    pub fn requested_kind(input: &[u8]) -> Result<Option<LinkKind>, HandshakeError> {
        let (magic, rest) = input.split_at(MAGIC.len().min(input.len()));
        if !MAGIC.starts_with(magic) {
            return Err(HandshakeError::NotAPeer);
        }
        match HandshakeMessage::decode(rest)? {
            None => Ok(None),
            Some((HandshakeMessage::Hello(_, kind, ..), _)) => Ok(Some(kind)),
            Some(_) => Err(HandshakeError::Malformed),
        }
    }

    /// Sets the versions that a listener offers, which can depend on the requested kind. It has no
    /// effect once the listener has sent its hello.
    pub fn offer(&mut self, versions: VersionRange) {
        if self.role == Role::Listener && self.state == State::AwaitsHello {
            self.own.versions = versions;
        }
    }

    /// The position in [`Credentials::Secrets`] of the secret that both sides have proved.
    #[must_use]
    pub fn secret_index(&self) -> Option<usize> {
        self.proved.filter(|_| self.own.secret == SecretState::Set)
    }

    /// The cluster name that the other side has presented. It is empty if it has none.
    #[must_use]
    pub fn other_cluster_name(&self) -> &str {
        &self.other_cluster_name
    }

    /// The host that the other side announces to clients. It is empty if it has none.
    #[must_use]
    pub fn other_client_host(&self) -> &str {
        &self.other_client_host
    }

    fn new(role: Role, own: Hello, credentials: Credentials) -> Handshaker {
        Handshaker {
            role,
            kind: LinkKind::Replication,
            own: Hello { secret: credentials.state(role), ..own },
            credentials,
            keys: Keys::default(),
            proved: None,
            other_cluster_name: String::new(),
            own_client_host: String::new(),
            other_client_host: String::new(),
            state: State::AwaitsHello,
        }
    }

    /// Processes the input that earlier calls have not consumed, and appends any reply to `out`.
    /// After an error, `out` may hold a refusal: send it, then close the connection.
    ///
    /// # Errors
    /// The handshake has failed. Further calls return the same error.
    pub fn read(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<HandshakeProgress, HandshakeError> {
        let mut used = 0;
        loop {
            match self.step(&input[used..], out) {
                Ok(Some((bytes, None))) => used += bytes,
                Ok(Some((bytes, peer))) => {
                    let has_secret = self.own.secret == SecretState::Set;
                    assert!(self.proved.is_some() || !has_secret, "a secret requires a proof");
                    self.state = State::Complete;
                    return Ok(HandshakeProgress { used: used + bytes, peer });
                }
                Ok(None) => return Ok(HandshakeProgress { used, peer: None }),
                Err(error) => {
                    if error.is_sent_to_peer() && !matches!(self.state, State::Failed(_)) {
                        HandshakeMessage::Refused(error.to_string()).encode(out);
                    }
                    self.state = State::Failed(error.clone());
                    return Err(error);
                }
            }
        }
    }

    /// Processes one message, and returns its length and, if it was the last one, the peer. Returns
    /// `None` if the message is incomplete or the handshake is over.
    fn step(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<(usize, Option<Peer>)>, HandshakeError> {
        let magic = match &self.state {
            State::Complete => return Ok(None),
            State::Failed(error) => return Err(error.clone()),
            State::AwaitsHello => MAGIC.len(),
            State::AwaitsProof { .. } => 0,
        };
        let shared = magic.min(input.len());
        if input[..shared] != MAGIC[..shared] {
            return Err(HandshakeError::NotAPeer);
        }
        let Some((message, bytes)) = HandshakeMessage::decode(&input[shared..])? else {
            return Ok(None);
        };
        let peer = match (message, &self.state) {
            (HandshakeMessage::Refused(text), _) => return Err(HandshakeError::Refused { text }),
            (HandshakeMessage::Hello(other, kind, name, client_host), State::AwaitsHello) => {
                self.other_client_host = client_host;
                if self.role == Role::Listener {
                    self.kind = kind;
                }
                self.on_hello(other, name, out)?
            }
            (HandshakeMessage::Proofs(macs), State::AwaitsProof { peer, other }) => {
                let (peer, other) = (*peer, *other);
                Some(self.on_proofs(&macs, peer, &other, out)?)
            }
            _ => return Err(HandshakeError::Malformed),
        };
        Ok(Some((shared + bytes, peer)))
    }

    fn on_hello(
        &mut self,
        other: Hello,
        name: ClusterName,
        out: &mut Vec<u8>,
    ) -> Result<Option<Peer>, HandshakeError> {
        if self.role == Role::Listener {
            self.send_hello(out);
        }
        let version = self.negotiate(&other)?;
        let own = self.credentials.cluster_name();
        if !own.admits(&name) {
            return Err(HandshakeError::WrongCluster { own: own.name, other: name.name });
        }
        self.other_cluster_name = name.name;
        let Hello { versions, node, cluster, client_port, client_tls_port, .. } = other;
        let peer = Peer { version, versions, node, cluster, client_port, client_tls_port };
        if [self.own.secret, other.secret] == [SecretState::Unset; 2] {
            return Ok(Some(peer));
        }
        self.keys = self.credentials.keys(self.role, self.kind);
        if self.role == Role::Dialer {
            self.prove(self.keys.offered.iter().take(PROOFS_MAX), &other, out);
        }
        self.state = State::AwaitsProof { peer, other };
        Ok(None)
    }

    /// Checks that the two hellos are compatible, and returns the version to use.
    fn negotiate(&self, other: &Hello) -> Result<u16, HandshakeError> {
        let own = &self.own;
        let version =
            own.versions.highest_common(other.versions).ok_or(HandshakeError::NoCommonVersion {
                node: other.node,
                own: own.versions,
                other: other.versions,
            })?;
        if own.node == other.node {
            return Err(HandshakeError::SameNode { node: own.node });
        }
        match (own.secret, other.secret) {
            (SecretState::Set, SecretState::Unset | SecretState::Local) => {
                Err(HandshakeError::SecretMissingThere { node: other.node })
            }
            (SecretState::Unset | SecretState::Local, SecretState::Set) => {
                Err(HandshakeError::SecretMissingHere { node: other.node })
            }
            _ => Ok(version),
        }
    }

    fn on_proofs(
        &mut self,
        macs: &[[u8; 32]],
        peer: Peer,
        other: &Hello,
        out: &mut Vec<u8>,
    ) -> Result<Peer, HandshakeError> {
        let covered = match self.role {
            Role::Dialer => self.covered(Role::Listener, other),
            Role::Listener => self.covered(Role::Dialer, other),
        };
        let is_proved = |key: &ClusterSecret| {
            let expected = key(&covered);
            macs.iter().any(|mac| equal_in_constant_time(&expected, mac))
        };
        self.proved = self.keys.accepted.iter().position(is_proved);
        self.check(peer)?;
        if self.role == Role::Listener {
            // Both sides must choose the same secret, but a local dialer may accept only some keys.
            let count = if self.own.secret == SecretState::Set { 1 } else { PROOFS_MAX };
            self.prove(
                self.keys.accepted.iter().filter(|key| is_proved(key)).take(count),
                other,
                out,
            );
        }
        Ok(peer)
    }

    /// Fails unless the peer is authenticated, or does not have to be.
    fn check(&self, peer: Peer) -> Result<Peer, HandshakeError> {
        match self.own.secret {
            _ if self.proved.is_some() => Ok(peer),
            SecretState::Unset => Ok(peer),
            SecretState::Local if self.keys.is_trusted => Ok(peer),
            SecretState::Local => {
                Err(HandshakeError::NoCredential { own: self.own.node, other: peer.node })
            }
            SecretState::Set => Err(HandshakeError::SecretDiffers { node: peer.node }),
        }
    }

    fn send_hello(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        let (name, host) = (self.credentials.cluster_name(), self.own_client_host.clone());
        HandshakeMessage::Hello(self.own, self.kind, name, host).encode(out);
    }

    fn prove<'k>(
        &self,
        keys: impl Iterator<Item = &'k ClusterSecret>,
        other: &Hello,
        out: &mut Vec<u8>,
    ) {
        let covered = self.covered(self.role, other);
        HandshakeMessage::Proofs(keys.map(|key| key(&covered)).collect()).encode(out);
    }

    /// The bytes that the side with role `prover` signs: that role, the dialer's hello and the
    /// listener's hello.
    fn covered(&self, prover: Role, other: &Hello) -> Vec<u8> {
        let (dialer, listener) = match self.role {
            Role::Dialer => (&self.own, other),
            Role::Listener => (other, &self.own),
        };
        let mut covered = vec![prover as u8];
        put_hello(&mut covered, dialer, self.kind);
        put_hello(&mut covered, listener, self.kind);
        covered
    }
}

/// Compares all bytes, so that timing does not reveal the first difference.
fn equal_in_constant_time(left: &[u8; 32], right: &[u8; 32]) -> bool {
    let difference = left.iter().zip(right).fold(0, |seen, (left, right)| seen | (left ^ right));
    std::hint::black_box(difference) == 0
}
