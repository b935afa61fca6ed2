//! The search for a linearization of one key's operations.

use std::collections::{BTreeSet, HashMap};

use super::configurations::{Configuration, Configurations};
use super::hints::{predecessors, successors};
use super::model::{Value, step};
use crate::history::{Action, Operation};

/// The maximum number of possible values to list in a report.
const VALUES_SHOWN: usize = 8;

/// The most unanswered operations that take effect in a restricted search.
const RESTRICTED_UNANSWERED_MAX: usize = 4;

/// How a search ended.
pub(super) enum Outcome {
    Explained,
    Stuck(Stuck),
    /// The search reached its limit after explaining this many replies.
    GaveUp {
        answers: usize,
    },
}

/// A reply that no order of the operations explains.
pub(super) struct Stuck {
    /// Index of the operation.
    pub(super) operation: usize,
    /// Values that the key could have had before that reply.
    pub(super) values: Vec<Option<String>>,
}

/// Searches for a linearization of operations that are sorted by invocation time.
///
/// The full search tries every order of the unanswered operations before each reply, although few
/// of them have usually taken effect. Restricted searches, which apply only a few, therefore come
/// first. Any order that they find is a linearization, but only the full search can rule one out.
pub(super) fn search(operations: &[&Operation], visited_max: u64) -> Outcome {
    let unanswered = operations.iter().filter(|operation| operation.reply().is_none()).count();
    let run = |unanswered_max| Search::new(operations, unanswered_max, visited_max).run();
    let mut restricted = (0..=RESTRICTED_UNANSWERED_MAX).take(unanswered).map(run);
    restricted.find(|it| matches!(it, Outcome::Explained)).unwrap_or_else(|| run(unanswered))
}

/// One pass over a key's operations.
struct Search<'a> {
    operations: &'a [&'a Operation],
    /// For each unanswered operation, another one that the search always applies first.
    predecessors: Vec<Option<u32>>,
    /// The only value that an unanswered push may put directly behind another.
    successors: HashMap<&'a str, &'a str>,
    /// The pending operations, in ascending order. One that never gets a reply stays pending.
    open: Vec<u32>,
    configurations: Vec<Configuration>,
    /// The most unanswered operations that may take effect.
    unanswered_max: usize,
    visited: u64,
    visited_max: u64,
}

/// The kind of an event. At equal times, requests sort before replies.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum EventKind {
    Request,
    Response,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [&'a Operation], unanswered_max: usize, visited_max: u64) -> Search<'a> {
        let nothing = Configuration { value: None, answered: Vec::new(), unanswered: Vec::new() };
        Search {
            operations,
            predecessors: predecessors(operations),
            successors: successors(operations),
            open: Vec::new(),
            configurations: vec![nothing],
            unanswered_max,
            visited: 0,
            visited_max,
        }
    }

    fn run(mut self) -> Outcome {
        let mut events = Vec::new();
        for (index, operation) in (0..).zip(self.operations) {
            events.push((operation.invoked_us, EventKind::Request, index));
            if let Some(at_us) = operation.returned_us() {
                events.push((at_us.max(operation.invoked_us), EventKind::Response, index));
            }
        }
        events.sort();
        let mut answers = 0;
        for (_, kind, index) in events {
            if kind == EventKind::Request {
                self.on_request(index);
                continue;
            }
            let before = self.values();
            if !self.on_response(index) {
                return Outcome::GaveUp { answers };
            }
            if self.configurations.is_empty() {
                return Outcome::Stuck(Stuck { operation: index as usize, values: before });
            }
            answers += 1;
        }
        Outcome::Explained
    }

    fn on_request(&mut self, index: u32) {
        self.open.push(index);
        let mut configurations = std::mem::take(&mut self.configurations);
        for configuration in &mut configurations {
            self.apply_no_ops(configuration, &[index]);
        }
        self.configurations = configurations;
    }

    /// Keeps the configurations that explain the reply. Returns `false` if the limit was reached.
    fn on_response(&mut self, index: u32) -> bool {
        let mut explained = Configurations::default();
        let mut seen = Configurations::default();
        let mut unexplained = Vec::new();
        for configuration in std::mem::take(&mut self.configurations) {
            Self::classify(index, configuration, &mut explained, &mut seen, &mut unexplained);
        }
        while let Some(configuration) = unexplained.pop() {
            for &next in &self.open {
                let Some(after) = self.after(&configuration, next) else { continue };
                self.visited += 1;
                Self::classify(index, after, &mut explained, &mut seen, &mut unexplained);
            }
            if self.visited > self.visited_max {
                return false;
            }
        }
        self.open.retain(|&open| open != index);
        self.configurations = explained.into_vec();
        true
    }

    /// Adds a configuration to `explained` if operation `index` has taken effect in it. Otherwise
    /// queues it in `unexplained` for further search, unless `seen` already covers it.
    fn classify(
        index: u32,
        mut configuration: Configuration,
        explained: &mut Configurations,
        seen: &mut Configurations,
        unexplained: &mut Vec<Configuration>,
    ) {
        if let Ok(at) = configuration.answered.binary_search(&index) {
            configuration.answered.remove(at);
            explained.insert(&configuration);
        } else if seen.insert(&configuration) {
            unexplained.push(configuration);
        }
    }

    /// Applies the pending operation `next`. Returns `None` if it cannot take effect at this point.
    fn after(&self, before: &Configuration, next: u32) -> Option<Configuration> {
        let operation = self.operations[next as usize];
        let reply = operation.reply();
        let taken = if reply.is_some() { &before.answered } else { &before.unanswered };
        let is_at_limit = reply.is_none() && taken.len() == self.unanswered_max;
        if is_at_limit || taken.binary_search(&next).is_ok() {
            return None;
        }
        let predecessor = self.predecessors[next as usize];
        if predecessor.is_some_and(|it| before.unanswered.binary_search(&it).is_err()) {
            return None;
        }
        if let (Action::Push(new), None, Some(queue)) = (&operation.action, reply, &before.value)
            && let Some(successor) = queue.rsplit(' ').next().and_then(|it| self.successors.get(it))
            && successor != new
        {
            return None;
        }
        let value = step(&before.value, &operation.action, reply)?;
        if reply.is_none() && value == before.value {
            return None;
        }
        let mut after = Configuration { value, ..before.clone() };
        let list = if reply.is_some() { &mut after.answered } else { &mut after.unanswered };
        Configuration::take(list, next);
        self.apply_no_ops(&mut after, &self.open);
        Some(after)
    }

    /// Applies the candidates that leave the value unchanged and whose replies match it. Applying
    /// these early never rules out a linearization.
    fn apply_no_ops(&self, configuration: &mut Configuration, candidates: &[u32]) {
        for &open in candidates {
            let operation = self.operations[open as usize];
            let Some(reply) = operation.reply() else { continue };
            // With the same reply, these would leave the value unchanged at any other moment too.
            let idle = matches!(
                operation.action,
                Action::Get
                    | Action::Delete
                    | Action::Insert
                    | Action::Pop
                    | Action::SetIfAbsent(_)
                    | Action::DeleteIfEqual(_)
            );
            let same = |next: Value| next == configuration.value;
            if idle && step(&configuration.value, &operation.action, Some(reply)).is_some_and(same)
            {
                Configuration::take(&mut configuration.answered, open);
            }
        }
    }

    /// Returns a few of the values that the key may currently have.
    fn values(&self) -> Vec<Option<String>> {
        let values: BTreeSet<Option<&str>> = self
            .configurations
            .iter()
            .map(|configuration| configuration.value.as_deref())
            .collect();
        values.into_iter().take(VALUES_SHOWN).map(|value| value.map(str::to_owned)).collect()
    }
}
