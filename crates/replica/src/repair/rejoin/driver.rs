//! Runs in place of a node that cannot load its files, and decides whether it may give them up.
//!
//! Invariant: it changes no file before the peers have confirmed.

use std::io;
use std::path::PathBuf;

use trefoil_clock::{NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::{MEMBERS_MAX, PeerAddress};
use trefoil_log::{Disk, DiskFile as _};

use super::record::{PeerRecord, Scope, decode, encode};
use super::succession::Succession;
use super::verdict::{CHANNEL, Message, Request, Response, Verdict};
use crate::control::network::{ControlNetwork, Received};
use crate::repair::rejoin::state::is_marked_replicated;
use crate::storage::data_dir::{PortKind, SavedRole, load_role};

const ASK_INTERVAL_MS: u64 = 200;
/// A response counts for this long after its request.
const RESPONSE_MS: u64 = 2_000;
/// A peer must confirm for this long, in order to notice other nodes that stopped with this one.
const STEADY_MS: u64 = 1_000;
/// A failing disk must not use up the cluster's replica ids.
const REJOIN_INTERVAL_MS: u64 = 24 * 60 * 60 * 1_000;

/// Why a member cannot start.
#[derive(Clone, Debug)]
pub struct Damage {
    /// The error, with its sources.
    pub cause: String,
    /// The log or a snapshot is damaged, so `trefoil log repair` applies.
    pub is_in_log: bool,
    /// The name of the data directory in messages.
    pub dir: PathBuf,
    /// The member's place in its cluster.
    pub record: PeerRecord,
}

/// A peer's latest response.
struct Latest {
    response: Response,
    /// The request from which on the peer has confirmed without a break. It is never later than
    /// the one that `response` answers.
    confirms_since_ms: u64,
}

/// A damaged member that waits for its peers or an operator. Its network must use a node id of its
/// own, so that the cluster sees the member as down.
pub struct Rejoin<D> {
    disk: D,
    damage: Damage,
    addresses: SortedSet<PeerAddress>,
    responses: SortedMap<NodeId, Latest>,
    obstacle: String,
    deadline_ms: u64,
}

impl<D: Disk> Rejoin<D> {
    /// `seeds` are the configured `join` addresses.
    pub fn new(disk: D, damage: Damage, seeds: Vec<PeerAddress>) -> Rejoin<D> {
        let addresses = damage.record.peers.iter().cloned().chain(seeds).collect();
        let (responses, obstacle) = (SortedMap::new(), String::new());
        Rejoin { disk, damage, addresses, responses, obstacle, deadline_ms: 0 }
    }

    /// The time at which the next step is due, unless a message arrives first.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.deadline_ms
    }

    /// Returns true once the decision to rejoin is durable. The caller then starts the node again.
    pub fn step(
        &mut self,
        now_ms: u64,
        wall_ms: u64,
        network: &mut impl ControlNetwork,
        messages: &[Received],
    ) -> bool {
        messages.iter().for_each(|message| self.on_message(message));
        if now_ms < self.deadline_ms {
            return false;
        }
        self.deadline_ms = now_ms + ASK_INTERVAL_MS;
        let Err(obstacle) = self.try_rejoin(now_ms, wall_ms, network) else {
            tracing::warn!("the peers have every write that this node acknowledged: rejoining");
            return true;
        };
        if obstacle != self.obstacle {
            self.obstacle = obstacle;
            tracing::error!("{}", self.problem());
        }
        false
    }

    fn on_message(&mut self, message: &Received) {
        let body = (message.channel == CHANNEL).then(|| decode(&message.body)).flatten();
        let Some(Message::Response(response)) = body else { return };
        let confirms_since_ms = match self.responses.get(&message.node) {
            Some(it) if it.response.sent_ms >= response.sent_ms => return,
            Some(it) if matches!(it.response.verdict, Verdict::Confirms { .. }) => {
                it.confirms_since_ms
            }
            _ => response.sent_ms,
        };
        debug_assert!(confirms_since_ms <= response.sent_ms, "responses count in request order");
        let room = (2 * MEMBERS_MAX).saturating_sub(self.addresses.len());
        self.addresses.extend(response.peers.iter().take(room).cloned());
        self.responses.insert(message.node, Latest { response, confirms_since_ms });
    }

    fn try_rejoin(
        &mut self,
        now_ms: u64,
        wall_ms: u64,
        network: &mut impl ControlNetwork,
    ) -> Result<(), String> {
        self.check_own_files(wall_ms)?;
        let leader = self.manual_leader()?;
        let PeerRecord { node, cluster, scope, epoch, .. } = self.damage.record;
        let body =
            encode(&Message::Request(Request { sent_ms: now_ms, node, cluster, scope, epoch }));
        self.addresses.iter().for_each(|address| network.send(CHANNEL, None, address, &body));
        self.responses.retain(|_, it| now_ms.saturating_sub(it.response.sent_ms) < RESPONSE_MS);
        if let Some(refusal) = network.refusal().filter(|_| self.responses.is_empty()) {
            return Err(refusal);
        }
        let peers = self.confirmed_peers()?;
        debug_assert!(!peers.is_empty(), "a node gives up its files only for a cluster to join");
        let former = PeerRecord { peers, rejoined_ms: Some(wall_ms), ..self.damage.record.clone() };
        let succession = Succession { former, leader, are_files_aside: false };
        succession
            .write(&self.disk)
            .map_err(|error| format!("it cannot write to its disk: {error}"))
    }

    fn check_own_files(&self, wall_ms: u64) -> Result<(), String> {
        let PeerRecord { node, scope, rejoined_ms, .. } = self.damage.record;
        let unreadable = |error| format!("it cannot read its directory: {error}");
        if scope == Scope::StaticMember {
            return Err("a static member list admits no replacement".into());
        } else if scope == Scope::Member && !is_marked_replicated(&self.disk, node) {
            return Err("it may have the only copy of writes that it acknowledged with w 1".into());
        } else if rejoined_ms.is_some_and(|at_ms| wall_ms.abs_diff(at_ms) < REJOIN_INTERVAL_MS) {
            return Err("it has already rejoined in the last 24 hours; check its disk".into());
        }
        let needed = self.data_bytes().map_err(unreadable)?;
        if self.disk.available().map_err(unreadable)? < needed {
            return Err(format!(
                "a new copy needs {} MiB of free disk space beside the old files",
                needed.div_ceil(1 << 20)
            ));
        }
        Ok(())
    }

    fn data_bytes(&self) -> io::Result<u64> {
        let names = self.disk.list()?;
        let data = names.iter().filter(|it| it.starts_with("wal-") || it.starts_with("snap-"));
        Ok(data.filter_map(|name| self.disk.open(name).ok()?.size().ok()).sum())
    }

    /// The stored role decides, because the record can be older than a promotion.
    fn manual_leader(&self) -> Result<Option<(String, u16, bool)>, String> {
        if self.damage.record.scope != Scope::ManualFollower {
            return Ok(None);
        }
        match load_role(&self.disk) {
            Ok(Some(SavedRole::Follower { leader, adopts: false })) => {
                Ok(Some((leader.host, leader.port, leader.door == PortKind::Peers)))
            }
            _ => Err("it may have stopped following its leader".into()),
        }
    }

    /// The addresses to join, if enough peers confirm and none refuses.
    fn confirmed_peers(&self) -> Result<SortedSet<PeerAddress>, String> {
        let (mut confirmed, mut awaited) = (SortedSet::new(), SortedSet::new());
        let mut peers = SortedSet::new();
        for Latest { response, confirms_since_ms } in self.responses.values() {
            match &response.verdict {
                Verdict::Refuses(reason) => return Err(reason.replace(char::is_control, " ")),
                Verdict::Confirms { member, needed }
                    if response.sent_ms - confirms_since_ms >= STEADY_MS =>
                {
                    confirmed.insert(member);
                    awaited.extend(needed);
                    peers.extend(response.peers.iter().cloned());
                }
                Verdict::Confirms { .. } | Verdict::Abstains => {}
            }
        }
        let who = match (awaited.difference(&confirmed).next(), self.damage.record.scope) {
            (Some(member), _) => format!("member {member:?}"),
            (None, _) if !peers.is_empty() => return Ok(peers),
            (None, Scope::Member) => "the other members".into(),
            (None, _) => "a leader".into(),
        };
        Err(format!("it is waiting for {who} to confirm that no acknowledged write would be lost"))
    }

    /// Why the node is not ready, and what an operator can do.
    #[must_use]
    pub fn problem(&self) -> String {
        format!(
            "this node's files are damaged, and it does not rejoin yet: {}. Start any other nodes \
             that are down. To go on without the writes that only this node may have, stop it and \
             {}. The damage: {}",
            self.obstacle,
            self.remedy(),
            self.damage.cause
        )
    }

    fn remedy(&self) -> String {
        let Damage { is_in_log, dir, record, .. } = &self.damage;
        let value = |name: &str| record.parameters.get(name).map_or("", String::as_str);
        let (name, mode, node) = (value("region"), value("mode"), record.node);
        let seed = record.peers.first().map_or("HOST:PEERPORT".into(), ToString::to_string);
        match record.scope {
            Scope::Group | Scope::ManualFollower if *is_in_log => {
                format!("run `trefoil log repair --data-dir {}`", dir.display())
            }
            Scope::Group => format!(
                "run `trefoil cluster remove {node}` against another node (or, if they have no \
                 majority, `trefoil cluster recover` on one of them), then start this one with an \
                 empty directory and --join {seed}"
            ),
            Scope::ManualFollower => format!(
                "run REPLICATION FORGET {node} on its leader, then start it with an empty \
                 directory and --replicaof"
            ),
            Scope::Member => format!(
                "run `trefoil cluster replace {name}` against another node (or, if they have no \
                 majority, `trefoil cluster remove --recover {name}`), then start this one with an \
                 empty directory and --mode {mode} --region {name} --join {seed}"
            ),
            Scope::StaticMember => format!(
                "retire its name in the other nodes' --regions (`{name}=`), append a new name, and \
                 start it under that name with an empty directory and --region-joins yes"
            ),
        }
    }
}
