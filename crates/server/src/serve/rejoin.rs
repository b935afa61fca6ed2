//! The sockets of a [`Rejoin`], and the restart that follows it.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use trefoil_clock::{Identity, NodeId};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_node::startup::DamagedMember;
use trefoil_replica::repair::rejoin::Rejoin;
use trefoil_transport::{Connector, Introduction, LinkKind, PeerTls, announce};

use crate::clock::{uptime_ms, wall_ms};
use crate::http::Http;
use crate::membership::Sockets;
use crate::{runtime_file, supervision};

const START_AGAIN: &str = "this node rejoins its cluster when you start it again";

/// Blocks until the node may rejoin, and then restarts the process. It returns only with an error.
pub(super) fn run(member: &DamagedMember, disk: &FsDisk, http: &Http) -> Result<()> {
    let DamagedMember { settings, damage } = member;
    let _pid_files = (
        // A full disk is an obstacle that the rejoin reports.
        runtime_file::RuntimeFile::write_pid(&disk.dir().join("trefoil.pid"), 0o600).ok(),
        supervision::pidfile(&settings.process),
    );
    let identity = Identity { node: NodeId(rand::random()), cluster: damage.record.cluster };
    let connector =
        Connector::new(settings, identity, None, true, None, PeerTls::configured(settings)?);
    // Port 0 says that this process accepts no connections.
    let own = Introduction { address: ([127, 0, 0, 1], 0).into(), generation: 0 };
    let mut sockets = Sockets::open(&connector, LinkKind::Control, own, Vec::new())?;
    let mut rejoin = Rejoin::new(disk.clone(), damage.clone(), announce::seeds(settings)?);
    let mut messages = Vec::new();
    while !rejoin.step(uptime_ms(), wall_ms(), &mut sockets.network, &messages) {
        http.on_waiting(Some(rejoin.problem()));
        messages = sockets.receive(rejoin.deadline())?.messages;
    }
    restart(settings)
}

/// Runs the same command under the same process id. No thread or setting of the old node survives
/// that, and the new node starts exactly as it would after a crash.
fn restart(settings: &Settings) -> Result<()> {
    ensure!(
        settings.config_file().is_none_or(|path| path.is_file()),
        "the configuration file cannot be read twice; {START_AGAIN}"
    );
    let mut command = Command::new(std::env::current_exe().context(START_AGAIN)?);
    let mut args = std::env::args_os();
    command.arg0(args.next().unwrap_or_default()).args(args);
    crate::logging::flush_log();
    Err(command.exec()).context(format!("cannot restart the process; {START_AGAIN}"))
}
