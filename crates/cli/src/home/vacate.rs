//! Moves the default home out of a region that is about to be removed or stopped.

use anyhow::{Context as _, Result};
use trefoil_status::cluster::Node;
use trefoil_status::report::HomeRule;

use super::change::{self, ChangeOptions};
use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

/// Does nothing unless `region` is the default home and is running. A failure is only a warning,
/// because a remaining region takes over from a removed one by itself.
pub(crate) fn vacate(target: &Target, survey: &Survey, region: &str) {
    let status = &survey.status;
    let Some(rule) = status.default_home.as_ref().map(|it| &it.home.rule) else { return };
    let is_running = status.nodes.iter().any(|it| it.group == region && it.is_reachable());
    if rule.region.as_deref() != Some(region) || !is_running || status.group_count() == 1 {
        return;
    }
    if let Err(error) = move_away(target, survey, rule, region) {
        say(&format!(
            "Warning: the default home may still be {region}, so locks, queues and counters can \
             fail until it returns or is removed: {error:#}"
        ));
    }
}

/// Prefers the region that was asked.
fn move_away(target: &Target, survey: &Survey, rule: &HomeRule, region: &str) -> Result<()> {
    let stays = |node: &&Node| {
        node.group != region && node.role.name() == "leader" && survey.is_available(&node.node)
    };
    let nodes = survey.status.nodes.iter().filter(stays);
    let node = nodes.min_by_key(|it| {
        (survey.status.is_evacuated(&it.group), it.group != survey.status.local.name)
    });
    let node = node.context("no other region has a leader")?;
    say(&format!("Moving the default home from {region} to {}.", node.group));
    let options = ChangeOptions::through(target.at(&node.address)?);
    change::apply(&options, &HomeRule::default(), rule.moved_to(&node.group)).map(drop)
}
