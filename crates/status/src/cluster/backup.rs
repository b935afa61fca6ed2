//! The state of the leader's log archive, and its alert.

use crate::answer::Answer;
use crate::report::Backup;
use crate::text::span;

impl Backup {
    /// None: no member has `backup-to`.
    pub(super) fn of(leader: &Answer, members: &[&Answer]) -> Option<Backup> {
        members.iter().find(|member| !matches!(&*member.report.backup.state, "" | "off"))?;
        let backup = leader.report.backup.clone();
        Some(if backup.state.is_empty() {
            Backup { state: "off".into(), ..backup }
        } else {
            backup
        })
    }

    pub fn summary(&self) -> String {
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
            "forked" => (
                format!(
                    "the log archive has forked, and this cluster writes to branch {}",
                    self.branch.as_deref().unwrap_or_default()
                ),
                "stop any copy of these nodes, then run `trefoil backup choose` with that branch",
            ),
            "gap" => ("the log archive has a gap".into(), "a new base backup is closing it"),
            "off" => ("the leader does not archive its log".into(), "set backup-to on every node"),
            _ => return None,
        })
    }
}
