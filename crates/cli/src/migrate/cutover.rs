//! The steps of a cutover. The target is opened only once every node of the source has the fence on
//! its disk, and every node of the target has all that the source wrote before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use trefoil_replica::feed::change_slots::Slot;

use super::cluster::{Cluster, Member, Temporary};
use super::copier::{Copier, drop_slot, slot_of};
use super::feed_slots;
use crate::progress::say;

/// The most addresses that a fence names.
const ADDRESSES_MAX: usize = 8;
/// The mark that lists all nodes of the target. Unlike a new field, any source can store it.
const TARGET_NODES_MARK: &str = "1023";

pub(super) const ABORTED: &str =
    "The migration is given up. The source takes writes, and the target stays read-only.";
pub(super) const CUT_OVER_ALREADY: &str = "This migration has been cut over already.";
pub(super) const TOO_LATE_TO_ABORT: &str =
    "the target is open and may have newer writes; to go back, migrate it into a new cluster";

/// Defers a signal while neither cluster takes writes.
#[derive(Default)]
pub(super) struct Interrupts {
    ends_process: Arc<AtomicBool>,
    has_arrived: Arc<AtomicBool>,
}

impl Interrupts {
    pub(super) fn new() -> Result<Interrupts> {
        let interrupts = Interrupts::default();
        interrupts.resume();
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, Arc::clone(&interrupts.ends_process))?;
            flag::register(signal, Arc::clone(&interrupts.has_arrived))?;
        }
        Ok(interrupts)
    }

    pub(super) fn defer(&self) {
        self.ends_process.store(false, SeqCst);
    }

    /// Returns whether a signal has arrived meanwhile.
    pub(super) fn resume(&self) -> bool {
        self.ends_process.store(true, SeqCst);
        self.has_arrived.load(SeqCst)
    }
}

/// Does all that can be done before the pause, until a round no longer gets shorter.
pub(super) fn prepare(copier: &mut Copier<'_>) -> Result<()> {
    copier.copy_catalog()?;
    copier.source.barrier()?;
    copier.target.barrier()?;
    let (mut previous, options) = (Duration::MAX, copier.options);
    let timeout = Duration::from_secs(options.timeout.min(u32::MAX.into()));
    let timeout = timeout.max(Duration::from_millis(options.max_pause));
    loop {
        let begun = Instant::now();
        feed_slots::await_delivery(&mut copier.source, options, (begun + timeout, "--timeout"))?;
        copier.catch_up()?;
        let took = begun.elapsed();
        if took + took / 8 >= previous {
            return copier.target.confirm_ownership(&copier.token);
        }
        previous = took;
    }
}

/// Leaves the source fenced, and the target equal to it.
pub(super) fn fence_and_drain(copier: &mut Copier<'_>, max_pause: Duration) -> Result<()> {
    let deadline = *copier.paused_at.insert(Instant::now()) + max_pause;
    say("pausing writes");
    let timeout = max_pause.max(Duration::from_secs(1));
    copier.source.set_timeout(timeout);
    copier.target.set_timeout(timeout);
    // The second half leaves time to lift the fence before a client meets it.
    copier.source.ask_all(&["MIGRATION", "HOLD", &(2 * timeout).as_millis().to_string()])?;
    let slots = drain_slots(copier, deadline)?;
    let delivered = copier.writes;
    copier.drain()?;
    copier.check_pause()?;

    say("fencing the source");
    let Copier { source, target, token, .. } = copier;
    let id = target.state().text("import-id");
    let (clients, peers) = (
        addresses(target, |it| it.address.clone()),
        addresses(target, |it| it.state().text("peer")),
    );
    source.entry().ask(&["MIGRATION", "FENCE", &id, token, &clients, &peers])?;
    let nodes = Vec::from_iter(target.members.iter().map(|it| &*it.address)).join(",");
    source.entry().ask(&["MIGRATION", "MARK", TARGET_NODES_MARK, &format!("{id}={nodes}")])?;
    source.await_all(|_, state| state.text("fence-token") == *token)?;
    // Only marks that follow the fence on each leader are the end of its writes.
    source.barrier()?;

    say("verifying the last writes");
    copier.drain()?;
    ensure!(
        slots.is_empty() || copier.writes == delivered,
        Temporary("a write has finished after the feed slots had caught up".into())
    );
    copier.copy_catalog()?;
    copier.source.refresh()?;
    copier.target.barrier()?;
    if copier.options.move_slots && !slots.is_empty() {
        feed_slots::create(&mut copier.target, &copier.token, slots)?;
    }
    copier.check_pause()
}

/// Returns the feed slots once they have delivered all that the copier has read. This comes before
/// the fence, which stops appends and proxies.
fn drain_slots(copier: &mut Copier<'_>, deadline: Instant) -> Result<Vec<Slot>> {
    let (options, limit) = (copier.options, (deadline, "--max-pause"));
    let listed = feed_slots::list(&mut copier.source)?;
    if listed.iter().all(|it| options.skip_slot.contains(&it.slot.name)) {
        return Ok(Vec::new());
    }
    let streams = listed.into_iter().filter_map(|it| it.slot.into);
    copier.streams = streams.map(|it| (it.db.into(), it.key)).collect();
    loop {
        copier.read_feed()?;
        let writes = copier.writes;
        let slots = feed_slots::await_delivery(&mut copier.source, options, limit)?;
        // An append can evict keys, and a write from before the hold can finish late.
        copier.read_feed()?;
        if copier.writes == writes {
            return Ok(slots);
        }
    }
}

/// The client addresses of the target that a fenced source knows, separated by commas.
pub(super) fn target_nodes(source: &Cluster) -> Option<String> {
    let prefix = source.reported("fence-id")? + "=";
    source.mark(&prefix).or_else(|| source.reported("fence-clients"))
}

/// The addresses of the entry node's region, or of any nodes in the other modes.
fn addresses(target: &Cluster, address: fn(&Member) -> String) -> String {
    let (region, is_leaderless) =
        (target.state().text("region"), target.state().flag("leaderless"));
    let near =
        target.members.iter().filter(|it| is_leaderless || it.state().text("region") == region);
    Vec::from_iter(near.map(address).filter(|it| !it.is_empty()).take(ADDRESSES_MAX)).join(",")
}

/// Sends the source's clients on, once the target is open for good.
pub(super) fn finish(
    source: &mut Cluster,
    target: &mut Cluster,
    paused_at: Option<Instant>,
) -> Result<()> {
    target.require_all()?;
    target.await_opened()?;
    source.ask_all(&["MIGRATION", "HOLD", "0"])?;
    if let Some(paused_at) = paused_at {
        say(&format!("Writes paused for {} ms.", paused_at.elapsed().as_millis()));
    }
    drop_slot(source, &slot_of(target))?;
    let clients = source.reported("fence-clients").unwrap_or_default();
    say(&format!("The cutover is complete: the source is fenced, and {clients} takes the writes."));
    feed_slots::report(source, target)
}

/// Confirms that no node of the source has a fence.
pub(super) fn finish_abort(source: &mut Cluster, target: &Cluster) -> Result<()> {
    source.ask_all(&["MIGRATION", "HOLD", "0"])?;
    drop_slot(source, &slot_of(target))?;
    source.barrier()?;
    ensure!(source.reported("fence-id").is_none(), Temporary("the source is still fenced".into()));
    say(ABORTED);
    Ok(())
}
