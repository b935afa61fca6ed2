//! Sends a change to a region's leader, and waits until the cluster has carried it out.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use trefoil_replica::HomeState;
use trefoil_status::report::HomeRule;
use trefoil_wire::refusal::{Code, Refusal};
use trefoil_wire::resp::client::Value;

use super::CommonOptions;
use super::regions::Regions;
use crate::connection::AskError;
use crate::progress::say;
use crate::target::is_login_refused;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A command may have to wait for an election.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// A quicker step prints no progress.
const QUIET: Duration = Duration::from_secs(1);
/// The errors that pass by themselves.
const TRANSIENT: [Code; 4] = [Code::TryAgain, Code::MasterDown, Code::Unknown, Code::Loading];

/// The outcome of one attempt at a step.
enum Attempt<T> {
    Done(T),
    /// Says what the step is waiting for.
    Waiting(String),
}

/// Repeats a step, each time with the current state, until it is done or the time is up.
fn repeat<T>(options: &CommonOptions, step: impl Fn(Regions) -> Result<Attempt<T>>) -> Result<T> {
    let (begun, mut shown) = (Instant::now(), String::new());
    loop {
        let awaited = match Regions::of(&options.target) {
            Ok(regions) => match step(regions)? {
                Attempt::Done(result) => return Ok(result),
                Attempt::Waiting(awaited) => awaited,
            },
            Err(error) if is_login_refused(&error) => return Err(error),
            Err(_) => format!("an answer from {}", options.target.address()),
        };
        if begun.elapsed().as_secs() >= options.timeout.into() {
            bail!(
                "timed out after {} s of waiting for {awaited}\nNothing is undone; see `trefoil \
                 status`, and repeat the command to continue.",
                options.timeout
            );
        }
        if awaited != shown && begun.elapsed() >= QUIET {
            say(&format!("Waiting for {awaited}."));
            shown = awaited;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Sends a command, which must be safe to repeat, until the region's leader has accepted it.
pub(super) fn send(options: &CommonOptions, region: &str, words: &[&str]) -> Result<Value> {
    repeat(options, |regions| {
        let Some(leader) = regions.leader(region) else {
            return Ok(Attempt::Waiting(format!("a leader in {region}")));
        };
        let target = options.target.at(&leader.address)?;
        let connection = target.connector()?.open(&target.host, target.port);
        match connection.and_then(|mut it| it.ask_within(REPLY_TIMEOUT, words)) {
            Ok(reply) => Ok(Attempt::Done(reply)),
            Err(AskError::Refused(text)) if Refusal::HomeChangeNeedsRegion.is_cause_of(&text) => {
                Err(anyhow!(
                    "{}\nRestore the link and try again. If that region is lost, name it in \
                     `trefoil region fail`.",
                    target.explain(AskError::Refused(text))
                ))
            }
            Err(AskError::Refused(text)) if !TRANSIENT.iter().any(|it| it.begins(&text)) => {
                Err(target.explain(AskError::Refused(text)))
            }
            Err(AskError::Refused(why) | AskError::Unreachable(why)) => {
                Ok(Attempt::Waiting(format!("the leader of {region} ({why})")))
            }
        }
    })
}

/// The state that a command waits for.
pub(super) struct Goal<'a> {
    /// The regions whose mark has changed.
    pub(super) regions: &'a [String],
    pub(super) is_evacuated: bool,
    /// The region that has logged the change. Those that it has no link to are not waited for.
    pub(super) source: &'a str,
}

impl Goal<'_> {
    /// Returns once the nodes have the change, and route by the new rules.
    pub(super) fn wait(&self, options: &CommonOptions) -> Result<Regions> {
        repeat(options, |regions| {
            Ok(self.awaited(&regions).map_or(Attempt::Done(regions), Attempt::Waiting))
        })
    }

    fn awaited(&self, regions: &Regions) -> Option<String> {
        let (survey, source) = (&regions.survey, self.source);
        if regions.leader(source).is_none() {
            return Some(format!("a leader in {source}"));
        }
        let linked =
            regions.names().into_iter().filter(|it| *it == source || regions.is_linked(source, it));
        // A follower that is cut off or copying data serves no clients either way.
        let nodes = linked.flat_map(|name| regions.running(name)).filter(|node| {
            let mut links = survey.status.links.iter();
            node.leads() || node.has_data() && links.any(|it| it.to == node.name && it.up)
        });
        for node in nodes {
            let (report, label) = (survey.report(&node.node)?, survey.label(&node.node));
            let is_marked = |name: &String| report.evacuated.iter().any(|it| it.region == *name);
            if self.regions.iter().any(|name| is_marked(name) != self.is_evacuated) {
                return Some(format!("node {label} to receive the change"));
            }
            if let Some(rule) = report.all_homes().find(|it| it.is(HomeState::Changing)) {
                return Some(match &rule.waiting_for[..] {
                    [] => format!("{} to complete the move", node.group),
                    names => format!("{} to accept the move", names.join(", ")),
                });
            }
            if let Some(home) = report.all_homes().find_map(|it| self.unelected(it, regions)) {
                return Some(format!("a majority to elect {home}"));
            }
        }
        None
    }

    /// The preferred region of a majority rule, while the change has yet to take effect there.
    fn unelected<'r>(&self, rule: &'r HomeRule, regions: &Regions) -> Option<&'r String> {
        let preferred = rule.region.as_ref().filter(|_| rule.majority && !rule.restored)?;
        let is_done = match &rule.elected {
            // Another region stands in for one that is down, but not the one that is leaving.
            Some(elected) if regions.leader(preferred).is_none() => {
                !(self.is_evacuated && self.regions.contains(elected))
            }
            elected => elected.as_ref() == Some(preferred),
        };
        (!is_done).then_some(preferred)
    }
}
