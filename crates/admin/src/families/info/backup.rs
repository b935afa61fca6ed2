//! The `backup_*` fields of INFO persistence.

use trefoil_replica::Replica;

use super::text::Lines;

pub(super) fn write(replica: &Replica, now_ms: u64, lines: &mut Lines) {
    let status = replica.backup.archive();
    let Some(lag_ms) = status.lag_ms(now_ms) else { return lines.field("backup_state", "off") };
    let state = match () {
        () if !replica.replication.is_leading() => "standby",
        () if status.is_late(replica.settings.backup.lag_limit_ms(), now_ms) => "late",
        () if status.error().is_some() => "failing",
        () if status.is_forked => "forked",
        () if status.is_restorable => "ok",
        () if status.gaps > 0 => "gap",
        () => "starting",
    };
    let age = |at: Option<u64>| at.map_or(-1, |at| now_ms.saturating_sub(at).cast_signed());
    lines.field("backup_state", state);
    lines.field("backup_archived_lsn", status.lsn.0);
    lines.field("backup_newest_write_age_ms", age(status.newest_write_ms));
    lines.field("backup_lag_ms", lag_ms);
    lines.field("backup_base_age_ms", age(status.base_ms));
    lines.field("backup_gaps", status.gaps);
    lines.field("backup_branch", status.branch.as_str());
    lines.field("backup_key_id", status.key_id.as_deref().unwrap_or("none"));
    // Clients split INFO values at commas and equals signs.
    let is_special = |character: char| character.is_control() || matches!(character, ',' | '=');
    lines.field("backup_last_error", status.error().unwrap_or_default().replace(is_special, " "));
    lines.field("backup_warning", status.warning.unwrap_or_default().replace(is_special, " "));
}
