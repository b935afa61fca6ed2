//! The replication role that a node starts in.

use anyhow::{Context as _, Result};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_replica::data_dir::{
    LeaderAddress, PortKind, SavedMembers, SavedRole, load_members, load_role, save_role,
};

pub(crate) use crate::transport::secret;

/// The role that was kept; at the first start what the configuration says.
pub(crate) fn role(
    settings: &Settings,
    disk: &FsDisk,
    managed: bool,
) -> Result<(SavedRole, SavedMembers)> {
    if managed {
        // The cluster says it, each time.
        return Ok((SavedRole::Leader, SavedMembers::default()));
    }
    let members = load_members(disk)?;
    if let Some(role) = load_role(disk)? {
        return Ok((role, members));
    }
    let role = match configured_leader(settings) {
        None => SavedRole::Leader,
        Some(leader) => SavedRole::Follower { leader, adopts: true },
    };
    save_role(disk, &role).context("cannot save this node's role")?;
    Ok((role, members))
}

/// The leader that the command line or the configuration file names.
fn configured_leader(settings: &Settings) -> Option<LeaderAddress> {
    let leader = settings.replication.replicaof();
    leader.map(|(host, port)| LeaderAddress { host, port, door: PortKind::Clients })
}
