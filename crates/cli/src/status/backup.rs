//! The state of the leader's log archive, and its alert.

use serde::Serialize;

use super::answer::Answer;
use crate::units::span;

/// The `backup_*` fields of the leader's INFO.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Backup {
    state: String,
    newest_write_age_ms: Option<u64>,
    lag_ms: Option<u64>,
    base_age_ms: Option<u64>,
    gaps: u64,
    last_error: Option<String>,
}

impl Backup {
    /// None: no member has `backup-to`.
    pub(super) fn of(leader: &Answer, members: &[&Answer]) -> Option<Backup> {
        members.iter().find(|member| member.info("backup_state").is_some_and(|it| it != "off"))?;
        Some(Backup {
            state: leader.info("backup_state").unwrap_or("off").into(),
            newest_write_age_ms: leader.number("backup_newest_write_age_ms"),
            lag_ms: leader.number("backup_lag_ms"),
            base_age_ms: leader.number("backup_base_age_ms"),
            gaps: leader.number("backup_gaps").unwrap_or(0),
            last_error: leader
                .info("backup_last_error")
                .filter(|it| !it.is_empty())
                .map(Into::into),
        })
    }

    pub(super) fn summary(&self) -> String {
        let age = |ms: Option<u64>| ms.map_or("none".into(), |ms| format!("{} old", span(ms)));
        format!(
            "{}; newest archived write: {}; newest base backup: {}; gaps since the start: {}",
            self.state,
            age(self.newest_write_age_ms),
            age(self.base_age_ms),
            self.gaps
        )
    }

    /// The problem and the advice, if the operator should act.
    pub(super) fn alert(&self) -> Option<(String, &str)> {
        let cause = self.last_error.as_deref().unwrap_or("check that the backup location responds");
        Some(match self.state.as_str() {
            "late" => {
                (format!("log archiving is late: writes have waited {}", span(self.lag_ms?)), cause)
            }
            "failing" => ("backups are failing".into(), cause),
            "gap" => ("the log archive has a gap".into(), "a new base backup is closing it"),
            "off" => ("the leader does not archive its log".into(), "set backup-to on every node"),
            _ => return None,
        })
    }
}
