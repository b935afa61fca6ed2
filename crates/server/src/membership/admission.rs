//! Gives a node its replica id before it loads any data: from its `members` file, from the cluster
//! that it joins, or by founding a cluster.

use std::io::ErrorKind;
use std::net::ToSocketAddrs as _;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use trefoil_clock::{ClusterId, NodeId};
use trefoil_cluster::bootstrap::Rank;
use trefoil_cluster::state::{Addresses, PeerAddress, next_generation};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_membership::table::{Candidate, Command, Endpoints, Mode, Refusal, State, Table};
use trefoil_membership::{JoinRequest, Message, Stored};
use trefoil_replica::data_dir::load_generation;
use trefoil_replica::manifest::{Manifest, founding_n, live_mode, read_members, write_members};

use super::{Admitted, Link};
use crate::clock::{uptime_ms, wall_ms};
use crate::transport::{Connector, Discovery, Introduction, LinkKind, PeerStream, announce, text};

const ASK_INTERVAL: Duration = Duration::from_millis(150);
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node without `--mode` tries to learn its seeds' mode before it assumes single-leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Blocks until the node is a member, and completes the settings and the manifest. Returns None
/// for a node without live membership.
pub(crate) fn admit(
    settings: &Settings,
    disk: &FsDisk,
    manifest: &mut Manifest,
    connector: &Connector,
    addresses: &Addresses,
) -> Result<Option<Admitted>> {
    let (stored, mode) = (read_members(disk)?, live_mode(settings));
    let (seeds, starts) = (announce::seeds(settings)?, load_generation(disk)?);
    if stored.is_none() && mode.is_none() {
        // Closing the connection tells a probing node that there is no member table here.
        connector.on_accept(LinkKind::Membership, drop);
        let is_undecided = starts == 0
            && manifest.created_ms > 0
            && !["mode", "regions"].iter().any(|name| settings.is_given(name))
            && !settings.replication.is_witness();
        if !is_undecided || !has_live_membership(connector, &seeds) {
            return Ok(None);
        }
    }
    ensure!(
        connector.address().is_some(),
        "multi-leader and leaderless nodes need a peer listener: set --peer HOST:PORT"
    );
    let (node, generation) = (connector.node(), next_generation(starts, wall_ms()));
    let own = Introduction { address: addresses.peers.clone(), generation };
    let mut link = Link::open(connector, own, seeds.clone())?;
    let client = format!("{}:{}", addresses.client_host, addresses.client_port);
    let endpoints = Endpoints { peer: addresses.peers.clone(), client };
    let stored = match stored {
        Some(stored) => stored,
        None => {
            let request = join_request(settings, node, &endpoints, mode);
            let stored = enter(settings, &mut link, &seeds, request)?;
            write_members(disk, &stored.encode()).context("cannot write the file `members`")?;
            stored
        }
    };
    manifest.adopt(settings, &stored.table, node)?;
    Ok(Some(Admitted { link, disk: disk.clone(), stored, endpoints, generation }))
}

impl Admitted {
    /// The id of the member table's cluster.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.stored.table.cluster
    }

    /// The nodes through which `node` joins its region. The region's first node has none.
    pub(crate) fn region_seeds(&self, node: NodeId) -> Vec<PeerAddress> {
        let region = self.stored.table.member_of(node).filter(|(_, it)| it.first_node != node);
        let nodes = region.into_iter().flat_map(|(_, region)| &region.nodes);
        // Its own address stays if it is the only one, so that an empty node never leads alone.
        let count = nodes.clone().count();
        nodes.filter(|(id, _)| **id != node || count == 1).map(|(_, at)| at.peer.clone()).collect()
    }
}

fn join_request(
    settings: &Settings,
    node: NodeId,
    endpoints: &Endpoints,
    mode: Option<Mode>,
) -> JoinRequest {
    let name = text(&settings.replication.region);
    let is_named = !name.is_empty();
    let name = if is_named { name } else { format!("node-{}", &node.to_string()[..8]) };
    let candidate = Candidate { node, name, endpoints: endpoints.clone() };
    JoinRequest { candidate, zone: text(&settings.replication.zone), is_named, mode }
}

/// Joins the seeds' cluster, or founds one if there are no seeds or bootstrap chooses this node.
fn enter(
    settings: &Settings,
    link: &mut Link,
    seeds: &[PeerAddress],
    request: JoinRequest,
) -> Result<Stored> {
    let founding = request.mode.map(|mode| found(settings, mode, &request)).transpose()?;
    if let Some(stored) = founding.clone().filter(|_| seeds.is_empty()) {
        return Ok(stored);
    }
    let rank = if founding.is_some() { Rank::Empty } else { Rank::Witness };
    link.discovery = Discovery::new(settings, seeds, request.candidate.node, rank, uptime_ms());
    let (mut ask_at, mut log_at) = (Instant::now(), Instant::now() + LOG_INTERVAL);
    let mut logged = String::new();
    loop {
        if ask_at <= Instant::now() {
            ask_at = Instant::now() + ASK_INTERVAL;
            seeds.iter().for_each(|seed| link.send_to_seed(seed, &Message::Join(request.clone())));
        }
        for (_, message) in link.receive()? {
            let Message::Table(table) = message else { continue };
            link.discovery.on_joined();
            let Some(reason) = obstacle(&table, &request)? else {
                return Ok(Stored::of_joiner(*table));
            };
            if log_at <= Instant::now() && reason != logged {
                tracing::warn!("waiting to join the cluster: {reason}");
                (logged, log_at) = (reason, Instant::now() + LOG_INTERVAL);
            }
        }
        if link.discovery.step(uptime_ms(), &mut link.network) {
            tracing::info!("founding the cluster: all --join nodes are new");
            return founding.context("a new cluster needs --mode");
        }
    }
}

fn found(settings: &Settings, mode: Mode, request: &JoinRequest) -> Result<Stored> {
    let n = founding_n(settings, mode)?;
    let table = Table::found(ClusterId(rand::random()), mode, n, &request.candidate_in(mode));
    Ok(Stored::of_founder(table.context("invalid --region or --zone")?))
}

/// The reason why this table does not admit the node yet. Fails if waiting cannot help.
fn obstacle(table: &Table, request: &JoinRequest) -> Result<Option<String>> {
    if let Some(mismatch) = request.mismatch(table) {
        bail!("cannot join the cluster: {mismatch}");
    }
    match table.state_of(request.candidate.node) {
        State::Joining | State::Active | State::Leaving => Ok(None),
        State::Reserved => Ok(Some(table.progress().unwrap_or_default())),
        State::Removed => match table.after(&Command::Join(request.candidate_in(table.mode))) {
            Ok(_) => Ok(Some("a majority of its nodes has yet to accept the request".into())),
            Err(refusal @ (Refusal::Busy(_) | Refusal::Taken(_))) => Ok(Some(refusal.to_string())),
            Err(refusal) => bail!("cannot join the cluster: {refusal}"),
        },
    }
}

/// Asks the seeds in parallel whether they have live membership. The first answer counts.
fn has_live_membership(connector: &Connector, seeds: &[PeerAddress]) -> bool {
    let (answers, first) = mpsc::channel();
    let deadline = Instant::now() + PROBE_TIMEOUT;
    for seed in seeds {
        let (connector, answers) = (connector.clone(), answers.clone());
        let (host, port) = (seed.host(), seed.port());
        thread::spawn(move || {
            while Instant::now() < deadline {
                let mut addresses = (host.as_str(), port).to_socket_addrs().into_iter().flatten();
                let dial = |at| connector.dial(&host, at, LinkKind::Membership).ok();
                if let Some(stream) = addresses.find_map(dial) {
                    let _ = answers.send(is_greeted(stream, deadline));
                    return;
                }
                thread::sleep(ASK_INTERVAL);
            }
        });
    }
    drop(answers);
    first.recv_timeout(PROBE_TIMEOUT).unwrap_or(false)
}

/// A node with live membership introduces itself, and any other closes the connection.
fn is_greeted(mut stream: PeerStream, deadline: Instant) -> bool {
    while stream.unread.is_empty() && Instant::now() < deadline {
        match stream.transport.read(&mut [0]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                thread::sleep(Duration::from_millis(2));
            }
            result => return result.is_ok_and(|count| count > 0),
        }
    }
    !stream.unread.is_empty()
}
