//! Makes the nodes that will be removed unready, and gives load balancers time to notice.
//!
//! The nodes stay electable and keep their votes, so a shard can still fail over while its slots
//! move away. The wait does not depend on the connected clients, because short connections rarely
//! show up in a list of them.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::drain::{move_leadership, undo};
use super::steps::{self, ask};
use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

/// Announces the removal of these nodes, waits for `grace` seconds, and runs `remove`. After a
/// failure, the nodes whose removal has not begun are put back into service.
pub(super) fn around(
    home: &Target,
    survey: &Survey,
    ids: &[String],
    grace: u32,
    remove: impl FnOnce() -> Result<()>,
) -> Result<()> {
    announce(home, survey, ids, grace).and_then(|()| remove()).map_err(|error| {
        // The failure may be that of `home`.
        let others = ids.iter().filter_map(|id| home.at(&survey.node(id)?.address).ok());
        let mut targets = std::iter::once(home.clone()).chain(others);
        let Some(survey) = targets.find_map(|it| Survey::of_cluster(&it).ok()) else {
            return error;
        };
        let is_untouched = |id: &&String| {
            survey.is_running_member(id) && survey.has_removal_notice(id) && !survey.is_drained(id)
        };
        ids.iter().filter(is_untouched).fold(error, |error, id| undo(home, &survey, id, &error))
    })
}

fn announce(home: &Target, survey: &Survey, ids: &[String], grace: u32) -> Result<()> {
    let running = Vec::from_iter(ids.iter().filter(|id| survey.is_running_member(id)));
    if running.is_empty() {
        return Ok(());
    }
    for id in &running {
        if let Err(error) = ask(home, survey, id, &["REPLICATION", "DRAIN", "NOTICE"]) {
            // A removal that an interrupted run began can end now, which closes the connection.
            steps::checked(home, |latest| {
                ensure!(!latest.is_running_member(id), "{error:#}");
                Ok(())
            })?;
            continue;
        }
        say(&format!("{} now fails /readyz, and has left service discovery.", survey.label(id)));
    }
    // A load balancer that checks /primary needs a ready leader during the wait.
    steps::run(home, |survey| {
        let members = running.iter().filter_map(|id| survey.member(id));
        let mut managed = members.filter(|(group, _)| group.managed);
        managed.find_map(|(group, member)| move_leadership(survey, group, member, ids))
    })?;
    if grace > 0 {
        say(&format!("Waiting {grace} s for load balancers to notice (--grace)."));
        thread::sleep(Duration::from_secs(grace.into()));
    }
    Ok(())
}
