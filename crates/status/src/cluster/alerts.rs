//! Alerts and their kinds.

use serde::Serialize;
use trefoil_replica::health::Cause;

use super::access::Access;
use super::commands::Command;
use super::incidents::Part;
use crate::names::Names;
use crate::report::Problem;

/// The severity of an alert. The worst one is the cluster's health.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    Healthy,
    /// The cluster serves, but needs attention.
    Degraded,
    /// There is no leader, or writes are refused.
    Down,
}

impl Health {
    /// The exit code of `trefoil status`.
    pub fn code(self) -> u8 {
        self as u8
    }
}

/// The subject of an alert.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    NoLeader,
    WritesRefused,
    DegradedAcks,
    Failover,
    ControlPlane,
    NodeDown,
    NodeState,
    Lag,
    LinkDown,
    Hints,
    Diverged,
    Backup,
    Membership,
    Versions,
    ShardNodes,
    Rebalance,
    Migration,
    Clock,
    OpenNode,
    Parameters,
    ChangesSlotAtRisk,
    ChangesSlotStalled,
    ChangesSlotLost,
    Scrub,
    DuplicatePop,
    DuplicateLock,
    LateEntry,
    Evacuated,
    HomeStuck,
    HomeUnreachable,
    HomeRemoved,
    HomeOverlap,
    HomeOverlapEnded,
}

/// Something that the operator should know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Alert {
    pub(super) kind: Kind,
    /// For a problem that a node has reported: its cause, as in the metric `trefoil_problem`.
    pub cause: Option<String>,
    pub health: Health,
    pub text: String,
    pub advice: String,
    /// The command to run first. It changes nothing.
    pub command: String,
    /// Commands that would end it, under the conditions in `advice`. They change the cluster.
    pub remedies: Vec<String>,
    #[serde(skip)]
    pub(super) part: Part,
    /// The ids of the nodes that it is about. A symptom without any can follow from any node.
    #[serde(skip)]
    pub(super) nodes: Vec<String>,
    /// The name of the group that it is about, if the cluster has several.
    #[serde(skip)]
    pub(super) group: String,
    /// The client address that its commands connect to.
    #[serde(skip)]
    pub(super) address: String,
}

/// `None` for the cause of a later release.
pub(super) fn cause_named(name: &str) -> Option<Cause> {
    Cause::ALL.iter().copied().find(|cause| cause.name() == name)
}

impl Alert {
    pub(super) fn known_cause(&self) -> Option<Cause> {
        cause_named(self.cause.as_deref()?)
    }

    /// Its entry in the manual.
    #[must_use]
    pub fn entry(&self) -> String {
        let kind = serde_json::to_value(self.kind).unwrap_or_default();
        format!(
            "docs/troubleshooting.md#{}",
            self.cause.as_deref().or(kind.as_str()).unwrap_or_default()
        )
    }

    /// Whether it is about what clients have done or stored, so that its nodes work as they should.
    #[must_use]
    pub fn is_about_clients(&self) -> bool {
        use Kind::{DuplicateLock, DuplicatePop, HomeOverlapEnded, LateEntry};
        matches!(self.kind, DuplicatePop | DuplicateLock | LateEntry | HomeOverlapEnded)
            || matches!(self.known_cause(), Some(Cause::MemoryLow | Cause::DiskLow))
    }

    /// Whether it reports a problem of the cluster itself. A slot of the changes feed stalls in any
    /// outage, so its alert does not count.
    #[must_use]
    pub fn admits_outage(&self) -> bool {
        use Kind::{ChangesSlotAtRisk, ChangesSlotLost, ChangesSlotStalled};
        self.health != Health::Healthy
            && !matches!(self.kind, ChangesSlotAtRisk | ChangesSlotStalled | ChangesSlotLost)
    }
}

/// Collects alerts.
#[derive(Default)]
pub(super) struct Found {
    pub(super) alerts: Vec<Alert>,
    /// The client address that the next alerts' commands connect to.
    address: String,
    /// The nodes that the next alerts are about.
    nodes: Vec<String>,
    names: Names,
    access: Access,
}

impl Found {
    pub(super) fn new(names: Names, access: Access) -> Found {
        Found { names, access, ..Found::default() }
    }

    /// Aims the next alerts' commands at a node that answers. They are about the whole cluster.
    pub(super) fn at(&mut self, address: &str) -> &mut Found {
        address.clone_into(&mut self.address);
        self.about(Vec::new())
    }

    pub(super) fn about(&mut self, nodes: Vec<String>) -> &mut Found {
        self.nodes = nodes;
        self
    }

    /// Adds an alert, with display names in place of the node ids in its text and advice.
    pub(super) fn add(
        &mut self,
        kind: Kind,
        health: Health,
        text: String,
        advice: impl Into<String>,
    ) {
        let (text, advice) = (self.names.in_text(&text), self.names.in_text(&advice.into()));
        self.add_verbatim(kind, health, text, advice);
    }

    /// Adds an alert whose text has users' names, which must stay whole if they look like node ids.
    pub(super) fn add_verbatim(
        &mut self,
        kind: Kind,
        health: Health,
        text: String,
        advice: String,
    ) {
        self.alerts.push(Alert {
            kind,
            cause: None,
            health,
            text,
            advice,
            command: Command::of_kind(kind).line(&self.access, &self.address),
            remedies: Vec::new(),
            part: Part::of_kind(kind, health),
            nodes: self.nodes.clone(),
            group: String::new(),
            address: self.address.clone(),
        });
    }

    /// Adds an alert with the cause and the advice of a node's problem.
    pub(super) fn add_problem(&mut self, kind: Kind, health: Health, text: String, of: &Problem) {
        let node = self.nodes.first().map_or("NODE", String::as_str);
        self.add(kind, health, text, of.advice.replace("NODE", node));
        self.last().cause = Some(of.cause.clone());
        let Some(cause) = cause_named(&of.cause) else { return self.counts_as(Part::Separate) };
        self.shown_by(Command::of_cause(cause));
        self.counts_as(Part::of_cause(cause));
    }

    fn last(&mut self) -> &mut Alert {
        self.alerts.last_mut().expect("an alert was added")
    }

    /// Sets the remedies of the last alert.
    pub(super) fn suggest(&mut self, remedies: Vec<String>) {
        self.last().remedies = remedies;
    }

    /// Replaces the command of the last alert.
    pub(super) fn shown_by(&mut self, command: Command<'_>) {
        self.last().command = command.line(&self.access, &self.address);
    }

    /// Changes the last alert's part in an incident.
    pub(super) fn counts_as(&mut self, part: Part) {
        self.last().part = part;
    }
}
