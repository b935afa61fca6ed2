//! Prints the drill's results as tables, and lists the checks that failed.

use std::collections::BTreeMap;

use xtask::terminal::table;

use super::regions::NAMES;
use super::timeline::{Phase, Timeline};
use crate::cluster::watch::{Change, Leaders, SILENT, role_changes};
use crate::failover::to_ms;

/// The target for the time from the heal to full recovery.
const NORMAL_MS: f64 = 10_000.0;

pub(super) fn print(timeline: &Timeline<'_>, errors: &BTreeMap<String, (u64, String)>) {
    print_writes(timeline);
    print_course(timeline);
    print_archives(timeline);
    let phases = timeline.phases;
    println!(
        "after the heal: all nodes follow one leader after {:.0} ms, every client writes after {:.0} ms",
        to_ms(phases.healthy_us - phases.healed_us),
        to_ms(phases.writing_us - phases.healed_us)
    );
    println!(
        "acknowledged and not there: {}, of these found in archives with receipts: {}",
        timeline.audit.lost(),
        timeline.audit.accounted()
    );
    for (word, (count, first)) in errors {
        println!("error {word}, {count} times, first: {first}");
    }
}

fn print_writes(timeline: &Timeline<'_>) {
    let mut rows = table(["clients", "phase", "acknowledged", "refused", "unknown"]);
    for region in NAMES {
        for phase in Phase::ALL {
            let counts = timeline.counts(region, phase);
            rows.add_row([
                region.to_owned(),
                phase.name().to_owned(),
                counts.acked.to_string(),
                counts.refused.to_string(),
                counts.unknown.to_string(),
            ]);
        }
    }
    println!("{rows}");
    for region in NAMES {
        match timeline.acked_while_apart_us(region) {
            Some((first_us, last_us)) => println!(
                "{region} had writes acknowledged from {:.1} s to {:.1} s after the cut",
                first_us as f64 / 1e6,
                last_us as f64 / 1e6
            ),
            None => println!("{region} had no write acknowledged while the regions were apart"),
        }
    }
}

/// Prints each node's changes of role and epoch, in seconds since the partition began.
fn print_course(timeline: &Timeline<'_>) {
    let mut rows = table(["seconds from the cut", "node", "region", "is", "epoch"]);
    for Change { at_us, node, role, epoch, .. } in role_changes(timeline.changes) {
        let after_cut = (*at_us as f64 - timeline.phases.cut_us as f64) / 1e6;
        // A busy machine can make a poll time out, so an unresponsive node is not reported.
        if role != SILENT {
            rows.add_row([
                format!("{after_cut:.1}"),
                node.to_string(),
                timeline.regions.name_of(*node).to_owned(),
                role.clone(),
                epoch.to_string(),
            ]);
        }
    }
    println!("{rows}");
}

fn print_archives(timeline: &Timeline<'_>) {
    let mut rows = table(["node", "archive", "epoch", "records", "acks", "acknowledged", "keys"]);
    for (node, archive) in timeline.audit.archives() {
        let receipt = archive.receipt.as_ref();
        let of = |text: Option<String>| text.unwrap_or_else(|| "no receipt".to_owned());
        rows.add_row([
            node.to_string(),
            archive.id.clone(),
            archive.epoch.to_string(),
            archive.records.to_string(),
            of(receipt.map(|receipt| receipt.acks.clone())),
            of(receipt.map(|receipt| receipt.acknowledged.to_string())),
            of(receipt.map(|receipt| receipt.keys.to_string())),
        ]);
    }
    if timeline.audit.archives().next().is_none() {
        println!("nothing was cut off from any log");
    } else {
        println!("cut off and archived:\n{rows}");
    }
}

/// Returns every violated guarantee and missed target.
pub(super) fn wrong(timeline: &Timeline<'_>) -> Vec<String> {
    let mut wrong = timeline.audit.complaints();
    let epochs = Leaders::of(timeline.changes).check();
    if !epochs.holds() {
        wrong.push(epochs.to_string());
    }
    let normal_ms = to_ms(timeline.phases.normal_after_us());
    if normal_ms >= NORMAL_MS {
        wrong.push(format!(
            "all was well {normal_ms:.0} ms after the heal; the target is under {NORMAL_MS:.0}"
        ));
    }
    for region in NAMES {
        for phase in [Phase::Before, Phase::After] {
            if timeline.counts(region, phase).acked == 0 {
                wrong.push(format!("{region} had no write acknowledged {}", phase.name()));
            }
        }
    }
    wrong
}
