//! The file `node.rejoin`, which turns a damaged node's directory into that of its replacement.
//!
//! It exists from the decision until the replacement is complete. A start after a crash at any step
//! therefore joins the same cluster, and never founds one.

use std::io;

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_cluster::state::PeerAddress;
use trefoil_config::settings::Settings;
use trefoil_log::Disk;

use super::record::{PeerRecord, decode, encode};
use crate::control::removal::rename_own_files;
use crate::repair::rejoin::state::{Predecessor, SmallFiles};
use crate::storage::data_dir::{LeaderAddress, PortKind};
use crate::storage::manifest::Manifest;

pub(super) const FILE: &str = "node.rejoin";

/// A rejoin that the peers have confirmed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Succession {
    /// The damaged node's record, with its peers' current addresses and the time of this rejoin.
    pub(super) former: PeerRecord,
    /// The target of REPLICAOF: its host, its port, and whether that is a peer port.
    pub(super) leader: Option<(String, u16, bool)>,
    pub(super) are_files_aside: bool,
}

impl Succession {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// It is unreadable or damaged.
    pub fn read<D: Disk>(disk: &D) -> io::Result<Option<Succession>> {
        let damaged = || {
            io::Error::other(format!(
                "{FILE} is damaged, and this node was joining its cluster in place of a damaged \
                 one; delete that file, and start the node with --join"
            ))
        };
        disk.load(FILE)?.map(|bytes| decode(&bytes).ok_or_else(damaged)).transpose()
    }

    pub(super) fn write<D: Disk>(&self, disk: &D) -> io::Result<()> {
        disk.store(FILE, Some(&encode(self)))
    }

    /// Continues a rejoin, if there is one: sets the old files aside, and completes the settings.
    /// `seeds` are the configured `join` addresses. Call it before anything reads the directory.
    ///
    /// # Errors
    /// The directory cannot be read or changed.
    pub fn resume<D: Disk>(
        disk: &D,
        settings: &Settings,
        seeds: Vec<PeerAddress>,
    ) -> io::Result<Option<Succession>> {
        let mut succession = match Succession::read(disk) {
            Ok(Some(succession)) => succession,
            // The directory is that of a member, old or new, which can do without the file.
            Err(_) if PeerRecord::read(disk).is_some() => {
                return disk.store(FILE, None).map(|()| None);
            }
            other => return other,
        };
        if !succession.are_files_aside {
            let prefix = format!("damaged-{}-", &succession.former.node.to_string()[..8]);
            // Diverged archives are the only copies of their writes, and must stay visible.
            rename_own_files(disk, &prefix, |name| name == FILE || name.starts_with("diverged-"))?;
            succession.are_files_aside = true;
            succession.write(disk)?;
            tracing::warn!(
                "joining as a new node; delete the old files, {prefix}*, when you no longer need \
                 them"
            );
        }
        let is_new = matches!(Manifest::read(disk), Ok(None));
        succession.configure(settings, seeds, is_new)?;
        Ok(Some(succession))
    }

    fn configure(
        &self,
        settings: &Settings,
        seeds: Vec<PeerAddress>,
        is_new: bool,
    ) -> io::Result<()> {
        assert!(self.are_files_aside, "a successor never starts from the damaged files");
        let set = |name: &str, value: &str| {
            trefoil_config::put(settings, &[(name.as_bytes(), value.as_bytes())])
                .map_err(|error| io::Error::other(format!("{FILE}: {error}")))
        };
        for (name, value) in &self.former.parameters {
            // Once there is a manifest, it has all but the kind.
            if (is_new || name == "member-kind") && !settings.is_given(name) {
                set(name, value)?;
            }
        }
        if self.leader.is_some() {
            return Ok(());
        }
        let seeds = self.former.peers.iter().cloned().chain(seeds).map(|seed| seed.to_string());
        set("join", &seeds.collect::<Vec<_>>().join(" "))?;
        // With this value a node only ever joins.
        set("bootstrap-expect", "1")
    }

    /// The node that is being replaced.
    #[must_use]
    pub fn predecessor(&self) -> Predecessor {
        let PeerRecord { node, cluster, rejoined_ms, .. } = self.former;
        Predecessor { node, cluster, replaced_ms: rejoined_ms.unwrap_or_default() }
    }

    /// The id of the new node, given a random one.
    #[must_use]
    pub fn successor(&self, random: NodeId) -> NodeId {
        if is_planted(Defect::RejoinKeepsIdentity) { self.former.node } else { random }
    }

    /// The leader to follow, if the damaged node had one from REPLICAOF.
    #[must_use]
    pub fn leader(&self) -> Option<LeaderAddress> {
        let (host, port, is_peer_port) = self.leader.clone()?;
        let door = if is_peer_port { PortKind::Peers } else { PortKind::Clients };
        Some(LeaderAddress { host, port, door })
    }
}
