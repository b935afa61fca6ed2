//! Samples suspect keys until their replicas agree or have provably diverged, and repairs the
//! latter.

use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_clock::{Dot, Hlc, Origin, VersionVector};
use trefoil_status::record::Record;
use trefoil_wire::resp::client::Value;

use super::members::Members;
use super::verdict::{Sample, Verdict, compare, majority};
use crate::progress::Progress;

/// Keys in one pipeline, which a node runs without serving its other clients.
const PIPELINE_KEYS: usize = 64;
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
const SHOWN_KEY_BYTES: usize = 200;

/// A key whose digests differed during the scan.
pub(super) struct Suspect {
    db: String,
    key: Vec<u8>,
    /// The members that store it.
    holders: Vec<usize>,
    /// The holders' samples since which the key is unchanged.
    first: Vec<Sample>,
    /// Whether its last conclusive verdict was that it has diverged.
    has_diverged: bool,
}

impl Suspect {
    pub(super) fn new(db: i64, key: &[u8], holders: &[usize]) -> Suspect {
        let (db, key, holders) = (db.to_string(), key.to_vec(), holders.to_vec());
        Suspect { db, key, holders, first: Vec::new(), has_diverged: false }
    }

    fn step(&self, verb: &'static str) -> Vec<&[u8]> {
        vec![verb.as_bytes(), self.db.as_bytes(), &self.key]
    }
}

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

/// The options and results of one run.
pub(super) struct Resolver<'p> {
    pub(super) dry_run: bool,
    /// The member that decides where there is no majority.
    pub(super) preferred: Option<usize>,
    /// How long to continue while no key is resolved.
    pub(super) wait: Duration,
    pub(super) progress: &'p Progress,
    pub(super) counts: Counts,
}

impl Resolver<'_> {
    pub(super) fn resolve(&mut self, members: &mut Members, mut keys: Vec<Suspect>) -> Result<()> {
        let mut progressed = Instant::now();
        while !keys.is_empty() && progressed.elapsed() < self.wait {
            let mut open = Vec::new();
            while !keys.is_empty() {
                let chunk = keys.split_off(keys.len().saturating_sub(PIPELINE_KEYS));
                let rounds = sample_all(members, &chunk)?;
                for (mut suspect, samples) in chunk.into_iter().zip(rounds) {
                    match samples {
                        Some(samples) if self.advance(members, &mut suspect, &samples)? => {
                            progressed = Instant::now();
                        }
                        _ => open.push(suspect),
                    }
                }
            }
            keys = open;
            std::thread::sleep(ROUND_INTERVAL);
        }
        for suspect in &keys {
            if suspect.has_diverged {
                self.counts.different += 1;
                let reason =
                    "it still has CRDT metadata, or writes are paused; retry or rewrite it";
                self.report("different", suspect, reason);
            } else {
                self.counts.unverified += 1;
                self.report("unverified", suspect, "it keeps changing, or a replica is lagging");
            }
        }
        Ok(())
    }

    /// Acts on a new round of samples. Returns whether the key needs no further round.
    fn advance(
        &mut self,
        members: &mut Members,
        suspect: &mut Suspect,
        samples: &[Sample],
    ) -> Result<bool> {
        match compare(&suspect.first, samples) {
            Verdict::Same => return Ok(true),
            Verdict::Changed => suspect.first = samples.to_vec(),
            Verdict::Lagging => {}
            Verdict::Diverged => {
                suspect.has_diverged = true;
                return self.on_diverged(members, suspect, samples);
            }
        }
        Ok(false)
    }

    fn on_diverged(
        &mut self,
        members: &mut Members,
        suspect: &Suspect,
        samples: &[Sample],
    ) -> Result<bool> {
        let preferred = suspect.holders.iter().position(|holder| Some(*holder) == self.preferred);
        let Some(source) = majority(samples, members.replicas).or(preferred) else {
            let names: Vec<&str> = suspect.holders.iter().map(|it| members.name(*it)).collect();
            let advice = format!("no majority among {}; choose with --prefer", names.join(", "));
            self.counts.different += 1;
            self.report("different", suspect, &advice);
            return Ok(true);
        };
        let right = &samples[source];
        let wrong = suspect.holders.iter().zip(samples).filter(|(_, it)| it.digest != right.digest);
        if self.dry_run {
            self.counts.different += 1;
            for (holder, sample) in wrong {
                self.report("different", suspect, &fault(members.name(*holder), sample, right));
            }
            return Ok(true);
        }
        let read = members.run_one(suspect.holders[source], suspect.step("READ"))?;
        let read = Record::new(&read);
        let payload = read.get("payload").and_then(Value::as_bytes);
        let Some(payload) = payload.filter(|_| read.text("token") == right.token) else {
            return Ok(false);
        };
        let mut is_done = true;
        for (holder, sample) in wrong {
            let mut step = suspect.step("WRITE");
            step.extend([sample.token.as_bytes(), payload]);
            if members.run_one(*holder, step)?.as_integer() == Some(1) {
                self.counts.repaired += 1;
                self.report("repaired", suspect, &fault(members.name(*holder), sample, right));
            } else {
                is_done = false;
            }
        }
        Ok(is_done)
    }

    fn report(&self, outcome: &str, Suspect { db, key, .. }: &Suspect, detail: &str) {
        let shown = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
        let cut = if key.len() > SHOWN_KEY_BYTES { "..." } else { "" };
        self.progress.say(&format!("{outcome}: db {db} \"{shown}\"{cut}: {detail}"));
    }
}

fn fault(name: &str, wrong: &Sample, right: &Sample) -> String {
    match (wrong.digest, right.digest) {
        (None, _) => format!("missing on {name}"),
        (_, None) => format!("extra on {name}"),
        _ => format!("wrong value on {name}"),
    }
}

/// Samples each key on all of its holders. `None` if one of them no longer stores its shard.
fn sample_all(members: &mut Members, keys: &[Suspect]) -> Result<Vec<Option<Vec<Sample>>>> {
    let mut steps = Vec::new();
    for suspect in keys {
        steps.extend(suspect.holders.iter().map(|holder| (*holder, suspect.step("SAMPLE"))));
    }
    let replies = members.run(&steps)?;
    let mut rest = &replies[..];
    let round = |suspect: &Suspect| -> Option<Vec<Sample>> {
        rest.split_off(..suspect.holders.len())?.iter().map(parse_sample).collect()
    };
    Ok(keys.iter().map(round).collect())
}

fn parse_sample(reply: &Value) -> Option<Sample> {
    let record = Record::new(reply);
    let mut clock = VersionVector::default();
    for end in record.texts("clock") {
        let (origin, stamp) = end.split_once(':')?;
        clock
            .advance(Dot { stamp: Hlc(stamp.parse().ok()?), origin: Origin(origin.parse().ok()?) });
    }
    Some(Sample { token: record.said("token")?, clock, digest: record.get("digest")?.as_integer() })
}
