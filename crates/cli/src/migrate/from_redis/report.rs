//! The check before a migration from Redis: what stays behind, and what will change.

use anyhow::Result;
use trefoil_commands::parse_u64;

use super::notifications::subscribe;
use super::source::Source;
use crate::migrate::check::{self, Memory, Mode, info_field, parameter};
use crate::migrate::cluster::Cluster;
use crate::progress::say;

const EVENTS: &str = "notify-keyspace-events";

/// Prints the findings.
pub(in crate::migrate) fn report(source: &mut Source, target: &mut Cluster) -> Result<()> {
    let kind = if source.is_cluster { "cluster" } else { "server" };
    say(&format!("The source is a Redis {kind}; primaries: {}.", source.primaries.len()));
    check::describe("target", target);
    let mut stats = Vec::new();
    for primary in &mut source.primaries {
        stats.extend(primary.node.ask_if_allowed(&["INFO", "commandstats"])?);
    }
    let mut differences = check::changed_commands(&stats, Mode::SingleLeader, target);
    if target.state().flag("partitioned") && !source.is_cluster {
        differences.push(check::CROSS_SLOT.into());
    }
    let mut left_behind = vec![
        "Users, parameters, cached scripts and search indexes: set them up on the target.".into(),
    ];
    if source.primaries[0].node.ask_if_allowed(&["FUNCTION", "LIST"])?.is_none() {
        left_behind.push("Functions, if there are any: the source does not list them.".into());
    }
    check::print_sections(&[
        (check::LEFT_BEHIND, left_behind),
        (check::DIFFERENCES, differences),
        (check::WARNINGS, warnings(source, target)?),
    ]);
    say(&notifications(source)?);
    Ok(())
}

fn warnings(source: &mut Source, target: &mut Cluster) -> Result<Vec<String>> {
    let mut lines =
        Vec::from_iter(target.missing.iter().map(|it| format!("Start or remove {it}.")));
    lines.extend(skew_warning(source, target)?);
    let memories = Vec::from_iter(source.primaries.iter().map(|it| Memory::parse(&it.info)));
    lines.extend(check::memory_warnings(&memories, 1.0 / memories.len() as f64, target)?);
    let (primary, limit) = (&mut source.primaries[0], target.databases());
    if let Some((db, _)) = primary.databases(limit)?.split_off(&limit).pop_last() {
        lines.push(format!(
            "The source has keys in database {db}, but the target has only {limit}."
        ));
    }
    if let Some(old) = info_field(&primary.info, "maxmemory_policy")
        && parameter(target.entry(), "maxmemory-policy")?.is_some_and(|new| new != old)
    {
        lines
            .push(format!("The source's maxmemory-policy is '{old}'. Set the same on the target."));
    }
    Ok(lines)
}

/// Says how well the copy can follow. Testing the notifications would take a write.
fn notifications(source: &mut Source) -> Result<String> {
    let primary = &mut source.primaries[0];
    let is_complete = |it: &str| it.contains('A') && it.contains(['K', 'E']);
    Ok(match parameter(&mut primary.node, EVENTS)? {
        _ if subscribe(&primary.endpoint)?.is_none() => {
            "The source refuses PSUBSCRIBE, so only repeated comparisons update the copy.".into()
        }
        Some(flags) if is_complete(&flags) => "The source sends keyspace notifications.".into(),
        Some(flags) => {
            format!("To keep the copy recent, change the source's {EVENTS} from '{flags}' to 'EA'.")
        }
        None => format!(
            "To keep the copy recent, {EVENTS} must include 'EA' in the service's settings."
        ),
    })
}

/// Compares the clocks of all primaries with the target's. One that cannot be read is a warning
/// too.
pub(super) fn skew_warning(source: &mut Source, target: &mut Cluster) -> Result<Option<String>> {
    let mut target_ms = || {
        target.refresh()?;
        anyhow::Ok(target.state().number("time-ms").unwrap_or(0))
    };
    let (before_ms, mut times) = (target_ms()?, Vec::new());
    source.refresh()?;
    for primary in &mut source.primaries {
        let reply = primary.node.ask_if_allowed(&["TIME"])?;
        let part = |at: usize| parse_u64(reply.as_ref()?.as_elements()?.get(at)?.as_bytes()?);
        let us = part(0).zip(part(1)).map(|(s, us)| s.saturating_mul(1_000_000).saturating_add(us));
        let Some(us) = us.or_else(|| primary.number("server_time_usec")) else {
            return Ok(Some(format!(
                "The clock of {} cannot be read, so keys could expire early or late. Allow TIME.",
                primary.node.address
            )));
        };
        times.push(us / 1_000);
    }
    // Slow replies widen the interval, and so are not mistaken for a difference.
    let after_ms = target_ms()?.max(before_ms);
    let skew_ms = times.iter().map(|&ms| ms.abs_diff(ms.clamp(before_ms, after_ms))).max();
    Ok(skew_ms.and_then(check::skew_warning))
}
