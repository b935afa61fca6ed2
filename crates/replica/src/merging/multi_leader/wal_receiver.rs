//! The driver that receives one remote replica's log.
//!
//! It dials the peer's addresses in turn until it finds the leader, authenticates, and runs an
//! [`InboundStream`] until that fails or needs another subscription. Between connections it records
//! why the link is down. Only the leader of a region receives.
//!
//! A step queues records for the log and wakes nobody for them. The carrier has them written once
//! it has stepped all receivers that are due, so that these share one write and one round.

use std::sync::Arc;

use trefoil_clock::{Identity, RegionId};
use trefoil_config::region_map::{Address, Participation};
use trefoil_replication::multi_leader::{LinkError, Refusal};
use trefoil_wire::peer::{Handshaker, Hello, SecretState, VersionRange};

use super::inbound::{
    End, InboundStream, ReceiverHost, Receiving, TICK_US, check_open, next_tick_us, transport,
};
use crate::merging::state::Endpoint;
use crate::peers::link::{Dial, Link, LinkDriver, Now};
use crate::replica::Replica;
use crate::sync::lock;

const REDIAL_AFTER_US: u64 = 250_000;
const HANDSHAKE_TIMEOUT_US: u64 = 5_000_000;
const LOG_AGAIN_AFTER_US: u64 = 60_000_000;

/// Receives and merges the log of one other region or leaderless node.
pub struct WalReceiver<H> {
    receiving: Receiving<H>,
    /// The port on which this node serves clients.
    client_port: u16,
    state: State,
    /// The number of failed connections, which selects the next address.
    failures: usize,
    /// The address that was dialed last.
    address: Address,
    /// Recently logged errors, and the uptime at which each was logged.
    logged: Vec<(LinkError, u64)>,
    deadline_us: u64,
}

enum State {
    Idle,
    /// Waits to dial again.
    BackOff {
        since_us: u64,
    },
    Dialing,
    Handshake {
        handshake: Box<Handshaker>,
        timeout_at_us: u64,
    },
    Streaming(Box<InboundStream>),
    Finished,
}

impl<H: ReceiverHost> WalReceiver<H> {
    /// Creates the receiver for a peer that [`super::ReceiverSet`] has named.
    #[must_use]
    pub fn new(replica: Arc<Replica>, peer: RegionId, client_port: u16, host: H) -> Self {
        WalReceiver {
            receiving: Receiving::new(replica, peer, host),
            client_port,
            state: State::Idle,
            failures: 0,
            address: Address::default(),
            logged: Vec::new(),
            deadline_us: 0,
        }
    }

    /// Closes the connection and releases what it holds, such as a claim on the exclusive gate.
    pub fn stop(&mut self, now: Now) {
        if !matches!(self.state, State::Idle | State::BackOff { .. } | State::Finished) {
            self.receiving.disconnect(now);
        }
        self.state = State::Finished;
    }

    /// Takes one action, and returns the next deadline.
    fn advance(&mut self, now: Now) -> Result<u64, End> {
        let now_us = now.uptime_us;
        self.state = match &mut self.state {
            State::Streaming(stream) => return stream.step(&mut self.receiving, now),
            State::Finished => return Ok(u64::MAX),
            State::Idle => self.dial(now),
            // Two nodes whose links keep failing would otherwise wake each other in a busy loop.
            State::BackOff { since_us } if now_us < *since_us + TICK_US => {
                return Ok(*since_us + TICK_US);
            }
            State::BackOff { since_us } => {
                let redial_at_us = *since_us + TICK_US + REDIAL_AFTER_US;
                let is_back = self.receiving.merging().redial.take(self.receiving.peer);
                if !is_back && now_us < redial_at_us {
                    return Ok(redial_at_us);
                }
                State::Idle
            }
            State::Dialing if self.receiving.link.is_dialing() => {
                return Ok(next_tick_us(now, true));
            }
            State::Dialing => {
                check_open(&self.receiving.link)?;
                let handshake = Box::new(self.greet());
                State::Handshake { handshake, timeout_at_us: now_us + HANDSHAKE_TIMEOUT_US }
            }
            State::Handshake { handshake, timeout_at_us } => {
                let Link { input, output, .. } = &mut self.receiving.link;
                let greeted = handshake.read(input.unread(), output).map_err(transport)?;
                input.consume(greeted.used);
                let Some(peer) = greeted.peer else {
                    check_open(&self.receiving.link)?;
                    if *timeout_at_us <= now_us {
                        return Err(LinkError::HandshakeTimeout.into());
                    }
                    self.receiving.link.is_starved = true;
                    return Ok(*timeout_at_us);
                };
                let (merging, id) = (self.receiving.merging(), self.receiving.peer);
                if !merging.map().admits(peer.node, id) {
                    return Err(LinkError::Refused(Refusal::NotMember.to_string()).into());
                }
                lock(&merging.dialed).insert(id, (peer.node, self.address.clone()));
                lock(&merging.cluster_ids).insert(id, peer.cluster);
                self.receiving.replica.note_announced(&peer, String::new());
                let host = self.address.0.clone();
                merging
                    .set_endpoint(id, Endpoint { node: peer.node, host, port: peer.client_port });
                State::Streaming(Box::new(InboundStream::open(&mut self.receiving, &peer, now)?))
            }
        };
        Ok(now_us)
    }

    fn dial(&mut self, now: Now) -> State {
        let (merging, peer) = (self.receiving.merging(), self.receiving.peer);
        let map = merging.map();
        let addresses = map.nodes(peer);
        if addresses.is_empty() || map.participation() == Participation::Removed {
            return State::Finished;
        }
        if !self.receiving.replica.replication.is_leading() {
            merging.set_link(peer, Some(LinkError::NotLeader), now.wall_ms);
            return self.back_off(now);
        }
        self.address = addresses[self.failures % addresses.len()].clone();
        let (host, port) = self.address.clone();
        self.receiving.link.dial(Dial::Replication { host, port });
        State::Dialing
    }

    fn back_off(&mut self, now: Now) -> State {
        self.failures += 1;
        State::BackOff { since_us: now.uptime_us }
    }

    /// Queues this node's hello.
    fn greet(&mut self) -> Handshaker {
        let Receiving { replica, host, link, .. } = &mut self.receiving;
        let Identity { node, cluster } = replica.replication.identity();
        let own = Hello {
            versions: VersionRange::since(replica.feature_level.required()),
            node,
            cluster,
            nonce: host.nonce(),
            client_port: self.client_port,
            client_tls_port: replica.second_client_port(),
            secret: SecretState::Unset,
        };
        Handshaker::dial(own, host.credentials(), &mut link.output)
    }

    /// Records why the link is down. Repeats of the same reason are logged only occasionally.
    fn on_link_down(&mut self, error: LinkError, now: Now) {
        let peer = self.receiving.peer;
        self.logged.retain(|(_, at_us)| now.uptime_us < at_us + LOG_AGAIN_AFTER_US);
        if !self.logged.iter().any(|(logged, _)| *logged == error) {
            let (name, (host, port)) = (self.receiving.merging().map().name(peer), &self.address);
            tracing::warn!("replication link to \"{name}\" ({host}:{port}) is down: {error}");
            self.receiving.has_logged_up = false;
            self.logged.push((error.clone(), now.uptime_us));
        }
        self.receiving.merging().set_link(peer, Some(error), now.wall_ms);
    }
}

impl<H: ReceiverHost> LinkDriver for WalReceiver<H> {
    fn step(&mut self, now: Now) {
        self.deadline_us = self.advance(now).unwrap_or_else(|end| {
            self.receiving.disconnect(now);
            self.state = match end {
                End::Resubscribe => State::Idle,
                End::Failed(error) => {
                    self.on_link_down(error, now);
                    self.back_off(now)
                }
            };
            now.uptime_us
        });
        let is_streaming = matches!(self.state, State::Streaming(_));
        self.receiving.replica.vitals.on_receiver_turn(self.receiving.peer, is_streaming);
    }

    fn deadline_us(&self) -> u64 {
        self.deadline_us
    }

    fn link(&mut self) -> &mut Link {
        &mut self.receiving.link
    }

    fn is_finished(&self) -> bool {
        matches!(self.state, State::Finished)
    }
}
