//! `trefoil cluster recover`: makes a stopped member the only member of its cluster.

use std::io::{Write as _, stdout};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use trefoil_clock::NodeId;
use trefoil_cluster::control::Recovery;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Granted, PolicyOrigin, Shard};
use trefoil_log::FsDisk;
use trefoil_replica::control::clock::now_ms as wall_ms;
use trefoil_replica::control::recover::recover_cluster;
use trefoil_replica::storage::identity;
use trefoil_replication::single_leader::Acks;
use trefoil_server::terminal::escape;

#[derive(Args, Clone, Debug)]
pub(super) struct RecoverOptions {
    /// Data directory of the surviving node, which must be stopped.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Carry out the recovery. Without this flag, the command only shows what may be lost.
    #[arg(long)]
    force: bool,
}

pub(super) fn run(options: &RecoverOptions) -> Result<ExitCode> {
    let dir = options.data_dir.display();
    crate::small_files::restore(&options.data_dir)?;
    let Some(identity) = identity::of_dir(&options.data_dir) else {
        bail!("{dir} is not a node's data directory: it has no readable node.id");
    };
    let disk = FsDisk::open(&options.data_dir).context("the node must be stopped first")?;
    let mut shown = Ok(());
    let is_recovered = recover_cluster(&disk, wall_ms(), |recovery| {
        shown = write!(stdout(), "{}", describe(recovery, identity.node));
        shown.is_ok() && options.force
    })
    .with_context(|| format!("cannot recover a cluster from {dir}"))?;
    shown?;
    if !is_recovered {
        bail!("nothing was changed; stop the other members, then add --force to recover");
    }
    writeln!(stdout(), "Recovered. Start this node as usual, then add empty nodes with --join.")?;
    Ok(ExitCode::SUCCESS)
}

fn describe(recovery: &Recovery, own: NodeId) -> String {
    let Recovery { before, after, .. } = recovery;
    let mut text = format!("Node {own} becomes the leader and only member of its cluster.\n\n");
    text += "Removed and fenced:\n";
    for member in before.members.values().filter(|member| member.node != own) {
        text += &format!("  {} at {}\n", member.node, escape(&member.addresses.peers.to_string()));
    }
    text += "They shut down when they reach the recovered cluster. Until then, a majority of them\n\
             could still accept writes, so keep them stopped.\n\nWhat may be lost:\n";
    if let Some(shard) = before.shards.get(&before.shard_of(own)) {
        text += &format!("  - {}\n", data_at_risk(shard, own));
    }
    if before.sharding.is_enabled() {
        text += "  - The keys of all other shards. Recover one node of each separately, and merge them\n    \
                 with `trefoil export` and `trefoil import`.\n";
    }
    text +=
        "  - Writes and policy changes that the others made while this node was down or cut off.\n";
    text += "  - Writes that this node had not synced, if its machine lost power.\n\n";
    if !before.placement.leader_zones.is_empty() {
        text += "The policy leader-zones returns to any.\n";
    }
    match after.keyspaces.get(DEFAULT_KEYSPACE) {
        Some(policy) if policy.origin == PolicyOrigin::Default => {
            text += "Writes use acks async until the cluster has a second data node.\n";
        }
        Some(policy) if policy.acks.acks != Acks::Async => {
            text += &format!(
                "The policy stays acks {}. To accept writes before followers have joined, run\n  \
                 trefoil keyspace alter default acks=async\n",
                policy.acks.acks
            );
        }
        _ => {}
    }
    text
}

fn data_at_risk(shard: &Shard, own: NodeId) -> String {
    let Shard { epoch, acks, .. } = shard;
    if shard.leader == own && shard.granted == Granted::Yes {
        format!("Writes after epoch {epoch}, which this node led, if another node took over.")
    } else if shard.electable.contains(&own) {
        format!(
            "Acknowledged writes that had not reached this follower (epoch {epoch}, acks {acks})."
        )
    } else {
        format!(
            "Any number of acknowledged writes: this follower was not in sync in epoch {epoch}."
        )
    }
}
