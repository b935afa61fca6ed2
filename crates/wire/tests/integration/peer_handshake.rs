//! Tests of the handshake, with both ends in one process.

use std::sync::Arc;

use proptest::prelude::*;
use trefoil_clock::{ClusterId, NodeId};
use trefoil_wire::peer::{
    ClusterName, ClusterSecret, Credentials, HandshakeError, Handshaker, Hello, LinkKind,
    PEER_VERSIONS, Peer, SecretState, VersionRange,
};

const GOLDEN: &str = include_str!("../golden/peer-handshake-v5.txt");
const VERSION_5: VersionRange = VersionRange { min: 5, max: 5 };

fn hello(node: u128) -> Hello {
    Hello {
        versions: VERSION_5,
        node: NodeId(node),
        cluster: ClusterId(0xc0 + node),
        nonce: [node as u8; 32],
        client_port: 6378 + node as u16,
        client_tls_port: 0,
        secret: SecretState::Unset,
    }
}

/// A stand-in for the HMAC that depends on the key and on every byte of the input.
fn secret(key: u8) -> Option<ClusterSecret> {
    Some(Arc::new(move |covered: &[u8]| {
        let mut mac = [key; 32];
        for (at, byte) in covered.iter().enumerate() {
            mac[at % 32] = mac[at % 32].wrapping_mul(31).wrapping_add(*byte);
        }
        mac
    }))
}

type Outcome = Result<Peer, HandshakeError>;

/// Both ends of a handshake, with their output and results.
struct Exchange {
    ends: [Handshaker; 2],
    said: [Vec<u8>; 2],
    consumed: [usize; 2],
    outcomes: [Option<Outcome>; 2],
    transcript: Vec<String>,
}

impl Exchange {
    fn new(dialer: Hello, key: impl Into<Credentials>, listener: Handshaker) -> Exchange {
        let mut said = Vec::new();
        let dialer = Handshaker::dial(dialer, key, &mut said);
        let transcript = vec![format!("dialer {}", hex(&said))];
        let (consumed, outcomes) = ([0; 2], [None, None]);
        Exchange { ends: [dialer, listener], said: [said, vec![]], consumed, outcomes, transcript }
    }

    /// Passes at most `most` bytes on to each end, in turn, until neither sends more.
    fn run(mut self, most: usize) -> Exchange {
        let mut shown = [0usize; 2];
        loop {
            let before = self.consumed;
            for end in [1, 0] {
                let from = 1 - end;
                let until = self.said[from].len().min(shown[end].saturating_add(most));
                shown[end] = until;
                self.pass(end, until);
            }
            if self.consumed == before && (0..2).all(|end| shown[end] == self.said[1 - end].len()) {
                return self;
            }
        }
    }

    fn pass(&mut self, end: usize, until: usize) {
        if self.outcomes[end].is_some() {
            return;
        }
        let mut out = Vec::new();
        let input = &self.said[1 - end][self.consumed[end]..until];
        match self.ends[end].read(input, &mut out) {
            Ok(progress) => {
                self.consumed[end] += progress.used;
                self.outcomes[end] = progress.peer.map(Ok);
            }
            Err(error) => self.outcomes[end] = Some(Err(error)),
        }
        if !out.is_empty() {
            self.transcript.push(format!("{} {}", ["dialer", "listener"][end], hex(&out)));
        }
        self.said[end].extend_from_slice(&out);
    }

    fn outcomes(self) -> (Outcome, Outcome) {
        let [dialer, listener] = self.outcomes;
        (dialer.expect("the dialer finished"), listener.expect("the listener finished"))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn meet(keys: [Option<ClusterSecret>; 2]) -> Exchange {
    let [dialer, listener] = keys;
    Exchange::new(hello(1), dialer, Handshaker::accept(hello(2), listener)).run(usize::MAX)
}

fn peer(node: u128) -> Peer {
    let Hello { node, cluster, client_port, client_tls_port, .. } = hello(node);
    Peer { version: 5, versions: VERSION_5, node, cluster, client_port, client_tls_port }
}

#[test]
fn the_handshake_bytes_are_pinned() {
    let scripts = [
        ("no secret", meet([None, None])),
        ("one secret", meet([secret(5), secret(5)])),
        ("two secrets", meet([secret(5), secret(6)])),
    ];
    let mut actual = String::new();
    for (title, exchange) in scripts {
        actual += &format!("# {title}\n{}\n", exchange.transcript.join("\n"));
    }
    assert_eq!(actual, GOLDEN);
}

#[test]
fn both_ends_learn_the_identity_of_the_other() {
    for keys in [[None, None], [secret(5), secret(5)]] {
        assert_eq!(meet(keys).outcomes(), (Ok(peer(2)), Ok(peer(1))));
    }
}

#[test]
fn different_secrets_are_reported_to_both() {
    let (dialer, listener) = meet([secret(5), secret(6)]).outcomes();
    assert_eq!(listener, Err(HandshakeError::SecretDiffers { node: NodeId(1) }));
    let Err(HandshakeError::Refused { text }) = dialer else { panic!("{dialer:?}") };
    assert!(text.starts_with("the cluster secrets of this node and of node 0000"), "{text}");
}

#[test]
fn a_secret_on_one_side_only_is_reported_to_both() {
    let (dialer, listener) = meet([None, secret(6)]).outcomes();
    assert_eq!(dialer, Err(HandshakeError::SecretMissingHere { node: NodeId(2) }));
    assert_eq!(listener, Err(HandshakeError::SecretMissingThere { node: NodeId(1) }));
    let (dialer, listener) = meet([secret(6), None]).outcomes();
    assert_eq!(dialer, Err(HandshakeError::SecretMissingThere { node: NodeId(2) }));
    assert_eq!(listener, Err(HandshakeError::SecretMissingHere { node: NodeId(1) }));
}

#[test]
fn the_newest_common_version_is_spoken_or_none() {
    let range = |min, max| VersionRange { min, max };
    assert_eq!(range(1, 3).highest_common(range(2, 5)), Some(3));
    assert_eq!(range(1, 2).highest_common(range(3, 5)), None);
    assert_eq!(range(4, 9).highest_common(range(1, 3)), None);
    let (own, other) = (range(6, 7), VERSION_5);
    let dialer = Hello { versions: own, ..hello(1) };
    let exchange = Exchange::new(dialer, None, Handshaker::accept(hello(2), None)).run(usize::MAX);
    let (dialer, listener) = exchange.outcomes();
    assert_eq!(dialer, Err(HandshakeError::NoCommonVersion { node: NodeId(2), own, other }));
    assert_eq!(
        listener,
        Err(HandshakeError::NoCommonVersion { node: NodeId(1), own: other, other: own })
    );
    assert_eq!(
        listener.expect_err("they differ").to_string(),
        "no common protocol version: this node speaks 5, the other one 6 to 7; its cluster is at \
         feature level 6, so upgrade this node"
    );
}

#[test]
fn a_node_does_not_follow_itself() {
    let exchange =
        Exchange::new(hello(1), None, Handshaker::accept(hello(1), None)).run(usize::MAX);
    let same = HandshakeError::SameNode { node: NodeId(1) };
    assert_eq!(exchange.outcomes(), (Err(same.clone()), Err(same)));
}

#[test]
fn a_dialer_without_the_magic_gets_no_reply() {
    let mut out = Vec::new();
    let mut listener = Handshaker::accept(hello(2), secret(5));
    let refused = listener.read(b"GET / HTTP/1.1\r\n\r\n", &mut out);
    assert_eq!(refused, Err(HandshakeError::NotAPeer));
    assert_eq!(listener.read(b"TREFOILP", &mut out), Err(HandshakeError::NotAPeer));
    assert!(out.is_empty());
}

#[test]
fn a_replayed_proof_is_rejected() {
    let recorded = meet([secret(5), secret(5)]);
    let mut listener = Handshaker::accept(Hello { nonce: [77; 32], ..hello(2) }, secret(5));
    let refused = listener.read(&recorded.said[0], &mut Vec::new());
    assert_eq!(refused, Err(HandshakeError::SecretDiffers { node: NodeId(1) }));
}

#[test]
fn a_reflected_proof_is_rejected() {
    let mut said = Vec::new();
    let mut dialer = Handshaker::dial(hello(1), secret(5), &mut said);
    let mut listener = Vec::new();
    Handshaker::accept(hello(2), secret(5)).read(&said, &mut listener).expect("a hello");
    let mut proof = Vec::new();
    dialer.read(&listener, &mut proof).expect("a hello");
    let refused = dialer.read(&proof, &mut Vec::new());
    assert_eq!(refused, Err(HandshakeError::SecretDiffers { node: NodeId(2) }));
}

#[test]
fn bytes_after_the_handshake_are_not_consumed() {
    let recorded = meet([secret(5), secret(5)]);
    let mut listener = Handshaker::accept(hello(2), secret(5));
    let input = [&recorded.said[0][..], b"frames"].concat();
    let progress = listener.read(&input, &mut Vec::new()).expect("a valid handshake");
    assert_eq!(progress.peer, Some(peer(1)));
    assert_eq!(&input[progress.used..], b"frames");
}

fn named(name: &str, is_joining: bool) -> Credentials {
    Credentials::Named(ClusterName { name: name.into(), is_joining }, Box::new(secret(5).into()))
}

#[test]
fn cluster_names_must_match_unless_members_are_adopting_one() {
    let longest = "n".repeat(253);
    // Each end has a name, and may be joining.
    let cases = [
        ((&*longest, true), (&*longest, true), true),
        (("", true), ("", false), true),
        (("a", false), ("", false), true),
        (("a", false), ("b", false), false),
        (("a", true), ("b", true), false),
        (("a", true), ("", false), false),
        (("", true), ("a", false), false),
    ];
    for (one, other, links) in cases {
        for (from, to) in [(one, other), (other, one)] {
            let listener = Handshaker::accept(hello(2), named(to.0, to.1));
            let ends = Exchange::new(hello(1), named(from.0, from.1), listener);
            let (dialer, listener) = ends.run(usize::MAX).outcomes();
            let expected = |own: &str, other: &str| {
                (!links)
                    .then(|| HandshakeError::WrongCluster { own: own.into(), other: other.into() })
            };
            assert_eq!(dialer.err(), expected(from.0, to.0));
            assert_eq!(listener.err(), expected(to.0, from.0));
        }
    }
}

#[test]
fn a_cluster_name_ends_the_hello_and_must_be_printable() {
    let sent = |name, is_joining| {
        let (own, mut said) = (Hello { versions: PEER_VERSIONS, ..hello(1) }, Vec::new());
        let _dialer = Handshaker::dial(own, named(name, is_joining), &mut said);
        said
    };
    assert_eq!(sent("a/b", true)[sent("", false).len()..], *b"\x01\x03a/b");
    assert_eq!(Handshaker::requested_kind(&sent("a\n", false)), Err(HandshakeError::Malformed));
}

#[test]
fn a_hello_of_a_later_version_may_be_longer() {
    let mut said = Vec::new();
    let _dialer = Handshaker::dial(hello(1), None, &mut said);
    // An empty cluster name and no TLS port come first.
    said.extend_from_slice(b"\0\0\0\0more");
    let len = (said.len() - 14) as u32;
    said[8..10].copy_from_slice(&(len as u16).to_le_bytes());
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&len.to_le_bytes());
    digest.update(&said[14..]);
    said[10..14].copy_from_slice(&(digest.finalize() as u32).to_le_bytes());
    let progress = Handshaker::accept(hello(2), None).read(&said, &mut Vec::new());
    assert_eq!(progress.map(|progress| progress.peer), Ok(Some(peer(1))));
}

#[test]
fn the_proof_covers_the_link_kind() {
    let current = |node| Hello { versions: PEER_VERSIONS, ..hello(node) };
    let dial = |kind| {
        let mut said = Vec::new();
        (Handshaker::dial_for(kind, current(1), secret(5), &mut said), said)
    };
    for (received, byte) in [(LinkKind::Control, 1), (LinkKind::Forward, 3)] {
        let (mut dialer, said) = (dial(LinkKind::Control).0, dial(received).1);
        assert_eq!((&said[15..19], &said[86..]), (&[6, 0, 7, 0][..], &[byte, 0][..]));
        assert_eq!(Handshaker::requested_kind(&said), Ok(Some(received)));
        assert!((0..said.len()).all(|end| Handshaker::requested_kind(&said[..end]) == Ok(None)));
        let (mut reply, mut proof) = (Vec::new(), Vec::new());
        let mut listener = Handshaker::accept(current(2), secret(5));
        listener.read(&said, &mut reply).expect("a hello");
        dialer.read(&reply, &mut proof).expect("a hello");
        assert_eq!(listener.read(&proof, &mut reply).is_ok(), received == LinkKind::Control);
    }
}

#[test]
fn the_tls_port_follows_an_empty_cluster_name() {
    let mut said = Vec::new();
    drop(Handshaker::dial(Hello { client_tls_port: 258, ..hello(1) }, None, &mut said));
    assert_eq!(said[88..], [0, 0, 2, 1]);
    let peer = Handshaker::accept(hello(2), None).read(&said, &mut Vec::new()).expect("a hello");
    assert_eq!(peer.peer.map(|peer| peer.client_tls_port), Some(258));
}

#[test]
fn the_short_hello_of_release_0_1_is_refused_with_advice() {
    let sent = "545245464f494c504800b75c7977010100010001000000000000000000000000000000c100000000\
        00000000000000000000000101010101010101010101010101010101010101010101010101010101\
        010101eb1800";
    let byte = |at| u8::from_str_radix(&sent[at..at + 2], 16).expect("hexadecimal");
    let sent: Vec<u8> = (0..sent.len()).step_by(2).map(byte).collect();
    let refused = Handshaker::accept(hello(2), None).read(&sent, &mut Vec::new());
    let text = refused.expect_err("too old").to_string();
    assert!(text.contains("(release 0.1.0), which cannot run beside this release; stop all nodes"));
}

#[test]
fn a_later_release_falls_back_to_this_version() {
    let later = Hello { versions: VersionRange { min: 2, max: 9 }, ..hello(1) };
    let listener = Handshaker::accept(Hello { versions: PEER_VERSIONS, ..hello(2) }, secret(5));
    let (dialer, listener) = Exchange::new(later, secret(5), listener).run(usize::MAX).outcomes();
    for outcome in [dialer, listener] {
        assert_eq!(outcome.map(|peer| peer.version), Ok(PEER_VERSIONS.max));
    }
}

#[test]
fn a_listener_that_requires_a_level_refuses_older_releases_by_name() {
    let meet = |versions| {
        let mut listener = Handshaker::accept(Hello { versions: PEER_VERSIONS, ..hello(2) }, None);
        listener.offer(VersionRange { min: 7, max: 7 });
        Exchange::new(Hello { versions, ..hello(1) }, None, listener).run(usize::MAX).outcomes()
    };
    let (_, refused) = meet(VersionRange { min: 5, max: 6 });
    assert_eq!(
        refused.expect_err("too old").to_string(),
        "no common protocol version: this node speaks 7, the other one 5 to 6 (release 0.6.0); the \
         cluster is at feature level 7, so upgrade the older node to release 0.7.0 or later"
    );
    let (_, refused) = meet(VersionRange { min: 90, max: 91 });
    assert!(refused.expect_err("too new").to_string().ends_with("level 90, so upgrade this node"));
    let (listener, _) = meet(PEER_VERSIONS);
    assert_eq!(listener.map(|peer| peer.versions.min), Ok(7));
}

proptest! {
    #[test]
    fn a_split_handshake_has_the_same_result(most in 1usize..200) {
        let listener = Handshaker::accept(hello(2), secret(5));
        let exchange = Exchange::new(hello(1), secret(5), listener).run(most);
        prop_assert_eq!(exchange.outcomes(), (Ok(peer(2)), Ok(peer(1))));
    }

    #[test]
    fn a_corrupted_handshake_never_succeeds(
        at in any::<prop::sample::Index>(),
        bit in 0..8,
        keyed in any::<bool>(),
    ) {
        let key = || if keyed { secret(5) } else { None };
        let mut said = meet([key(), key()]).said[0].clone();
        let at = at.index(said.len());
        said[at] ^= 1u8 << bit;
        let progress = Handshaker::accept(hello(2), key()).read(&said, &mut Vec::new());
        prop_assert!(!matches!(progress, Ok(progress) if progress.peer.is_some()));
    }
}
