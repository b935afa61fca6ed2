//! Walks through the stripes, and repeats those whose keys could not be compared or repaired yet.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::members::Members;
use super::pass::{self, KeyName};
use super::vote::Verdict;
use crate::progress::Progress;

/// Open stripes are repeated whenever they have this many keys.
const OPEN_KEYS_MAX: usize = 2_000;
const ROUND_INTERVAL: Duration = Duration::from_millis(20);

/// The totals of one run.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    /// Copies of keys that were replaced or deleted.
    pub(super) repaired: usize,
    /// Keys that have diverged and were not repaired.
    pub(super) different: usize,
    /// Keys without a verdict.
    pub(super) unverified: usize,
}

/// The result of a stripe's latest pass. It is reported once the stripe is not repeated any more.
pub(super) struct StripeResult {
    keys: Vec<(KeyName, Verdict)>,
    lacks_replicas: bool,
}

/// The options and results of one run.
pub(super) struct Resolver<'r> {
    pub(super) members: &'r mut Members,
    pub(super) dry_run: bool,
    /// The member that decides where there is no majority.
    pub(super) preferred: Option<usize>,
    /// How long to repeat open stripes while none ends and no key is repaired.
    pub(super) wait: Duration,
    pub(super) progress: &'r Progress,
    pub(super) counts: Counts,
    /// The stripes of which some replicas were not compared.
    pub(super) partial_stripes: usize,
    /// The stripes that need another pass.
    pub(super) open: BTreeMap<u64, StripeResult>,
}

impl Resolver<'_> {
    pub(super) fn run(&mut self) -> Result<()> {
        let all = self.members.stripes;
        let mut first = 0;
        let mut width = all;
        while first < all {
            let end = self.visit(first..all.min(first + width))?;
            // A pass ends early if too many keys differ, and its work beyond that end is lost.
            width = (end - first) * 5 / 4 + 1;
            first = end;
            self.progress.set(end, all);
            let open_keys: usize = self.open.values().map(|stripe| stripe.keys.len()).sum();
            if open_keys >= OPEN_KEYS_MAX || end == all {
                self.repeat_open_stripes()?;
            }
            ensure!(
                self.counts.unverified < OPEN_KEYS_MAX,
                "stopped at stripe {end}: {} keys could not be compared, so a replica is far \
                 behind. Check REPLICATION LAG, and run the repair again once it has caught up",
                self.counts.unverified
            );
        }
        Ok(())
    }

    fn repeat_open_stripes(&mut self) -> Result<()> {
        let mut progressed = Instant::now();
        let mut next = 0;
        while !self.open.is_empty() && progressed.elapsed() < self.wait {
            let Some((&first, _)) = self.open.range(next..).next() else {
                next = 0;
                std::thread::sleep(ROUND_INTERVAL);
                continue;
            };
            // Writes to other keys of a stripe can change a token. A pass over one stripe leaves
            // them the least time.
            let is_partial = |at: &u64| self.open.get(at).is_some_and(|it| it.lacks_replicas);
            let width = (first..).take_while(is_partial).count().max(1);
            let open_before = self.open.len();
            let repaired_before = self.counts.repaired;
            next = self.visit(first..first + width as u64)?;
            if self.open.len() < open_before || self.counts.repaired > repaired_before {
                progressed = Instant::now();
            }
        }
        std::mem::take(&mut self.open).into_values().for_each(|result| self.report(result));
        Ok(())
    }

    /// Runs a pass and votes on its keys. Returns the first stripe that it has not covered.
    fn visit(&mut self, stripes: Range<u64>) -> Result<u64> {
        let pass = pass::run(self.members, stripes.clone())?;
        let end = stripes.start + pass.stripes.len() as u64;
        for (number, stripe) in stripes.zip(pass.stripes) {
            let lacks_replicas = stripe.copies < self.members.replicas;
            let keys = self.vote(&stripe)?;
            let has_open_key = keys.iter().any(|it| !matches!(it.1, Verdict::Different(_)));
            let result = StripeResult { keys, lacks_replicas };
            if has_open_key || (lacks_replicas && pass.is_busy) {
                self.open.insert(number, result);
            } else {
                self.open.remove(&number);
                self.report(result);
            }
        }
        Ok(end)
    }

    fn report(&mut self, result: StripeResult) {
        self.partial_stripes += usize::from(result.lacks_replicas);
        for (key, verdict) in result.keys {
            match verdict {
                Verdict::Different(reasons) => {
                    self.counts.different += 1;
                    reasons.iter().for_each(|reason| self.say("different", &key, reason));
                }
                Verdict::Postponed => {
                    self.counts.different += 1;
                    let reason = "it still has CRDT metadata, a replica is lagging, or writes are \
                                  paused; retry or rewrite it";
                    self.say("different", &key, reason);
                }
                Verdict::Unverified => {
                    self.counts.unverified += 1;
                    self.say("unverified", &key, "it keeps changing, or a replica is lagging");
                }
            }
        }
    }
}
