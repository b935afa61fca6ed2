//! A WAL receiver's choice of addresses and its timeouts, against a sender that only shakes hands.

use std::sync::Arc;

use trefoil_clock::{ClusterId, NodeId, RegionId};
use trefoil_config::settings::Settings;
use trefoil_replication::multi_leader::LinkError;
use trefoil_wire::peer::{FrameReader, Handshaker, Hello, Message, PEER_VERSIONS, SecretState};

use super::{ReceiverHost, ReceiverSet, WalReceiver};
use crate::host::NoHost;
use crate::merging::state::Merging;
use crate::peers::link::{Dial, Disconnect, LinkDriver, Now};
use crate::replica::Replica;

const PEER: RegionId = RegionId(1);
const THIRD: RegionId = RegionId(2);

struct TestHost;

impl ReceiverHost for TestHost {
    fn nonce(&mut self) -> [u8; 32] {
        [7; 32]
    }
}

/// Region `a`, and its receiver for region `b`, whose nodes have ports 2 and 3.
struct Region {
    replica: Arc<Replica>,
    receiver: WalReceiver<TestHost>,
    now_ms: u64,
}

impl Region {
    fn new() -> Region {
        let settings = Settings::default();
        *settings.replication.region.write().expect("unpoisoned") = b"a".into();
        *settings.replication.regions.write().expect("unpoisoned") =
            b"a=h:1,b=h:2,b=h:3,c=h:4".into();
        let replica = Replica::configured_for_tests(NoHost, settings);
        let receiver = WalReceiver::new(Arc::clone(&replica), PEER, 1, TestHost);
        let region = Region { replica, receiver, now_ms: 0 };
        region.merging().begin_epoch(&region.replica, region.now().wall_ms);
        region.merging().set_link(THIRD, None, region.now().wall_ms);
        region
    }

    fn merging(&self) -> &Merging {
        &self.replica.merging
    }

    fn now(&self) -> Now {
        Now { uptime_us: self.now_ms * 1_000, wall_ms: 1_700_000_000_000 + self.now_ms }
    }

    fn step(&mut self) {
        self.now_ms += 1;
        self.receiver.step(self.now());
    }

    /// Returns the next port that is dialed, and how many milliseconds that took.
    fn next_dial(&mut self) -> (u16, u64) {
        for waited_ms in 0..60_000 {
            self.step();
            if let Some(Dial::Replication { port, .. }) = self.receiver.link().take_dial() {
                return (port, waited_ms);
            }
        }
        panic!("the receiver does not dial");
    }

    /// Accepts the dial, and returns the relay mask of the subscription.
    fn accept(&mut self) -> u64 {
        let hello = Hello {
            versions: PEER_VERSIONS,
            node: NodeId(9),
            cluster: ClusterId(9),
            nonce: [9; 32],
            client_port: 9,
            client_tls_port: 0,
            secret: SecretState::Unset,
        };
        let (mut handshake, mut input) = (Handshaker::accept(hello, None), FrameReader::new());
        let mut is_greeted = false;
        self.receiver.link().on_connected();
        for _ in 0..10 {
            self.step();
            let (link, mut reply) = (self.receiver.link(), Vec::new());
            input.feed(link.unsent());
            link.on_sent(link.unsent().len());
            if !is_greeted {
                let greeted = handshake.read(input.unread(), &mut reply).expect("a valid hello");
                input.consume(greeted.used);
                is_greeted = greeted.peer.is_some();
                link.feed(&reply);
            } else if let Ok(Some((_, Message::Subscribe(listen)))) = input.next_message() {
                return listen.relays;
            }
        }
        panic!("the receiver does not subscribe");
    }
}

#[test]
fn a_static_list_gets_one_receiver_for_each_peer() {
    let (region, mut set) = (Region::new(), ReceiverSet::default());
    assert_eq!(set.step(&region.replica, region.now()), [PEER, THIRD]);
    assert_eq!(set.step(&region.replica, region.now()), []);
    assert!(set.deadline_us().is_some(), "it keeps running the timers of homes");
}

#[test]
fn failed_dials_go_round_the_addresses_and_a_subscription_from_the_peer_ends_the_delay() {
    let mut region = Region::new();
    assert_eq!(region.next_dial().0, 2);
    region.receiver.link().on_closed(Disconnect::Failed("refused".into()));
    assert!(matches!(region.next_dial(), (3, 250..)));
    region.receiver.link().on_closed(Disconnect::Failed("refused".into()));
    region.merging().redial.wake(PEER);
    assert!(matches!(region.next_dial(), (2, 10..20)));
}

#[test]
fn a_silent_peer_times_out_in_the_handshake_and_after_it() {
    let mut region = Region::new();
    region.next_dial();
    region.receiver.link().on_connected();
    assert!(matches!(region.next_dial(), (3, 5_000..6_000)));
    region.accept();
    assert!(matches!(region.next_dial(), (2, 10_000..11_000)));
}

#[test]
fn a_wider_subscription_goes_to_the_same_node() {
    let mut region = Region::new();
    assert_eq!((region.next_dial().0, region.accept()), (2, 0b011));
    region.merging().set_link(THIRD, Some(LinkError::Closed), region.now().wall_ms);
    assert_eq!((region.next_dial().0, region.accept()), (2, 0b111));
}
