//! Alerts, and the command that each kind suggests.

use serde::Serialize;

use crate::names::Names;
use crate::report::Problem;
use crate::text::split_address;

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
}

impl Alert {
    /// Its entry in the manual.
    #[must_use]
    pub fn entry(&self) -> String {
        let kind = serde_json::to_value(self.kind).unwrap_or_default();
        format!(
            "docs/troubleshooting.md#{}",
            self.cause.as_deref().or(kind.as_str()).unwrap_or_default()
        )
    }

    /// Whether it is about what clients have done, so that it says nothing about its nodes.
    #[must_use]
    pub fn is_about_clients(&self) -> bool {
        use Kind::{DuplicateLock, DuplicatePop, HomeOverlapEnded, LateEntry};
        matches!(self.kind, DuplicatePop | DuplicateLock | LateEntry | HomeOverlapEnded)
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
    names: Names,
}

impl Found {
    pub(super) fn new(names: Names) -> Found {
        Found { names, ..Found::default() }
    }

    pub(super) fn at(&mut self, address: &str) -> &mut Found {
        address.clone_into(&mut self.address);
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
        let (command, remedies) = (command(kind, &self.address), Vec::new());
        self.alerts.push(Alert { kind, cause: None, health, text, advice, command, remedies });
    }

    /// Sets the remedies of the last alert.
    pub(super) fn suggest(&mut self, remedies: Vec<String>) {
        if let Some(alert) = self.alerts.last_mut() {
            alert.remedies = remedies;
        }
    }

    /// Adds an alert with the cause and the advice of a node's problem.
    pub(super) fn add_problem(&mut self, kind: Kind, health: Health, text: String, of: &Problem) {
        self.add(kind, health, text, &of.advice);
        if let Some(alert) = self.alerts.last_mut() {
            alert.cause = Some(of.cause.clone());
        }
    }
}

fn command(kind: Kind, address: &str) -> String {
    let target = |host_flag: &str, port_flag: &str| match split_address(address) {
        Some((host, port)) => format!(" {host_flag} {host} {port_flag} {port}"),
        None => String::new(),
    };
    let trefoil = |words| format!("trefoil {words}{}", target("--host", "--port"));
    let redis_cli = |words| format!("redis-cli{} {words}", target("-h", "-p"));
    match kind {
        Kind::Failover => trefoil("failover --plan"),
        Kind::NoLeader | Kind::ControlPlane | Kind::Membership | Kind::Versions => {
            trefoil("cluster members")
        }
        Kind::ShardNodes => trefoil("cluster members"),
        Kind::Rebalance | Kind::Migration => trefoil("cluster rebalance --dry-run"),
        Kind::Parameters => trefoil("config get"),
        Kind::HomeStuck | Kind::HomeUnreachable | Kind::HomeRemoved | Kind::HomeOverlap => {
            trefoil("home list")
        }
        Kind::Diverged => trefoil("diverged list"),
        Kind::WritesRefused | Kind::DegradedAcks | Kind::Lag | Kind::LinkDown => {
            redis_cli("REPLICATION LAG")
        }
        Kind::NodeDown => redis_cli("PING"),
        Kind::NodeState | Kind::ChangesSlotAtRisk | Kind::ChangesSlotLost | Kind::LateEntry => {
            redis_cli("INFO replication")
        }
        Kind::ChangesSlotStalled => redis_cli("CHANGES SLOT LIST"),
        Kind::Clock => redis_cli("REPLICATION CLOCK"),
        Kind::OpenNode => redis_cli("ACL GETUSER default"),
        Kind::Scrub => redis_cli("REPLICATION SCRUB STATUS"),
        Kind::DuplicatePop | Kind::DuplicateLock | Kind::HomeOverlapEnded => {
            redis_cli("CONFLICT LOG")
        }
        Kind::Hints => redis_cli("HINTS"),
        Kind::Backup => redis_cli("INFO persistence"),
    }
}
