//! Handshakes between nodes without a secret, as one or as two operating system users.

use trefoil_clock::NodeId;
use trefoil_wire::peer::{
    Credentials, Handshaker, Hello, PEER_VERSIONS, SecretState, VersionRange,
};

use super::*;
use crate::acl::{NewChannels, User};

/// A node of its own cluster. Each line of `file` is a user's name and rules.
fn node(cluster: u128, requirepass: &str, file: &[&str]) -> LocalAuth {
    crate::worker::install_commands(std::iter::empty(), &[]);
    let account = |line: &&str| {
        let (name, rules) = line.split_once(' ').expect("a name and rules");
        let user = User::parse(rules.as_bytes(), NewChannels::All).expect("valid rules");
        Arc::new(Account::local(name.as_bytes(), user))
    };
    let users = Users::from_file(file.iter().map(account).collect(), &Catalog::default());
    let clusters = vec![ClusterId(cluster)];
    LocalAuth {
        requirepass: requirepass.into(),
        ..LocalAuth::new(&Settings::default(), Arc::new(users), clusters)
    }
}

/// A connection between ports, which differ at its two ends if it is relayed.
struct Link {
    is_same_user: bool,
    ports: &'static str,
}

impl LocalLink for Link {
    fn is_same_user(&self) -> bool {
        self.is_same_user
    }

    fn addresses(&self, _: Role) -> String {
        self.ports.into()
    }
}

fn end(node: &LocalAuth, is_same_user: bool, ports: &'static str) -> Credentials {
    Credentials::Local(node.clone().for_link(Link { is_same_user, ports }))
}

fn connects(dialer: Credentials, versions: VersionRange, listener: Credentials) -> bool {
    let hello = |id: u8, versions| Hello {
        versions,
        node: NodeId(id.into()),
        cluster: ClusterId(999),
        nonce: [id; 32],
        client_port: 0,
        client_tls_port: 0,
        secret: SecretState::Unset,
    };
    let mut sent = Vec::new();
    let dialer = Handshaker::dial_for(LinkKind::Control, hello(1, versions), dialer, &mut sent);
    let mut ends = [Handshaker::accept(hello(2, PEER_VERSIONS), listener), dialer];
    let mut completed = 0;
    for turn in 0..4 {
        let Ok(progress) = ends[turn % 2].read(&std::mem::take(&mut sent), &mut sent) else {
            return false;
        };
        completed += usize::from(progress.peer.is_some());
    }
    completed == 2
}

/// Whether the nodes link as the same user, and as different users.
fn links(dialer: &LocalAuth, listener: &LocalAuth) -> [bool; 2] {
    [true, false].map(|is_same| {
        connects(end(dialer, is_same, "1 2"), PEER_VERSIONS, end(listener, is_same, "1 2"))
    })
}

const ADMIN: &str = "admin on >a ~* +@all";
const APP: &str = "app on >b ~b* +@all";
const OFF: &str = "default off";

#[test]
fn only_requirepass_admits_another_user() {
    let with_masterauth = |text: &str| LocalAuth { masterauth: text.into(), ..node(1, "", &[]) };
    let cases = [
        (node(1, "", &[]), node(2, "", &[]), [true, true]),
        (node(1, "pw", &[]), node(2, "pw", &[]), [true, true]),
        (with_masterauth("pw"), node(2, "pw", &[]), [true, true]),
        (node(1, "", &[]), node(2, "pw", &[]), [false, false]),
        (node(1, "guess", &[]), node(2, "pw", &[]), [false, false]),
        (node(2, "", &[]), node(2, "pw", &[]), [true, false]),
        (node(1, "pw", &[]), node(2, "", &[]), [true, false]),
        (node(1, "pw", &[]), node(2, "pw", &[OFF]), [false, false]),
        (node(1, "pw", &[]), node(2, "pw", &["default on nopass ~* +get"]), [false, false]),
        (node(1, "", &[]), node(2, "", &["default on nopass ~* +get"]), [false, false]),
        (node(1, "pw", &["default on >new ~* +@all"]), node(2, "pw", &[]), [true, false]),
        (node(1, "", &[OFF, APP]), node(2, "", &[OFF, APP]), [true, false]),
        (node(1, "", &[APP]), node(2, "pw", &[APP]), [false, false]),
        (node(1, "", &[OFF, APP]), node(2, "", &[OFF, APP, ADMIN]), [false, false]),
        (node(1, "", &[ADMIN]), node(2, "", &[OFF, APP, ADMIN]), [true, false]),
        (with_masterauth("a"), node(2, "", &[OFF, APP, ADMIN]), [true, false]),
        (with_masterauth("b"), node(2, "", &[OFF, APP, ADMIN]), [false, false]),
    ];
    for (at, (dialer, listener, expected)) in cases.iter().enumerate() {
        assert_eq!(links(dialer, listener), *expected, "case {at}");
    }
}

#[test]
fn a_third_user_cannot_relay_the_handshake() {
    let (dialer, listener) = (node(1, "pw", &[]), node(2, "pw", &[]));
    assert!(!connects(end(&dialer, false, "1 3"), PEER_VERSIONS, end(&listener, false, "4 2")));
}

#[test]
fn a_node_that_has_not_loaded_its_users_refuses_other_users() {
    for password in ["", "pw"] {
        let loading = LocalAuth { is_loading: true, ..node(2, password, &[]) };
        assert_eq!(links(&node(1, password, &[]), &loading), [true, false]);
    }
}

#[test]
fn no_claimed_version_spares_a_process_of_the_same_user_its_proof() {
    // The dialer's hello names this cluster.
    let listener = node(999, "pw", &[]);
    for max in 1..=PEER_VERSIONS.max {
        let versions = VersionRange { min: 1, max };
        assert!(!connects(Credentials::None, versions, end(&listener, true, "1 2")), "{max}");
    }
}
