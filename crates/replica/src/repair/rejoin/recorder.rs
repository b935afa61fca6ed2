//! Keeps the files `node.peers` and `node.replicated` of a running node up to date.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Epoch, Lsn, SortedMap};
use trefoil_cluster::control::ControlView;
use trefoil_log::Disk;

use super::record::{self, PeerRecord, Scope, encode, peer_addresses};
use super::succession;
use crate::repair::rejoin::state::{SmallFiles, is_marked_replicated};
use crate::replica::Replica;
use crate::single_leader::replication::LinkState;
use crate::storage::manifest::REPLICATED_POLICIES;

/// How often the files are read back. A scrub request also causes that.
const CHECK_MS: u64 = 60_000;
/// The wait after a `w 1` writer has left, so that short connections do not each cost a sync.
const QUIET_MS: u64 = 2_000;

/// Gives a starting node its directory. `is_empty` says that it is new and leads without any data.
///
/// # Errors
/// The directory cannot be written.
pub fn attach<D: Disk + 'static>(replica: &Replica, disk: D, is_empty: bool) -> io::Result<()> {
    let state = &replica.rejoin;
    state.attach(Box::new(disk));
    match state.returned_permits().filter(|_| has_write_quorum(replica)) {
        Some(permits) if is_empty => {
            state.mark_replicated(replica.replication.identity().node, permits)
        }
        Some(_) => Ok(()),
        None => state.permit_sole_copies().map(drop),
    }
}

/// Whether the node has live membership, and a `w` other than 1.
fn has_write_quorum(replica: &Replica) -> bool {
    let settings = &replica.settings.replication;
    settings.live_maps.get().is_some() && settings.write_quorum.load(Relaxed) != 0
}

/// Writes the files when their contents change, and replaces damaged ones.
#[derive(Default)]
pub(crate) struct Recorder {
    record: Option<PeerRecord>,
    /// Whether `record` is what the file holds.
    is_stored: bool,
    is_marked: bool,
    sole_copies: Option<SoleCopies>,
    has_ended_succession: bool,
    check_at_ms: u64,
    scrub_request: u64,
    has_failed: bool,
}

/// The part of the log that may hold writes which no other member has.
#[derive(Clone, Copy)]
struct SoleCopies {
    permits: u64,
    end: Lsn,
    quiet_at_ms: u64,
}

impl Recorder {
    /// `leader` is the peer address at which replication last reached a leader.
    pub(crate) fn step(&mut self, replica: &Replica, now_ms: u64, leader: Option<&str>) {
        let files = replica.rejoin.files.get().filter(|_| replica.rejoin.is_registered());
        let Some((files, view)) = files.zip(replica.control_plane.view()) else { return };
        let request = replica.scrub.requested();
        if now_ms >= self.check_at_ms || request != self.scrub_request {
            let found = PeerRecord::load(&**files);
            if self.check_at_ms == 0 {
                self.record = found.clone().filter(|it| it.node == view.own);
            }
            self.is_stored = found == self.record;
            self.is_marked = is_marked_replicated(&**files, view.own);
            (self.check_at_ms, self.scrub_request) = (now_ms + CHECK_MS, request);
        }
        let result = (self.update_marker(replica, &view, now_ms))
            .and_then(|()| self.store(&**files, self.current(replica, &view, leader)))
            .and_then(|()| self.end_succession(replica, &view, &**files));
        if let (Err(error), false) = (&result, self.has_failed) {
            tracing::error!(
                "cannot update the files for `on-corruption rejoin`, retrying: {error}"
            );
        }
        self.has_failed = result.is_err();
    }

    fn store(&mut self, files: &dyn SmallFiles, record: Option<PeerRecord>) -> io::Result<()> {
        if !self.is_stored || record != self.record {
            (self.record, self.is_stored) = (record, false);
            files.store(record::FILE, self.record.as_ref().map(encode).as_deref())?;
            self.is_stored = true;
        }
        Ok(())
    }

    /// The record that the node should have now.
    fn current(
        &self,
        replica: &Replica,
        view: &ControlView,
        leader: Option<&str>,
    ) -> Option<PeerRecord> {
        let (replication, live) = (&replica.replication, replica.control_plane.live.view());
        let is_streaming = replication.leader().is_some_and(|it| it.state == LinkState::Streaming);
        let is_synced = replication.is_leading() || is_streaming && replication.is_ready();
        let (mut peers, mut cluster) = (peer_addresses(replica, view.own), view.state.cluster);
        let topology = replica.topology();
        let scope = match &live {
            _ if view.state.members.len() > 1 => Scope::Group,
            Some(_) if peers.is_empty() => return None,
            Some(_) => Scope::Member,
            None if topology.merges() => {
                replica.members().others().next().map(|_| Scope::StaticMember)?
            }
            _ if replication.is_leading() || topology.is_managed() => return None,
            _ if !is_synced => return self.record.clone(),
            _ => {
                (peers, cluster) = ([leader?.parse().ok()?].into(), replication.cluster());
                Scope::ManualFollower
            }
        };
        let granted = view.state.shards.get(&view.shard).map_or(Epoch(0), |shard| shard.epoch);
        let epoch = match (&self.record, replication.epoch()) {
            _ if matches!(scope, Scope::Member | Scope::StaticMember) => Epoch(0),
            (_, own) if is_synced => own,
            (Some(record), _) => record.epoch,
            (None, Epoch(0)) => granted,
            (None, own) => own.min(granted),
        };
        let rejoined_ms = replica.rejoin.predecessor.get().map(|it| it.replaced_ms);
        Some(PeerRecord {
            node: view.own,
            cluster: live.map_or(cluster, |live| live.table.cluster),
            scope,
            epoch,
            peers,
            parameters: parameters(replica, view),
            rejoined_ms: rejoined_ms.or_else(|| self.record.as_ref()?.rejoined_ms),
        })
    }

    /// Writes `node.replicated` once the peers have the log up to the last possible `w 1` write.
    fn update_marker(
        &mut self,
        replica: &Replica,
        view: &ControlView,
        now_ms: u64,
    ) -> io::Result<()> {
        if !replica.topology().merges() {
            return Ok(());
        }
        // Another leader of the region could acknowledge such a write.
        if !has_write_quorum(replica) || view.state.members.len() > 1 {
            return replica.rejoin.permit_sole_copies().map(drop);
        }
        let Some(permits) = replica.rejoin.returned_permits() else { return Ok(()) };
        let Some(known) = self.sole_copies.filter(|it| it.permits == permits) else {
            let end = replica.keyspace.sequencer().last_lsn();
            self.sole_copies = Some(SoleCopies { permits, end, quiet_at_ms: now_ms + QUIET_MS });
            let files = replica.rejoin.files.get();
            self.is_marked = files.is_some_and(|it| is_marked_replicated(&**it, view.own));
            return Ok(());
        };
        let peers = || replica.members().others();
        if !self.is_marked
            && now_ms >= known.quiet_at_ms
            && peers().next().is_some()
            && peers().all(|peer| replica.merging.link(peer).acked >= Some(known.end))
        {
            replica.rejoin.mark_replicated(view.own, permits)?;
            self.is_marked = true;
        }
        Ok(())
    }

    /// Deletes `node.rejoin` once this node is durably a member and its predecessor is not.
    fn end_succession(
        &mut self,
        replica: &Replica,
        view: &ControlView,
        files: &dyn SmallFiles,
    ) -> io::Result<()> {
        let former = replica.rejoin.predecessor.get().filter(|_| !self.has_ended_succession);
        let Some((former, record)) = former.zip(self.record.as_ref()) else { return Ok(()) };
        let is_durable = record.scope != Scope::Group || view.state.synced.contains_key(&view.own);
        if is_durable && !view.state.members.contains_key(&former.node) {
            assert!(self.is_stored, "node.peers is durable before node.rejoin is deleted");
            files.store(succession::FILE, None)?;
            self.has_ended_succession = true;
            tracing::info!("this node has replaced node {}, whose files were damaged", former.node);
        }
        Ok(())
    }
}

/// The cluster supplies the shard, the acknowledgement policies and, with live membership, `n`.
fn parameters(replica: &Replica, view: &ControlView) -> SortedMap<String, String> {
    let is_live = replica.settings.replication.live_maps.get().is_some();
    let names = ["mode", "region", "regions"].into_iter().chain((!is_live).then_some("n"));
    let stored = |name: &str| Some((name.to_owned(), replica.manifest.get()?.policy(name)?));
    let own = view.state.members.get(&view.own);
    let kind = own.map(|own| ("member-kind".to_owned(), own.kind.name().to_owned()));
    names.chain(REPLICATED_POLICIES).filter_map(stored).chain(kind).collect()
}
