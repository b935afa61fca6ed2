//! The fields of REPLICATION STATUS about homes.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_replica::merging::homes::{Forwarded, PrefixWait};
use trefoil_replica::{HomeState, HomeStatus, Replica};
use trefoil_status::HomeFigures;

use super::guarantees::Guarantees;
use crate::families::fields::Fields;
use crate::families::merging::home;

/// A change is stuck after `leader-wait`, when commands start to fail, but within these bounds.
const STUCK_MS_MIN: u64 = 2_000;
const STUCK_MS_MAX: u64 = 5_000;
/// How long a deleted rule is still reported after its overlap has ended.
const DELETED_REPORT_MS: u64 = 24 * 3_600_000;
/// The most prefixes that a node reports as waiting for the default home.
const WAITS_MAX: usize = 10;

pub(super) fn describe(guarantees: Guarantees<'_>, now_ms: u64, fields: &mut Fields) {
    let node = guarantees.node;
    fields.flag("durable-home", guarantees.is_durable_home());
    fields.maps("evacuated", node.replica.evacuated_regions().into_iter().map(evacuated).collect());
    let Some(figures) = HomeFigures::of(&node.replica) else { return };
    let wait_ms = node.replica.settings.freshness.leader_wait_ms.load(Relaxed);
    let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < DELETED_REPORT_MS;
    let is_reported = |rule: &HomeStatus| {
        rule.state != HomeState::Deleted
            || rule.overlaps.iter().any(|(_, until_ms)| until_ms.is_none_or(is_recent))
    };
    let row = |rule: HomeStatus| {
        // A timestamp from a fast clock must not hide a stuck change.
        let age_ms = now_ms.abs_diff(rule.changed_ms);
        let is_stuck = rule.state == HomeState::Changing
            && age_ms >= wait_ms.clamp(STUCK_MS_MIN, STUCK_MS_MAX);
        let mut fields = home::describe(rule);
        fields.optional("stuck-ms", is_stuck.then_some(age_ms));
        fields
    };
    let rules = node.replica.home_statuses().into_iter().filter(is_reported);
    fields.maps("homes", rules.map(row).collect());
    fields.map("default-home", node.replica.default_home_status().map(row));
    fields.maps("home-waits", waits(&node.replica).unwrap_or_default());
    fields.maps("home-forwarding", figures.forwarded.into_iter().map(forwarding).collect());
}

/// A prefix that has got a rule no longer waits for the default home.
fn waits(replica: &Replica) -> Option<Vec<Fields>> {
    let table = replica.home_table()?;
    let mut waits = replica.homes.waits.longest(table.default_home()?.home?);
    waits.retain(|it| table.lookup(it.prefix.db, &it.prefix.bytes).follows_default());
    let row = |wait: PrefixWait| {
        let mut fields = Fields::default();
        fields.text("prefix", wait.prefix.bytes);
        fields.number("db", wait.prefix.db.into());
        fields.number("commands", wait.commands);
        fields.number("waited-ms", wait.waited_ms);
        fields
    };
    Some(waits.into_iter().take(WAITS_MAX).map(row).collect())
}

fn evacuated((region, is_lost): (String, bool)) -> Fields {
    let mut fields = Fields::default();
    fields.text("region", region);
    fields.flag("lost", is_lost);
    fields
}

fn forwarding((home, figures): (String, Forwarded)) -> Fields {
    let mut fields = Fields::default();
    fields.text("to", home);
    fields.number("commands", figures.commands);
    fields.optional("latency-ms", figures.recent_ms.map(|ms| ms.round() as u64));
    fields
}
