//! The regions that an operator has taken out of service.

use trefoil_clock::SortedMap;

use crate::answer::Answer;
use crate::cluster::Status;
use crate::cluster::access::quote;
use crate::cluster::alerts::{Found, Health, Kind};
use crate::report::Evacuated;

/// The marks that any node reports. A node that has missed a mark's removal is still unready.
pub(in crate::cluster) fn evacuated(answers: &[&Answer]) -> Vec<Evacuated> {
    let mut regions = SortedMap::<&String, bool>::new();
    for mark in answers.iter().flat_map(|answer| &answer.report.evacuated) {
        *regions.entry(&mark.region).or_default() |= mark.lost;
    }
    regions.into_iter().map(|(region, lost)| Evacuated { region: region.clone(), lost }).collect()
}

impl Status {
    /// Whether a region is out of service, after `trefoil region evacuate` or `fail`.
    #[must_use]
    pub fn is_evacuated(&self, region: &str) -> bool {
        self.evacuated.iter().any(|it| it.region == region)
    }
}

pub(in crate::cluster) fn about_evacuations(
    status: &Status,
    answers: &[&Answer],
    found: &mut Found,
) {
    for Evacuated { region, lost } in &status.evacuated {
        let mut text = match lost {
            true => format!("region {region} was declared lost, and is evacuated"),
            false => format!("region {region} is evacuated"),
        };
        let is_unaware = |answer: &&Answer| {
            answer.is_master()
                && answer.region() == Some(region)
                && answer.report.evacuated.iter().all(|it| it.region != *region)
        };
        if answers.iter().any(is_unaware) {
            text.push_str(", but has not learned that and still takes clients");
        }
        let homes = status
            .all_homes()
            .filter(|it| it.rule.elected.as_ref().or(it.rule.region.as_ref()) == Some(region));
        let keys = Vec::from_iter(homes.map(|it| it.rule.keys()));
        if !keys.is_empty() {
            text.push_str(&format!("; it is still the home of {}", keys.join(" and ")));
        }
        let advice = "when it runs and should take clients again, resume it".into();
        found.add_verbatim(Kind::Evacuated, Health::Degraded, text, advice);
        let resume = format!("region resume {}", quote(region));
        found.suggest(vec![status.access.trefoil(&resume, &status.local.address)]);
    }
}
