//! Keeps resolving and dialing the addresses that a network wants to reach.
//!
//! Each connection attempt has its own short-lived thread, so a dead host delays nothing else.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use mio::Token;
use trefoil_clock::{NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_replica::threads;

use super::handshake::LinkError;
use super::links::{Links, SWEEP_MS};
use super::{Connector, LinkKind, PeerStream, Wake, resolver, sightings};

/// An address is dialed for this long after it was last wanted.
const WANTED_MS: u64 = 3_000;
/// Its state is kept for this long, which also keeps repeated errors out of the log.
const REMEMBERED_MS: u64 = 120_000;
/// How often the DNS cache is read for a name that has endpoints.
const RESOLVE_INTERVAL_MS: u64 = 100;
const RETRY_UNREACHABLE_MS: u64 = 100;
const RETRY_REFUSED_MS: u64 = 1_000;
/// The due time of work that a thread is doing now.
const IN_PROGRESS: u64 = u64::MAX;
/// A node with a member table also closes such links while it starts, but not this many in a row.
const UNANSWERED_MAX: u32 = 20;
const OUTCOMES_MAX: usize = 256;

pub(super) struct Dialer {
    targets: SortedMap<PeerAddress, Target>,
    jobs: Jobs,
    outcomes: Receiver<Outcome>,
    /// When a turn next visits all targets.
    sweep_at_ms: u64,
}

#[derive(Default)]
struct Target {
    wanted_at_ms: u64,
    resolve_at_ms: u64,
    /// The last successful lookup. It stays in use while the name does not resolve.
    endpoints: SortedMap<SocketAddr, Endpoint>,
    is_unresolved: bool,
}

#[derive(Default)]
struct Endpoint {
    link: Option<Token>,
    dial_at_ms: u64,
    last_error: Option<LinkError>,
    /// The successful handshakes in a row after which the node has not introduced itself.
    unanswered: u32,
    /// The node was seen here, but its name does not resolve to this address.
    is_guess: bool,
}

enum Outcome {
    Dialed(PeerAddress, SocketAddr, Result<PeerStream, LinkError>),
    Accepted(PeerStream),
}

#[derive(Clone)]
struct Jobs {
    connector: Connector,
    kind: LinkKind,
    outcomes: SyncSender<Outcome>,
    wake: Wake,
}

impl Dialer {
    /// Also takes the incoming connections of this kind.
    pub(super) fn new(connector: &Connector, kind: LinkKind, wake: Wake) -> Dialer {
        let (sender, outcomes) = sync_channel(OUTCOMES_MAX);
        let jobs = Jobs { connector: connector.clone(), kind, outcomes: sender, wake };
        let Jobs { outcomes: sender, wake, .. } = jobs.clone();
        connector.on_accept(kind, move |stream| {
            if sender.try_send(Outcome::Accepted(stream)).is_ok() {
                wake();
            }
        });
        Dialer { targets: SortedMap::new(), jobs, outcomes, sweep_at_ms: 0 }
    }

    /// Asks for connections to everything that an address resolves to.
    pub(super) fn want(&mut self, now_ms: u64, address: &PeerAddress) {
        let target = self.targets.entry(address.clone()).or_default();
        target.wanted_at_ms = now_ms;
        self.jobs.start_due(now_ms, address, target);
    }

    /// The links that were dialed for an address.
    pub(super) fn links(&self, address: &PeerAddress) -> impl Iterator<Item = Token> {
        let target = self.targets.get(address);
        target.into_iter().flat_map(|it| it.endpoints.values()).filter_map(|it| it.link)
    }

    /// The nodes at an address, if all its IPv4 or all its IPv6 endpoints have answered. One family
    /// suffices because the nodes of a dual-stack name may listen on only one.
    pub(super) fn nodes_at(
        &self,
        address: &PeerAddress,
        links: &Links,
    ) -> Option<SortedSet<NodeId>> {
        let all = &self.targets.get(address)?.endpoints;
        let endpoints = || all.iter().filter(|(_, it)| !it.is_guess);
        let node = |endpoint: &Endpoint| match endpoint.last_error {
            Some(LinkError::SameNode) => Some(self.jobs.connector.node()),
            _ => links.node_of(endpoint.link?),
        };
        let is_complete = |like: &SocketAddr| {
            endpoints().all(|(at, it)| at.is_ipv4() != like.is_ipv4() || node(it).is_some())
        };
        let nodes = || endpoints().filter_map(|(_, it)| node(it)).collect();
        endpoints().any(|(at, _)| is_complete(at)).then(nodes)
    }

    /// The reason why a handshake fails with one of the addresses that are being dialed.
    pub(super) fn refusal(&self, now_ms: u64) -> Option<String> {
        let mut wanted = self.targets.iter().filter(|(_, it)| now_ms < it.wanted_at_ms + WANTED_MS);
        wanted.find_map(|(address, target)| {
            target.endpoints.values().find_map(|endpoint| match &endpoint.last_error {
                Some(LinkError::Refused(why) | LinkError::TooOld { text: why, .. })
                    if !endpoint.is_guess =>
                {
                    Some(format!("cannot link to peer {address}: {why}"))
                }
                _ => None,
            })
        })
    }

    /// Whether the node at an address keeps closing membership links after their handshake.
    pub(super) fn lacks_member_table(&self, address: &PeerAddress) -> bool {
        let is_turned_away =
            |target: &Target| target.endpoints.values().any(|it| it.unanswered > UNANSWERED_MAX);
        self.jobs.kind == LinkKind::Membership
            && self.targets.get(address).is_some_and(is_turned_away)
    }

    /// Adds new connections to `links`, and starts the lookups and attempts that are due.
    pub(super) fn turn(&mut self, now_ms: u64, links: &mut Links) {
        while let Ok(outcome) = self.outcomes.try_recv() {
            match outcome {
                Outcome::Accepted(stream) => {
                    links.add(now_ms, stream, None);
                }
                Outcome::Dialed(address, at, result) => {
                    let result = result.map(|stream| links.add(now_ms, stream, Some(&address)));
                    self.on_dialed(now_ms, &address, at, result);
                }
            }
        }
        if now_ms < self.sweep_at_ms {
            return;
        }
        self.sweep_at_ms = now_ms + SWEEP_MS;
        self.targets.retain(|_, target| now_ms < target.wanted_at_ms + REMEMBERED_MS);
        self.forget_closed(links);
        for (address, target) in &mut self.targets {
            if now_ms < target.wanted_at_ms + WANTED_MS {
                self.jobs.start_due(now_ms, address, target);
            }
        }
    }

    /// Allows the endpoints whose links have ended to be dialed again.
    pub(super) fn forget_closed(&mut self, links: &Links) {
        for endpoint in self.targets.values_mut().flat_map(|it| it.endpoints.values_mut()) {
            endpoint.link.take_if(|token| !links.contains(*token));
            if endpoint.link.is_some_and(|token| links.node_of(token).is_some()) {
                endpoint.unanswered = 0;
            }
        }
    }

    /// Whether the latest attempts on all of an address's endpoints have failed, at about
    /// `since_ms` or later.
    pub(super) fn has_failed_since(&self, address: &PeerAddress, since_ms: u64) -> bool {
        let has_failed = |it: &Endpoint| {
            it.last_error.is_some() && (since_ms + 1..IN_PROGRESS).contains(&it.dial_at_ms)
        };
        let endpoints = self.targets.get(address).map(|target| &target.endpoints);
        endpoints.is_some_and(|all| !all.is_empty() && all.values().all(has_failed))
    }

    fn on_dialed(
        &mut self,
        now_ms: u64,
        address: &PeerAddress,
        at: SocketAddr,
        result: Result<Option<Token>, LinkError>,
    ) {
        let target = self.targets.get_mut(address);
        let Some(endpoint) = target.and_then(|it| it.endpoints.get_mut(&at)) else { return };
        let retry_ms = match result {
            Ok(_) | Err(LinkError::Unreachable(_)) => RETRY_UNREACHABLE_MS,
            Err(LinkError::Refused(_) | LinkError::TooOld { .. } | LinkError::SameNode) => {
                RETRY_REFUSED_MS
            }
        };
        endpoint.dial_at_ms = now_ms + retry_ms;
        endpoint.unanswered =
            if result.is_ok() { endpoint.unanswered.saturating_add(1) } else { 0 };
        match &result {
            Ok(link) => endpoint.link = *link,
            Err(LinkError::SameNode) => {}
            Err(error) if endpoint.last_error.as_ref() == Some(error) => {}
            // An address without a host alternates between a timeout and "no route".
            Err(LinkError::Unreachable(_))
                if matches!(endpoint.last_error, Some(LinkError::Unreachable(_))) => {}
            Err(error) if *address == at.into() => {
                tracing::warn!("cannot connect to peer {at}, retrying: {error}");
            }
            Err(error) => {
                tracing::warn!("cannot connect to peer {address} ({at}), retrying: {error}");
            }
        }
        endpoint.last_error = result.err();
    }
}

impl Target {
    /// Takes the endpoints of a name from the DNS cache and from sightings.
    fn resolve(&mut self, now_ms: u64, address: &PeerAddress) {
        let result = resolver::known_endpoints(address);
        let error = result.as_ref().err().filter(|it| it.kind() != ErrorKind::WouldBlock);
        let was_unresolved = std::mem::replace(&mut self.is_unresolved, error.is_some());
        if let Some(error) = error.filter(|_| !was_unresolved) {
            tracing::warn!("cannot resolve {address}, retrying: {error}");
        }
        let found = result.unwrap_or_else(|_| {
            self.endpoints.iter().filter(|(_, it)| !it.is_guess).map(|(at, _)| *at).collect()
        });
        let all = sightings::complete(&address.host(), address.port(), found.clone());
        self.resolve_at_ms = now_ms + if all.is_empty() { SWEEP_MS } else { RESOLVE_INTERVAL_MS };
        self.endpoints.retain(|at, _| all.contains(at));
        for at in all {
            self.endpoints.entry(at).or_default().is_guess = !found.contains(&at);
        }
    }
}

impl Jobs {
    fn start_due(&self, now_ms: u64, address: &PeerAddress, target: &mut Target) {
        if let PeerAddress::Ip(at) = address {
            target.endpoints.entry(*at).or_default();
        } else if target.resolve_at_ms <= now_ms {
            target.resolve(now_ms, address);
        }
        for (&at, endpoint) in &mut target.endpoints {
            if endpoint.link.is_none() && endpoint.dial_at_ms <= now_ms {
                let address = address.clone();
                endpoint.dial_at_ms = self.spawn(now_ms, move |jobs| {
                    let result = jobs.connector.dial(&address.host(), at, jobs.kind);
                    Outcome::Dialed(address, at, result)
                });
            }
        }
    }

    /// Runs a job on a new thread, and returns the time at which it is next due.
    fn spawn(&self, now_ms: u64, job: impl FnOnce(&Jobs) -> Outcome + Send + 'static) -> u64 {
        let jobs = self.clone();
        let thread = threads::spawn("dial", move || {
            if jobs.outcomes.send(job(&jobs)).is_ok() {
                (jobs.wake)();
            }
        });
        if thread.is_ok() { IN_PROGRESS } else { now_ms + RETRY_REFUSED_MS }
    }
}
