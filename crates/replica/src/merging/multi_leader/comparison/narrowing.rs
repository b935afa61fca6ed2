//! Decides which queries a task needs, without I/O.
//!
//! Both members sum up their keys by bucket. For the buckets that differ, they list their keys a
//! page at a time. Those are sampled until each agrees or has diverged, or the time is up.

use trefoil_store::slot::slot_of;

use super::query::{Answer, Cursor, Query, Scope};
use super::suspect::Suspect;
use crate::merging::state::Finding;
use crate::merging::state::passes::{KeyName, Outcome, TIMEOUT_MS};

/// The rounds that a key gets even if hashing it takes longer than the timeout.
const ROUNDS_MIN: u64 = 3;
/// The pause between rounds grows by this much with each round that resolves no key.
const PAUSE_STEP_MS: u64 = 10;

pub(super) const UNSUPPORTED: &str = "it uses another version of the comparison";

/// The next action of a task. Pairs have this member first and the peer second.
pub(super) enum Step {
    Ask { queries: [Option<Query>; 2], at_ms: u64 },
    Done(Outcome),
}

/// The state of one task.
#[derive(Default)]
pub(super) struct Narrowing {
    scope: Option<Scope>,
    /// The buckets whose sums differed.
    buckets: Vec<u32>,
    /// The next page of each member.
    cursors: [Option<Cursor>; 2],
    suspects: Vec<Suspect>,
    /// When the suspects last became fewer, and the rounds since then.
    progressed_ms: u64,
    rounds: u64,
    busy_slot: Option<u16>,
    first_diverged: Option<KeyName>,
    /// The task continues after a key has diverged.
    pub(super) is_exhaustive: bool,
    /// The suspects that were dropped although they did not agree. The caller takes them.
    pub(super) findings: Vec<Finding>,
}

impl Narrowing {
    pub(super) fn start_scope(&mut self, scope: Scope, now_ms: u64) -> Step {
        self.scope = Some(scope.clone());
        ask_both(Query::Sums(scope), now_ms)
    }

    pub(super) fn start_keys(&mut self, mut keys: Vec<KeyName>, now_ms: u64) -> Step {
        if keys.is_empty() {
            return self.next_page(now_ms);
        }
        keys.sort_unstable();
        keys.dedup();
        self.suspects = keys.into_iter().map(Suspect::new).collect();
        self.progressed_ms = now_ms;
        self.rounds = 0;
        ask_both(self.samples_query(), now_ms)
    }

    /// Takes the answers to the last step. Returns `None` if they do not fit its queries.
    pub(super) fn on_answers(&mut self, answers: [Option<Answer>; 2], now_ms: u64) -> Option<Step> {
        if answers.contains(&Some(Answer::Unavailable)) {
            let reason = "data is being transferred, or a long command has locked it";
            return Some(Step::Done(Outcome::Failed(reason)));
        }
        if !self.suspects.is_empty() {
            return self.on_samples(answers, now_ms);
        }
        if let [Some(Answer::Sums(own)), Some(Answer::Sums(peer))] = &answers {
            let differing = (0..).zip(own.iter().zip(peer)).filter(|(_, (a, b))| a != b);
            self.buckets = differing.map(|(bucket, _)| bucket).collect();
            self.cursors = [(!self.buckets.is_empty()).then(Cursor::default); 2];
            return (own.len() == peer.len()).then(|| self.next_page(now_ms));
        }
        let mut page = Vec::new();
        for (cursor, answer) in self.cursors.iter_mut().zip(answers) {
            let Some(answer) = answer else { continue };
            let Answer::Names { keys, next } = answer else { return None };
            page.extend(keys);
            *cursor = next;
        }
        Some(self.start_keys(page, now_ms))
    }

    fn on_samples(&mut self, answers: [Option<Answer>; 2], now_ms: u64) -> Option<Step> {
        let (before, has_peer_sample) = (self.suspects.len(), answers[1].is_some());
        for (side, answer) in answers.into_iter().enumerate() {
            let samples = match answer {
                None => continue,
                Some(Answer::Samples(samples)) if samples.len() == before => samples,
                Some(_) => return None,
            };
            for (suspect, sample) in self.suspects.iter_mut().zip(samples) {
                suspect.on_sample(side, sample, now_ms)?;
            }
        }
        self.suspects.retain(|suspect| !suspect.agrees());
        if self.suspects.len() < before {
            self.progressed_ms = now_ms;
            self.rounds = 0;
        }
        Some(if self.suspects.is_empty() {
            self.next_page(now_ms)
        } else if has_peer_sample {
            // The peer's sample is likeliest to match the local one from before the query if the
            // key is written here, and one from after the answer if it is written there.
            Step::Ask { queries: [Some(self.samples_query()), None], at_ms: now_ms }
        } else {
            self.end_round(now_ms)
        })
    }

    fn end_round(&mut self, now_ms: u64) -> Step {
        for suspect in self.suspects.extract_if(.., |suspect| suspect.has_diverged()) {
            if !self.is_exhaustive {
                return Step::Done(Outcome::Differs(suspect.key));
            }
            self.first_diverged.get_or_insert_with(|| suspect.key.clone());
            self.findings.push(suspect.into_finding());
        }
        if self.suspects.is_empty() {
            return self.next_page(now_ms);
        }
        self.rounds += 1;
        if self.rounds < ROUNDS_MIN || now_ms < self.progressed_ms + TIMEOUT_MS {
            return ask_both(self.samples_query(), now_ms + self.rounds * PAUSE_STEP_MS);
        }
        let lags = self.suspects.iter().any(|suspect| suspect.changed_ms + TIMEOUT_MS / 2 < now_ms);
        self.busy_slot = self.suspects.first().map(|suspect| slot_of(&suspect.key.1));
        self.findings.extend(self.suspects.drain(..).map(Suspect::into_finding));
        if lags {
            return Step::Done(Outcome::Failed("replication is lagging"));
        }
        self.next_page(now_ms)
    }

    fn outcome(&self) -> Outcome {
        match &self.first_diverged {
            Some(key) => Outcome::Differs(key.clone()),
            None => self.busy_slot.map_or(Outcome::Same, Outcome::Busy),
        }
    }

    fn next_page(&self, now_ms: u64) -> Step {
        let query = |from: Option<Cursor>| {
            Some(Query::Names {
                from: from?,
                scope: self.scope.clone()?,
                buckets: self.buckets.clone(),
            })
        };
        match self.cursors.map(query) {
            [None, None] => Step::Done(self.outcome()),
            queries => Step::Ask { queries, at_ms: now_ms },
        }
    }

    fn samples_query(&self) -> Query {
        Query::Samples(self.suspects.iter().map(|suspect| suspect.key.clone()).collect())
    }
}

fn ask_both(query: Query, at_ms: u64) -> Step {
    Step::Ask { queries: [Some(query.clone()), Some(query)], at_ms }
}
