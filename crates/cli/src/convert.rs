//! `trefoil convert`: turns a stopped single-leader node's data into the first member of a cluster.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use trefoil_backup::restore::{Member, convert, prepare_recovery};
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_replica::control::clock::now_ms as wall_ms;
use trefoil_replica::storage::data_dir::load_witness;
use trefoil_replica::storage::identity;
use trefoil_replica::storage::preflight::check_flags;
use trefoil_replica::storage::recovery::load_into;
use trefoil_server::terminal::escape;
use trefoil_store::record::codec::TABLES;

/// Options of `trefoil convert`.
#[derive(Args, Debug)]
pub(crate) struct ConvertOptions {
    /// The data directory of the stopped leader or standalone node. It remains usable.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The data directory to create.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// The mode of the new cluster.
    #[arg(long, default_value = "multi-leader", value_parser = ["multi-leader", "leaderless"])]
    mode: String,
    /// The name of the first region or leaderless node.
    #[arg(long, value_name = "NAME")]
    region: String,
    /// The replication factor of a leaderless cluster. [default: 3]
    #[arg(long)]
    n: Option<String>,
}

pub(crate) fn run(options: &ConvertOptions) -> Result<()> {
    let member = Member::founder(&options.mode, &options.region, options.n.as_deref())?;
    let old = options.data_dir.display();
    crate::small_files::restore(&options.data_dir)?;
    let identity = identity::of_dir(&options.data_dir)
        .with_context(|| format!("{old} is not a data directory: it has no valid node.id"))?;
    let disk = FsDisk::open_checked(&options.data_dir)?;
    let mode = check_flags(&disk, disk.dir(), &Settings::default(), wall_ms())?.mode().to_owned();
    ensure!(mode == "single-leader", "{old} has {mode} data; use `trefoil backup restore --mode`");
    ensure!(!load_witness(&disk)?, "{old} belongs to a witness, which has no data");
    let (start, keyspace) = prepare_recovery(identity);
    let loaded = load_into(&keyspace, disk, &start)?;
    ensure!(
        loaded.report.ready_after <= keyspace.sequencer().last_lsn(),
        "{old} belongs to a follower that had not caught up; convert the leader's directory"
    );
    convert(&keyspace, identity.cluster, &options.to, &member)?;
    let keys: u64 = (0..TABLES).map(|db| keyspace.len(db)).sum();
    let new = escape(&options.to.to_string_lossy());
    println!("Converted {keys} keys. Start the new node with: trefoil server --data-dir {new}");
    Ok(())
}
