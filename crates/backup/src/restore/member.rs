//! The multi-leader or leaderless member that a new data directory is written for.

use std::net::Ipv4Addr;

use trefoil_clock::{ClusterId, NodeId, RegionId};
use trefoil_config::ConfigError;
use trefoil_config::region_map::{LiveMap, RegionMap};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_membership::Stored;
use trefoil_membership::table::{Candidate, Endpoints, IDS_MAX, Mode, Table};
use trefoil_replica::merging::state::handlers;
use trefoil_replica::storage::manifest::{founding_n, live_mode, map_of, write_members};
use trefoil_store::Keyspace;

use crate::error::{Error, Result};
use crate::manifest::Source;

/// A member of a multi-leader or leaderless cluster.
pub struct Member {
    map: RegionMap,
    /// The mode and `n`, if the member founds a cluster with live membership.
    founds: Option<(Mode, Option<u8>)>,
    /// Its cluster can have homed keys. A static list does not say whether it is leaderless.
    pub(super) has_homes: bool,
}

impl Member {
    /// A member of a static list. Takes the values of the server's `--region`, `--regions` and
    /// `--n`.
    ///
    /// # Errors
    /// The server would refuse them.
    pub fn new(region: &str, regions: &str, n: &str) -> Result<Member> {
        let settings = parse(&[("region", region), ("regions", regions), ("n", n)])?;
        let map = RegionMap::configured(&settings.replication).map_err(Error::Topology)?;
        let map = map.ok_or_else(|| Error::Topology("--regions names no member".into()))?;
        Ok(Member { has_homes: map.copies().is_none(), map, founds: None })
    }

    /// The first member of a cluster. Takes the values of the server's `--mode`, `--region` and
    /// `--n`.
    ///
    /// # Errors
    /// The server would refuse them.
    pub fn founder(mode: &str, region: &str, n: Option<&str>) -> Result<Member> {
        let flags = [("mode", mode), ("region", region)].into_iter().chain(n.map(|n| ("n", n)));
        let settings = parse(&Vec::from_iter(flags))?;
        let wrong = || Error::Topology("--mode must be multi-leader or leaderless".into());
        let mode = live_mode(&settings).ok_or_else(wrong)?;
        let n = founding_n(&settings, mode).map_err(|error| Error::Topology(error.to_string()))?;
        let map = map_of(&first_table(NodeId(0), region, mode, n)?, RegionId(0), NodeId(0));
        Ok(Member { map, founds: Some((mode, n)), has_homes: mode != Mode::Leaderless })
    }

    /// The only member of a new table. The caller writes that table.
    pub(super) fn of_founder(table: &Table, node: NodeId) -> Member {
        Member {
            map: map_of(table, RegionId(0), node),
            founds: None,
            has_homes: table.mode != Mode::Leaderless,
        }
    }

    /// The member that wrote a stream. Its addresses are never used, and its snapshot has its
    /// shards.
    pub(super) fn of_source(source: &Source) -> Result<Member> {
        let own = source.number().filter(|_| source.members.len() <= IDS_MAX);
        let own =
            own.ok_or_else(|| Error::Topology("the backup's member list is invalid".into()))?;
        let members = source.members.iter().map(|name| (name.clone(), Vec::new())).collect();
        let placement = source.shards.map(|_| (1, Vec::new()));
        let map = RegionMap::with_live_members(
            members,
            RegionId(own as u32),
            placement,
            LiveMap::default(),
        );
        Ok(Member { map, founds: None, has_homes: false })
    }

    /// Whether the new cluster has a member of this name from its start.
    pub(super) fn knows(&self, name: &str) -> bool {
        self.map.all().any(|it| !self.map.is_gone(it) && self.map.name(it) == name)
    }

    pub(super) fn prepare(&self, keyspace: Keyspace) -> Keyspace {
        self.map.prepare(keyspace).with_handlers(handlers(&self.map))
    }

    /// Writes a founder's member table, so that it starts without topology flags.
    pub(super) fn write_table(&self, disk: &FsDisk, node: NodeId) -> Result<()> {
        let Some((mode, n)) = self.founds else { return Ok(()) };
        let table = first_table(node, self.map.name(self.map.own()), mode, n)?;
        write_members(disk, &Stored::of_founder(table).encode()).map_err(Error::rebuild)
    }
}

fn parse(flags: &[(&str, &str)]) -> Result<Settings> {
    let settings = Settings::default();
    let flags: Vec<_> = flags.iter().map(|(name, it)| (name.as_bytes(), it.as_bytes())).collect();
    trefoil_config::put(&settings, &flags).map_err(|error| {
        Error::Topology(match error {
            ConfigError::Refused { name, reason } => format!("invalid --{name}: {reason}"),
            other => other.to_string(),
        })
    })?;
    Ok(settings)
}

/// The node announces its real addresses when it starts.
fn first_table(node: NodeId, name: &str, mode: Mode, n: Option<u8>) -> Result<Table> {
    let endpoints = Endpoints { peer: (Ipv4Addr::LOCALHOST, 0).into(), client: String::new() };
    let founder = Candidate { node, name: name.into(), endpoints };
    Table::found(ClusterId::tagged(rand::random()), mode, n, &founder)
        .map_err(|refusal| Error::Topology(format!("invalid --region: {refusal}")))
}
