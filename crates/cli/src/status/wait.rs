//! `trefoil status --wait`: polls until the cluster is healthy and stays so.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_server::terminal::escape;
use trefoil_status::cluster::{Health, Status};

use super::survey::Survey;
use crate::target::{Target, is_login_refused, is_proxy};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node that has just received SIGTERM still answers for a moment.
const STEADY: Duration = Duration::from_secs(1);
/// A node that cannot be queried is known only from its links, which take longer to notice a
/// failure.
const STEADY_BY_LINKS: Duration = Duration::from_secs(4);
/// The shortest time between two lines that differ only in their numbers.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the last status, and whether the wait has succeeded.
pub(super) fn wait(target: &Target, timeout: Duration, nodes: usize) -> Result<(Status, bool)> {
    // Waiting does not repair the TLS options.
    target.connector()?;
    let (begun, mut reasons) = (Instant::now(), Reasons::default());
    let mut healthy_since: Option<Instant> = None;
    loop {
        let polled = Instant::now();
        let survey = Survey::of_cluster(target);
        let reason = match &survey {
            Ok(survey) => obstacle(survey, nodes),
            Err(error) if is_login_refused(error) || is_proxy(error) => {
                return survey.map(|it| (it.status, false));
            }
            Err(error) => format!("{error:#}").lines().next().map(str::to_owned),
        };
        healthy_since = reason.is_none().then(|| healthy_since.unwrap_or_else(Instant::now));
        let is_steady = survey.as_ref().ok().zip(healthy_since).is_some_and(|(survey, since)| {
            let has_all = survey.status.nodes.iter().all(|it| survey.report(&it.node).is_some());
            polled >= since + if has_all { STEADY } else { STEADY_BY_LINKS }
        });
        if let Some(reason) = &reason {
            reasons.show(reason);
        }
        // A cluster that is healthy at the timeout gets the time to prove that it stays so.
        if is_steady || (reason.is_some() && begun.elapsed() >= timeout) {
            if let Some(reason) = reason {
                eprintln!("timed out after {} s: {}", timeout.as_secs(), escape(&reason));
            }
            let Survey { status, denial, .. } = survey?;
            return denial.map_or(Ok((status, is_steady)), Err);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The first reason to keep waiting.
fn obstacle(survey: &Survey, nodes: usize) -> Option<String> {
    // A node that is joining may not have received the users yet.
    if let Some(denial) = &survey.denial {
        return denial.to_string().lines().next().map(str::to_owned);
    }
    let status = &survey.status;
    if status.nodes.len() < nodes {
        return Some(format!("the cluster has {} of {nodes} nodes", status.nodes.len()));
    }
    // Waiting would not change what the clients do.
    let mut alerts = status.alerts.iter().filter(|alert| !alert.is_about_clients());
    if let Some(alert) = alerts.find(|alert| alert.health != Health::Healthy) {
        return Some(alert.text.clone());
    }
    unsettled(survey)
}

/// The first reason, other than an alert, why the cluster is not in its steady state.
pub(crate) fn unsettled(survey: &Survey) -> Option<String> {
    let status = &survey.status;
    if let Some(map) = status.sharding.as_ref().filter(|map| map.rebalance.running) {
        return Some(format!("a rebalance is running: {}", map.rebalance.progress()));
    }
    let rows = status.membership.iter().flat_map(|table| &table.nodes);
    status.nodes.iter().find_map(|node| {
        let label = survey.label(&node.node);
        let awaits_vote = survey.report(&node.node).is_some_and(|report| report.awaits_vote)
            || rows.clone().any(|row| row.node == node.node && !row.voter);
        match node.healthy {
            false => Some(format!("node {label} is {}", node.state.name())),
            true => awaits_vote.then(|| format!("node {label} may still have to take over a vote")),
        }
    })
}

/// Prints the reason for waiting to standard error when it changes.
#[derive(Default)]
struct Reasons {
    last: Option<(String, Instant)>,
}

impl Reasons {
    fn show(&mut self, reason: &str) {
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        let is_shown = self.last.as_ref().is_some_and(|(last, at)| {
            last == reason || (words(last) == words(reason) && at.elapsed() < REPEAT_INTERVAL)
        });
        if !is_shown {
            eprintln!("waiting: {}", escape(reason));
            self.last = Some((reason.to_owned(), Instant::now()));
        }
    }
}
