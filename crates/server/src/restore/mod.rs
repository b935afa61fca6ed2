//! Starts a new cluster from the backup in `restore-from`.
//!
//! Before it loads anything, a node with an unused directory takes part in bootstrap with
//! `Rank::Restores`. The chosen node restores, and then starts like a directory from
//! `trefoil backup restore`. The others wait until there is a cluster, and join it.
//!
//! Invariant: a node with `restore-from` founds a cluster only if it has data.

mod election;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use trefoil_backup::point::format_time;
use trefoil_backup::restore::first_start::{self, Staged};
use trefoil_backup::restore::{Request, Restored};
use trefoil_cluster::state::Addresses;
use trefoil_log::FsDisk;
use trefoil_node::control::can_found;
use trefoil_node::startup::Opened;
use trefoil_replica::merging::membership::{Admission, Need};
use trefoil_transport::{Connector, LinkKind, announce, text};

use crate::clock::uptime_ms;
use crate::membership::{admission_options, is_live};
use election::{Election, Outcome};

const POLL: Duration = Duration::from_millis(20);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Deletes the files of an interrupted restore. Call it before anything else reads the directory.
pub(crate) fn discard_incomplete(disk: &FsDisk) -> Result<()> {
    if first_start::discard_incomplete(disk).context("cannot delete an interrupted restore")? {
        tracing::warn!("deleted the files of a restore that did not finish");
    }
    Ok(())
}

/// Returns once this node has restored the backup, or knows that it need not.
pub(crate) fn at_first_start(
    opened: &Opened<FsDisk>,
    connector: &Connector,
    addresses: &Addresses,
    on_waiting: &dyn Fn(Option<String>),
) -> Result<()> {
    let Opened { settings, disk, manifest, .. } = opened;
    let Some(request) = request(opened)? else { return Ok(()) };
    let (need, seeds) = (Need::of(settings, disk, manifest)?, announce::seeds(settings)?);
    // The rest of the start reports a missing peer listener.
    if connector.address().is_none() && !seeds.is_empty() {
        return Ok(());
    }
    let kind = match is_live(need, connector, &seeds) {
        false => LinkKind::Control,
        true if need == Need::Yes => LinkKind::Membership,
        // Without `mode`, the node can only join such a cluster.
        true => return Ok(()),
    };
    let options = admission_options(connector, addresses, seeds.clone());
    let admission = (need == Need::Yes)
        .then(|| Admission::new(settings, disk.clone(), options, uptime_ms()))
        .transpose()?;
    let table = admission.and_then(Admission::into_founding);
    let mut election = Election::open(settings, connector, kind, addresses, seeds)?;
    if election.await_outcome(on_waiting)? == Outcome::Chosen {
        let directory = (disk, opened.identity);
        let staged = with_progress(&mut election, on_waiting, |progress| {
            first_start::stage(settings, request, directory, table.as_ref(), progress)
        });
        // A cluster, or a node with data, may have appeared in the meantime.
        let result = staged.and_then(|staged| match election.await_outcome(on_waiting)? {
            Outcome::Chosen => commit(staged),
            Outcome::ClusterExists => Ok(()),
        });
        discard_incomplete(disk)?;
        result.context("cannot restore from --restore-from; the next start tries again")?;
    }
    on_waiting(None);
    Ok(())
}

/// The state to restore if bootstrap chooses this node. None: it never restores.
fn request(Opened { settings, disk, succession, .. }: &Opened<FsDisk>) -> Result<Option<Request>> {
    let (is_wanted, point) = (settings.backup.restores(), text(&settings.backup.restore_point));
    if !is_wanted && point.is_empty() {
        return Ok(None);
    }
    if succession.is_some() || !first_start::is_unused(disk)? {
        tracing::info!("restore-from has no effect, because the data directory is not new");
        return Ok(None);
    }
    ensure!(is_wanted, "--restore-point needs --restore-from");
    let request = first_start::parse_request(&point)
        .map_err(|reason| anyhow!("invalid --restore-point {reason}"))?;
    if !can_found(settings) || settings.replication.replicaof().is_some() {
        return Ok(None);
    }
    ensure!(
        text(&settings.replication.regions).is_empty(),
        "--restore-from does not work with a static --regions list; use --mode and --join, or run \
         `trefoil backup restore --regions` for each member"
    );
    if let Some(path) = trefoil_migrate::first_start::find(settings, disk.dir()) {
        bail!("--restore-from is set, but {} has data too; remove one of them", path.display());
    }
    Ok(Some(request))
}

/// Runs `stage` on another thread. This one reports its progress and answers the other nodes.
fn with_progress(
    election: &mut Election,
    on_waiting: &dyn Fn(Option<String>),
    stage: impl FnOnce(trefoil_backup::Progress<'_>) -> trefoil_backup::Result<Staged> + Send,
) -> Result<Staged> {
    tracing::info!("restoring the backup in restore-from for a new cluster");
    let percent = AtomicU64::new(0);
    let progress = |done: u64, total: u64| percent.store(done * 100 / total.max(1), Relaxed);
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("restore".into());
        let staging = builder.spawn_scoped(scope, || stage(&progress))?;
        let mut logged_at = Instant::now();
        while !staging.is_finished() {
            let state = format!("restoring a backup: {}% downloaded", percent.load(Relaxed));
            if logged_at.elapsed() >= LOG_INTERVAL {
                logged_at = Instant::now();
                tracing::info!("{state}");
            }
            on_waiting(Some(state));
            election.answer_for(POLL)?;
        }
        Ok(staging.join().map_err(|_| anyhow!("the restore thread has panicked"))??)
    })
}

fn commit(staged: Staged) -> Result<()> {
    let (restored, warnings) = (staged.restored.clone(), staged.warnings.clone());
    let branch = staged.commit()?;
    for Restored { source, backup, position, hlc, ends_early, is_stale, .. } in restored {
        let time = format_time(hlc.millis());
        tracing::info!("restored {source} at position {position} ({time}) from backup {backup}");
        if is_stale {
            tracing::warn!("no member had every write at that point, so some may be missing");
        }
        if ends_early {
            tracing::warn!("the archive of {source} ends before the requested time");
        }
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    if let Some(branch) = branch {
        tracing::info!("this cluster's backups go to the new branch {branch} of that location");
    }
    Ok(())
}
