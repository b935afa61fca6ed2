//! Chooses the right value of a key that has diverged, and installs it on the other replicas.

use anyhow::Result;
use trefoil_status::record::Record;
use trefoil_wire::resp::client::Value;

use super::pass::{KeyName, Stripe, Version};
use super::resolve::Resolver;

/// Keys in one pipeline, which a node runs without serving its other clients.
const PIPELINE_KEYS: usize = 64;
const SHOWN_KEY_BYTES: usize = 200;

/// One replica's current state of a key.
struct Sample {
    /// The token changes with every write to the key that the replica applies.
    version: Version,
    /// `None` if the key does not exist.
    digest: Option<i64>,
}

/// Why a key's replicas are not known to be equal.
pub(super) enum Verdict {
    /// It stays as it is, for these reasons.
    Different(Vec<String>),
    /// It has diverged, but could not be repaired yet.
    Postponed,
    /// It keeps changing, or a replica lags.
    Unverified,
}

impl Resolver<'_> {
    /// Votes on a stripe's suspects, and returns those that are not equal afterwards.
    pub(super) fn vote(&mut self, stripe: &Stripe) -> Result<Vec<(KeyName, Verdict)>> {
        let suspects: Vec<_> = stripe.suspects.iter().collect();
        let mut remaining = Vec::new();
        for chunk in suspects.chunks(PIPELINE_KEYS) {
            let dbs: Vec<String> = chunk.iter().map(|(key, _)| key.0.to_string()).collect();
            let mut steps = Vec::new();
            for ((key, _), db) in chunk.iter().zip(&dbs) {
                let words = vec![&b"SAMPLE"[..], db.as_bytes(), &key.1];
                steps.extend(stripe.holders.iter().map(|holder| (*holder, words.clone())));
            }
            let replies = self.members.run(&steps)?;
            for (at, &(key, diverged)) in chunk.iter().enumerate() {
                let replies = stripe.holders.iter().zip(&replies[at * stripe.holders.len()..]);
                let samples: Option<Vec<Sample>> = replies.map(parse_sample).collect();
                let verdict = match samples {
                    Some(samples) if have_same_history(&samples, diverged) => {
                        self.decide(key, &samples)?
                    }
                    _ if diverged.is_empty() => Some(Verdict::Unverified),
                    _ => Some(Verdict::Postponed),
                };
                remaining.extend(verdict.map(|verdict| (key.clone(), verdict)));
            }
        }
        Ok(remaining)
    }

    fn decide(&mut self, key: &KeyName, samples: &[Sample]) -> Result<Option<Verdict>> {
        if samples.windows(2).all(|pair| pair[0].digest == pair[1].digest) {
            return Ok(None);
        }
        let preferred = samples.iter().find(|sample| Some(sample.version.0) == self.preferred);
        let Some(right) = majority(samples, self.members.replicas).or(preferred) else {
            let names: Vec<_> = samples.iter().map(|it| self.members.name(it.version.0)).collect();
            let advice = format!("no majority among {}; choose with --prefer", names.join(", "));
            return Ok(Some(Verdict::Different(vec![advice])));
        };
        let wrong = samples.iter().filter(|it| it.digest != right.digest);
        if self.dry_run {
            return Ok(Some(Verdict::Different(wrong.map(|it| self.fault(it, right)).collect())));
        }
        // The tokens ensure that no replica has applied a write to the key since its sample.
        let db = key.0.to_string();
        let read = self.members.run_one(right.version.0, vec![b"READ", db.as_bytes(), &key.1])?;
        let read = Record::new(&read);
        let payload = match read.get("payload").and_then(Value::as_bytes) {
            Some(payload) if read.text("token") == right.version.1 => payload,
            _ => return Ok(Some(Verdict::Postponed)),
        };
        let mut verdict = None;
        for sample in wrong {
            let (holder, token) = &sample.version;
            let words = vec![b"WRITE", db.as_bytes(), &key.1, token.as_bytes(), payload];
            if self.members.run_one(*holder, words)?.as_integer() == Some(1) {
                self.counts.repaired += 1;
                self.say("repaired", key, &self.fault(sample, right));
            } else {
                verdict = Some(Verdict::Postponed);
            }
        }
        Ok(verdict)
    }

    pub(super) fn say(&self, outcome: &str, (db, key): &KeyName, detail: &str) {
        let shown = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
        let cut = if key.len() > SHOWN_KEY_BYTES { "..." } else { "" };
        self.progress.say(&format!("{outcome}: db {db} \"{shown}\"{cut}: {detail}"));
    }

    fn fault(&self, wrong: &Sample, right: &Sample) -> String {
        let name = self.members.name(wrong.version.0);
        match (wrong.digest, right.digest) {
            (None, _) => format!("missing on {name}"),
            (_, None) => format!("extra on {name}"),
            _ => format!("wrong value on {name}"),
        }
    }
}

/// Returns `None` if the holder no longer stores the key's shard.
fn parse_sample((holder, reply): (&usize, &Value)) -> Option<Sample> {
    let record = Record::new(reply);
    let digest = record.get("digest")?.as_integer();
    Some(Sample { version: (*holder, record.said("token")?), digest })
}

/// Whether each two replicas that differ are known to have diverged in their current versions.
///
/// Then all of them have applied the same writes, because two that agree both differ from a third.
/// Otherwise a lagging replica could vote for a wrong value that it has by coincidence.
fn have_same_history(samples: &[Sample], diverged: &[[Version; 2]]) -> bool {
    let is_settled = |a: &Sample, b: &Sample| {
        a.digest == b.digest
            || diverged.iter().any(|pair| pair.contains(&a.version) && pair.contains(&b.version))
    };
    samples.iter().all(|a| samples.iter().all(|b| is_settled(a, b)))
}

/// A sample whose value more than half of the key's `replicas` have.
fn majority(samples: &[Sample], replicas: usize) -> Option<&Sample> {
    let votes = |one: &Sample| samples.iter().filter(|other| other.digest == one.digest).count();
    samples.iter().find(|sample| 2 * votes(sample) > replicas.max(samples.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> [Sample; 3] {
        [(0, Some(7)), (1, None), (2, None)]
            .map(|(member, digest)| Sample { version: (member, "a".into()), digest })
    }

    #[test]
    fn a_replica_that_lags_or_was_written_since_the_pass_prevents_a_vote() {
        let pair = |peer, token: &str| [(peer, token.to_owned()), (0, "a".to_owned())];
        assert!(have_same_history(&samples(), &[pair(1, "a"), pair(2, "a")]));
        assert!(!have_same_history(&samples(), &[pair(1, "a")]));
        assert!(!have_same_history(&samples(), &[pair(1, "a"), pair(2, "b")]));
    }

    #[test]
    fn unreachable_replicas_count_against_a_majority() {
        let winner = |samples, replicas| majority(samples, replicas).map(|it| it.version.0);
        let samples = samples();
        assert_eq!(winner(&samples, 3), Some(1));
        assert_eq!(winner(&samples, 4), None);
        assert_eq!(winner(&samples[..2], 2), None);
    }
}
