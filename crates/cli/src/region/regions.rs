//! The regions in a survey, and the homes that they have.

use anyhow::{Context as _, Result, ensure};
use trefoil_clock::SortedSet;
use trefoil_status::cluster::Node;
use trefoil_status::report::HomeRule;

use crate::progress::say;
use crate::status::Survey;
use crate::target::Target;

/// A multi-leader cluster at one moment.
pub(super) struct Regions {
    pub(super) survey: Survey,
}

impl Regions {
    pub(super) fn of(target: &Target) -> Result<Regions> {
        let survey = Survey::of_cluster(target)?;
        let mode = &survey.status.mode;
        ensure!(
            mode == "multi-leader",
            "only a multi-leader cluster has regions, and this one is {mode}; see `trefoil cluster \
             drain`"
        );
        Ok(Regions { survey })
    }

    pub(super) fn names(&self) -> SortedSet<&str> {
        self.survey.status.nodes.iter().map(|node| node.group.as_str()).collect()
    }

    pub(super) fn check_name(&self, region: &str) -> Result<()> {
        let names = Vec::from_iter(self.names());
        ensure!(
            names.contains(&region),
            "there is no region \"{region}\"; the regions are {}",
            names.join(", ")
        );
        Ok(())
    }

    /// The nodes of a region that have answered.
    pub(super) fn running(&self, region: &str) -> impl Iterator<Item = &Node> {
        let nodes = self.survey.status.nodes.iter();
        nodes.filter(move |it| it.group == region && self.survey.report(&it.node).is_some())
    }

    /// A region's leader, if it has answered.
    pub(super) fn leader(&self, region: &str) -> Option<&Node> {
        self.running(region).find(|node| node.leads())
    }

    /// Whether the region `to` receives the writes of `from` directly.
    pub(super) fn is_linked(&self, from: &str, to: &str) -> bool {
        let status = &self.survey.status;
        let is_in = |name: &str, region: &str| {
            name == region || status.nodes.iter().any(|it| it.name == name && it.group == region)
        };
        status.links.iter().any(|link| link.up && is_in(&link.from, from) && is_in(&link.to, to))
    }

    /// The region that takes over from the `leaving` ones: the `chosen` one, or else preferably one
    /// that is in service, and the one that was asked.
    pub(super) fn heir(&self, leaving: &[String], chosen: Option<&str>) -> Result<String> {
        let stays = |name: &str| leaving.iter().all(|it| it != name);
        if let Some(name) = chosen {
            self.check_name(name)?;
            ensure!(stays(name), "--to must name another region than {name}");
            ensure!(self.leader(name).is_some(), "region {name} has no reachable leader");
            return Ok(name.into());
        }
        let status = &self.survey.status;
        let fit = self.names().into_iter().filter(|it| stays(it) && self.leader(it).is_some());
        let best = fit.min_by_key(|it| (status.is_evacuated(it), *it != status.local.name));
        best.map(str::to_owned).context("no other region has a reachable leader to take over")
    }

    /// Whether a majority of the regions is left without these, and those declared lost before.
    pub(super) fn has_majority_without(&self, lost: &[String]) -> bool {
        let earlier = self.survey.status.evacuated.iter().filter(|it| it.lost);
        let away = earlier.map(|it| &it.region).filter(|it| self.leader(it).is_none());
        2 * SortedSet::from_iter(away.chain(lost)).len() < self.names().len()
    }

    /// The default home and the rules that give their keys to this region.
    pub(super) fn homes_in(&self, region: &str) -> impl Iterator<Item = &HomeRule> {
        let rules = self.survey.status.all_homes().map(|home| &home.rule);
        rules.filter(move |rule| rule.region.as_deref() == Some(region) && !rule.restored)
    }

    /// Prints the homes that differ from those `before`.
    pub(super) fn report_moves(&self, before: &Regions) {
        for rule in self.survey.status.all_homes().map(|home| &home.rule) {
            let Some(home) = &rule.region else { continue };
            if before.homes_in(home).all(|it| (it.db, &it.prefix) != (rule.db, &rule.prefix)) {
                say(&match rule.is_default() {
                    true => format!("The default home is {home}."),
                    false => format!("The home of {} is {home}.", rule.keys()),
                });
            }
        }
    }
}
