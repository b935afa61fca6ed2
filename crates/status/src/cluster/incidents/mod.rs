//! Groups the alerts that have one cause.
//!
//! A fault that a node reports explains lost contact with that node. All other lost contact forms
//! one outage, because a dead host or a partition hits several nodes at once. Either explains the
//! symptoms that involve its nodes. An alert that nothing explains is an incident of its own.

mod effects;
mod outage;
mod parts;

use serde::Serialize;

use super::alerts::Kind;
use super::{Alert, Group, Health, Status};
pub(super) use parts::Part;

/// The most texts in the cause of an incident.
const CAUSES_MAX: usize = 3;

/// One cause, with its effects on applications and the next step.
#[derive(Clone, Debug, Serialize)]
pub struct Incident {
    /// The worst health of its alerts.
    pub health: Health,
    pub cause: String,
    pub effects: Vec<String>,
    /// The kind of the alert that the next four fields come from.
    kind: Kind,
    /// The next step. Its `trefoil` commands have the connection options.
    pub advice: String,
    pub command: String,
    pub remedies: Vec<String>,
    /// The entry in the manual.
    pub see: String,
    /// Indexes into the list of alerts.
    pub alerts: Vec<usize>,
}

/// The alerts of an incident. The first one has opened it.
#[derive(Default)]
struct Draft<'a> {
    indexes: Vec<usize>,
    alerts: Vec<&'a Alert>,
}

impl Draft<'_> {
    fn is_outage(&self) -> bool {
        self.alerts[0].part.is_lost_contact()
    }

    /// Whether one of its causes is on a node that the alert is about.
    fn involves(&self, alert: &Alert) -> bool {
        let is_cause = |it: &Alert| {
            it.part == self.alerts[0].part || self.is_outage() && it.part.is_lost_contact()
        };
        self.alerts
            .iter()
            .any(|it| is_cause(it) && it.nodes.iter().any(|it| alert.nodes.contains(it)))
    }

    /// How well it explains an alert: 0 for not at all.
    fn fit(&self, alert: &Alert) -> u8 {
        let (first, is_involved) = (self.alerts[0], self.involves(alert));
        let is_explained = match alert.nodes.is_empty() {
            // A fault's advice would displace the remedies of other alerts.
            true if first.part == Part::Fault => {
                !matches!(alert.kind, Kind::HomeOverlap | Kind::HomeStuck | Kind::HomeUnreachable)
            }
            true => self.is_outage(),
            false => first.part <= Part::Transition && is_involved,
        };
        match alert.part {
            Part::Unreachable | Part::CutOff | Part::Unlinked if self.is_outage() => {
                if is_involved { 3 } else { 1 }
            }
            Part::CutOff | Part::Unlinked if first.part == Part::Fault && is_involved => 2,
            // These follow from one another, as refused writes do from a recovery.
            Part::Symptom
                if first.part == Part::Symptom && is_involved && first.health == Health::Down =>
            {
                1
            }
            Part::Transition | Part::Symptom if is_explained => 2 + u8::from(self.is_outage()),
            _ if is_involved && self.alerts.iter().any(|it| share_resource(alert, it)) => 1,
            _ => u8::from(is_alike(alert, first)),
        }
    }

    fn finish(self, status: &Status, groups: &[Group]) -> Incident {
        let first = self.alerts[0];
        let (causes, step) = if self.is_outage() {
            (outage::causes(status, groups, &self.alerts), outage::next_step(&self.alerts))
        } else {
            let is_cause = |it: &&&Alert| is_alike(it, first) || share_resource(it, first);
            let more = self.alerts[1..].iter().filter(is_cause).map(|it| it.text.clone());
            (std::iter::once(first.text.clone()).chain(more).collect(), first)
        };
        let mut cause = causes[..causes.len().min(CAUSES_MAX)].join("; ");
        if causes.len() > CAUSES_MAX {
            cause.push_str(&format!("; and {} more", causes.len() - CAUSES_MAX));
        }
        let mut effects = Vec::new();
        for effect in self.alerts.iter().rev().filter_map(|it| effects::of(status, it)) {
            if !causes.contains(&effect) && !effects.contains(&effect) {
                effects.push(effect);
            }
        }
        Incident {
            health: self.alerts.iter().map(|it| it.health).max().unwrap_or(first.health),
            cause,
            effects,
            kind: step.kind,
            advice: status.access.complete(&step.advice, &step.address),
            command: step.command.clone(),
            remedies: step.remedies.clone(),
            see: step.entry(),
            alerts: self.indexes,
        }
    }
}

fn share_resource(one: &Alert, other: &Alert) -> bool {
    one.resource().is_some() && one.resource() == other.resource()
}

/// Whether two nodes have the same problem.
fn is_alike(one: &Alert, other: &Alert) -> bool {
    match one.cause {
        Some(_) => one.cause == other.cause,
        None => one.kind == Kind::Clock && other.kind == Kind::Clock && one.advice == other.advice,
    }
}

/// The incidents of a status that has its alerts, the worst first.
pub(super) fn incidents(status: &Status, groups: &[Group]) -> Vec<Incident> {
    let mut drafts: Vec<Draft<'_>> = Vec::new();
    for part in Part::ALL {
        for (index, alert) in status.alerts.iter().enumerate().filter(|(_, it)| it.part == part) {
            let best = (0..drafts.len()).rev().max_by_key(|&at| drafts[at].fit(alert));
            let at = best.filter(|&at| drafts[at].fit(alert) > 0).unwrap_or(drafts.len());
            if at == drafts.len() {
                drafts.push(Draft::default());
            }
            drafts[at].indexes.push(index);
            drafts[at].alerts.push(alert);
        }
    }
    let mut incidents: Vec<Incident> = Vec::new();
    for draft in drafts {
        let incident = draft.finish(status, groups);
        let at = incidents.iter().take_while(|it| it.health >= incident.health).count();
        incidents.insert(at, incident);
    }
    incidents
}
