//! The default home and its cost: what stops if it is lost, and which prefixes wait for it most.
//! The waits are information for an operator, and never affect the cluster's health.

use serde::Serialize;
use trefoil_clock::{SortedMap, SortedSet};

use super::remedy::change_command;
use super::{Home, has_spare_region};
use crate::answer::Answer;
use crate::cluster::Status;
use crate::report::{HomeChoice, HomeWait};
use crate::text::span;

/// The most prefixes that are listed.
const WAITS_MAX: usize = 5;

/// The ordered commands, in a user's words.
pub(super) const ORDERED: &str = "locks, queues, counters, scripts and transactions";

/// What a local rule gives up.
pub const LOCAL_RISKS: &str = "two regions can then grant the same lock, pop the same job or \
                               return the same number, and concurrent scripts and transactions \
                               can overwrite each other; counters still add up";

/// The region that runs the ordered commands on keys without a rule.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct DefaultHome {
    #[serde(flatten)]
    pub home: Home,
    /// Names it, and says what its loss would stop.
    pub text: String,
    /// The longest total wait first.
    pub waits: Vec<HomeWait>,
    /// What the commands in `waits` give up, if there are any.
    pub advice: Option<String>,
}

impl DefaultHome {
    pub(in crate::cluster) fn new(home: Home, status: &Status, answers: &[&Answer]) -> DefaultHome {
        let text = match &home.rule.region {
            None => "There is no default home: every region runs all commands on keys without a \
                     rule, so a lock can have two holders and a job can run twice."
                .into(),
            Some(region) if status.group_count() == 1 => format!("The default home is {region}."),
            Some(region) if home.rule.majority => {
                let now = match &home.rule.elected {
                    Some(elected) if elected == region => String::new(),
                    Some(elected) => format!(" A majority has elected {elected} until it is back."),
                    None => " No region serves it now.".into(),
                };
                let outlook = match home.rule.elected {
                    None => String::new(),
                    _ if has_spare_region(status) => {
                        " If one region is lost, the others go on.".into()
                    }
                    _ => format!(" If another region is lost, {ORDERED} stop."),
                };
                format!("The default home is {region}.{now}{outlook}")
            }
            Some(region) => format!(
                "The default home is {region}. If it is lost, {ORDERED} stop in the other regions; \
                 reads and plain writes go on."
            ),
        };
        let waits = waits(status, answers);
        let advice = format!("A local prefix waits for no other region, but {LOCAL_RISKS}.");
        DefaultHome { home, text, advice: (!waits.is_empty()).then_some(advice), waits }
    }

    /// One line for each of the first `count` waits, and the advice.
    #[must_use]
    pub fn wait_lines(&self, count: usize) -> Vec<String> {
        let line = |wait: &HomeWait| {
            let HomeWait { commands, make_local, .. } = wait;
            let noun = if *commands == 1 { "command" } else { "commands" };
            let (keys, waited) = (wait.rule().keys(), span(wait.waited_ms));
            format!("{keys}: {commands} {noun} waited {waited}; to make it local: {make_local}")
        };
        self.waits.iter().take(count).map(line).chain(self.advice.clone()).collect()
    }
}

fn waits(status: &Status, answers: &[&Answer]) -> Vec<HomeWait> {
    let mut merged = SortedMap::<_, HomeWait>::new();
    for row in answers.iter().flat_map(|answer| &answer.report.home_waits) {
        let first = || HomeWait { commands: 0, waited_ms: 0, ..row.clone() };
        let all = merged.entry((row.db, &row.prefix)).or_insert_with(first);
        all.commands = all.commands.saturating_add(row.commands);
        all.waited_ms = all.waited_ms.saturating_add(row.waited_ms);
    }
    let mut waits = Vec::from_iter(merged.into_values());
    waits.sort_by_key(|it| std::cmp::Reverse((it.waited_ms, it.commands)));
    waits.truncate(WAITS_MAX);
    for wait in &mut waits {
        wait.make_local =
            change_command(status, &wait.rule(), HomeChoice::Local, &SortedSet::new());
    }
    waits
}
