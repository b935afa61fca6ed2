//! The handshake state machine for either end of a link.
//!
//! The dialer sends its hello first, and the listener sends nothing until it has seen the magic.
//! With a secret, the dialer also sends its proof first, so an unauthenticated dialer obtains no
//! proof from a listener. A proof is an HMAC over both hellos and the prover's role. The hellos
//! bind it to this link's versions, ids and nonces, which prevents downgrades and replay. The role
//! prevents reflecting a proof back to its sender.
//!
//! Invariants:
//! * The handshake succeeds only with a common version and, if either side has a secret, a valid
//!   proof.
//! * No input is consumed after an error.

use super::hello::{
    ClusterSecret, HandshakeError, HandshakeMessage, Hello, LinkKind, MAGIC, Peer, Role,
    SecretState, VersionRange, put_hello,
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
    secret: Option<ClusterSecret>,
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
    /// [`Hello::secret`] is derived from `secret`.
    #[must_use]
    pub fn dial(own: Hello, secret: Option<ClusterSecret>, out: &mut Vec<u8>) -> Handshaker {
        Handshaker::dial_for(LinkKind::Replication, own, secret, out)
    }

    /// Like [`Handshaker::dial`], for a link of any kind.
    #[must_use]
    pub fn dial_for(
        kind: LinkKind,
        own: Hello,
        secret: Option<ClusterSecret>,
        out: &mut Vec<u8>,
    ) -> Handshaker {
        let handshaker = Handshaker { kind, ..Handshaker::new(Role::Dialer, own, secret) };
        handshaker.send_hello(out);
        handshaker
    }

    /// Starts the listener's side.
    #[must_use]
    pub fn accept(own: Hello, secret: Option<ClusterSecret>) -> Handshaker {
        Handshaker::new(Role::Listener, own, secret)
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
            Some((HandshakeMessage::Hello(_, kind), _)) => Ok(Some(kind)),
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

    fn new(role: Role, own: Hello, secret: Option<ClusterSecret>) -> Handshaker {
        let state = if secret.is_some() { SecretState::Set } else { SecretState::Unset };
        let own = Hello { secret: state, ..own };
        Handshaker { role, kind: LinkKind::Replication, own, secret, state: State::AwaitsHello }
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
                    let is_proved = matches!(self.state, State::AwaitsProof { .. });
                    assert_eq!(is_proved, self.secret.is_some(), "a secret requires a proof");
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
            (HandshakeMessage::Hello(other, kind), State::AwaitsHello) => {
                if self.role == Role::Listener {
                    self.kind = kind;
                }
                self.on_hello(other, out)?
            }
            (HandshakeMessage::Proof(mac), State::AwaitsProof { peer, other }) => {
                let (peer, other) = (*peer, *other);
                Some(self.on_proof(mac, peer, &other, out)?)
            }
            _ => return Err(HandshakeError::Malformed),
        };
        Ok(Some((shared + bytes, peer)))
    }

    fn on_hello(
        &mut self,
        other: Hello,
        out: &mut Vec<u8>,
    ) -> Result<Option<Peer>, HandshakeError> {
        if self.role == Role::Listener {
            self.send_hello(out);
        }
        let version = self.negotiate(&other)?;
        let Hello { versions, node, cluster, client_port, .. } = other;
        let peer = Peer { version, versions, node, cluster, client_port };
        if self.secret.is_none() {
            return Ok(Some(peer));
        }
        if self.role == Role::Dialer {
            self.prove(&other, out);
        }
        self.state = State::AwaitsProof { peer, other };
        Ok(None)
    }

    /// Checks that the two hellos are compatible, and returns the version to use.
    fn negotiate(&self, other: &Hello) -> Result<u16, HandshakeError> {
        let own = &self.own;
        let version = own
            .versions
            .highest_common(other.versions)
            .ok_or(HandshakeError::NoCommonVersion { own: own.versions, other: other.versions })?;
        if own.node == other.node {
            return Err(HandshakeError::SameNode { node: own.node });
        }
        match (own.secret, other.secret) {
            (SecretState::Set, SecretState::Unset) => {
                Err(HandshakeError::SecretMissingThere { node: other.node })
            }
            (SecretState::Unset, SecretState::Set) => {
                Err(HandshakeError::SecretMissingHere { node: other.node })
            }
            _ => Ok(version),
        }
    }

    fn on_proof(
        &mut self,
        mac: [u8; 32],
        peer: Peer,
        other: &Hello,
        out: &mut Vec<u8>,
    ) -> Result<Peer, HandshakeError> {
        let prover = match self.role {
            Role::Dialer => Role::Listener,
            Role::Listener => Role::Dialer,
        };
        let expected = self.mac(prover, other);
        if !expected.is_some_and(|expected| equal_in_constant_time(&expected, &mac)) {
            return Err(HandshakeError::SecretDiffers { node: peer.node });
        }
        if self.role == Role::Listener {
            self.prove(other, out);
        }
        Ok(peer)
    }

    fn send_hello(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        HandshakeMessage::Hello(self.own, self.kind).encode(out);
    }

    fn prove(&self, other: &Hello, out: &mut Vec<u8>) {
        if let Some(mac) = self.mac(self.role, other) {
            HandshakeMessage::Proof(mac).encode(out);
        }
    }

    /// The proof of the side with role `prover`: the HMAC of that role, the dialer's hello and the
    /// listener's hello.
    fn mac(&self, prover: Role, other: &Hello) -> Option<[u8; 32]> {
        let secret = self.secret.as_ref()?;
        let (dialer, listener) = match self.role {
            Role::Dialer => (&self.own, other),
            Role::Listener => (other, &self.own),
        };
        let mut covered = vec![prover as u8];
        put_hello(&mut covered, dialer, self.kind);
        put_hello(&mut covered, listener, self.kind);
        Some(secret(&covered))
    }
}

/// Compares all bytes, so that timing does not reveal the first difference.
fn equal_in_constant_time(left: &[u8; 32], right: &[u8; 32]) -> bool {
    let difference = left.iter().zip(right).fold(0, |seen, (left, right)| seen | (left ^ right));
    std::hint::black_box(difference) == 0
}
