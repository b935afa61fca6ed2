//! Scatter-gather for commands whose keys are stored on several nodes.
//!
//! The command's Redis Cluster tips determine how it is split and how the replies are combined.
//!
//! Invariant: a write gets the error of one part only if no part was executed.

use std::collections::VecDeque;
use std::sync::Arc;

use trefoil_clock::{ShardId, Shards};
use trefoil_replica::merging::state::Endpoint;
use trefoil_wire::Args;
use trefoil_wire::refusal::{Code, Effect, Refusal};
use trefoil_wire::resp::Reply;
use trefoil_wire::resp::client::{Value, encode_command};

use crate::table::Entry;

/// The subcommand for one node.
pub struct Part {
    /// The target node.
    pub endpoint: Arc<Endpoint>,
    /// Restricts a keyspace scan to these shards.
    pub within: Shards,
    /// The command, encoded in RESP.
    pub command: Vec<u8>,
    /// The indexes of the original command's keys that this part covers.
    pub keys: Vec<usize>,
    /// The target is this follower's leader, whose position advances the session. Such a part comes
    /// first.
    pub is_for_leader: bool,
    /// For a write without keys in a sharded cluster: the shard that must run this part.
    pub shard: Option<ShardId>,
}

impl Part {
    /// Builds the subcommand for the keys that `is_own` selects among the arguments at `keys`.
    pub(crate) fn of(
        (entry, args): (&Entry, Args<'_>),
        keys: &[usize],
        (endpoint, within): (Arc<Endpoint>, Shards),
        is_own: impl Fn(&[u8]) -> bool,
    ) -> Part {
        let (mut words, mut own) = (vec![args.name()], Vec::new());
        let shared = if keys.is_empty() { 1 } else { end_of_keys(entry, args) };
        for (nth, &at) in keys.iter().enumerate().filter(|(_, at)| is_own(args.get(**at))) {
            // Each key takes the arguments up to the next key.
            let end = keys.get(nth + 1).copied().unwrap_or(shared);
            words.extend((at..end).map(|at| args.get(at)));
            own.push(nth);
        }
        words.extend((shared..args.len()).map(|at| args.get(at)));
        let mut command = Vec::new();
        encode_command(&mut command, &words);
        Part { endpoint, within, command, keys: own, is_for_leader: false, shard: None }
    }
}

/// The index of the trailing arguments that apply to all keys, such as the path of JSON.MGET.
fn end_of_keys(entry: &Entry, args: Args<'_>) -> usize {
    let last = entry.spec.keys.last().map_or(-1, |keys| keys.last.min(-1));
    args.len().saturating_add_signed(isize::from(last) + 1)
}

/// Whether the last of the keys at `keys` lacks an argument that the others have, as in
/// `MSET a 1 b`. Only its part would fail, so such a command must not be split.
pub(crate) fn is_incomplete(entry: &Entry, args: Args<'_>, keys: &[usize]) -> bool {
    matches!(keys, [.., before, last] if last - before != end_of_keys(entry, args) - last)
}

/// The remaining parts of a split command, and the replies so far.
pub struct ScatterGather {
    /// The parts that have not been sent.
    parts: VecDeque<Part>,
    /// The keys of each part that awaits its reply, in the order of sending.
    keys: VecDeque<Vec<usize>>,
    /// The [`Part::shard`] of each part, if they have one.
    shards: Vec<ShardId>,
    answers: Vec<(Vec<usize>, Value)>,
    merge: Merge,
}

/// How the replies to the parts are combined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Merge {
    /// The sum of the replies.
    Sum,
    /// The minimum of the replies, element by element.
    Min,
    /// Success if all parts succeeded.
    Succeeded,
    /// Success if any part succeeded. NOTBUSY counts only if there is no other error.
    OneSucceeded,
    /// The elements of all replies, in the order of the keys if the command has keys.
    All,
    /// A reply that has found something, or else the first.
    Any,
}

impl Merge {
    /// Derives the rule from a command's tips.
    pub(crate) fn of(tips: &[&str]) -> Merge {
        let policy = tips.iter().find_map(|tip| tip.strip_prefix("response_policy:"));
        match policy {
            Some("agg_sum") => Merge::Sum,
            Some("agg_min") => Merge::Min,
            Some("all_succeeded") => Merge::Succeeded,
            Some("one_succeeded") => Merge::OneSucceeded,
            None => Merge::All,
            Some(_) => Merge::Any,
        }
    }
}

impl ScatterGather {
    pub(crate) fn new(parts: Vec<Part>, merge: Merge) -> ScatterGather {
        let shards = parts.iter().filter_map(|part| part.shard).collect();
        ScatterGather {
            parts: parts.into(),
            keys: VecDeque::new(),
            shards,
            answers: Vec::new(),
            merge,
        }
    }

    /// Takes the next part to send.
    pub fn next_part(&mut self) -> Option<Part> {
        let mut part = self.parts.pop_front()?;
        self.keys.push_back(std::mem::take(&mut part.keys));
        Some(part)
    }

    /// Whether one of the parts that have been answered may have been executed.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        let is_refusal = |text: &[u8]| Effect::of(&String::from_utf8_lossy(text)) == Effect::NotRun;
        self.answers.iter().any(|(_, answer)| !error(answer).is_some_and(is_refusal))
    }

    /// Whether the reply to a write is UNKNOWN: a part failed, and one may have been executed.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.first_error().is_some() && self.may_have_run()
    }

    fn first_error(&self) -> Option<&[u8]> {
        self.answers.iter().find_map(|(_, answer)| error(answer))
    }

    /// Whether the parts name keys, so that each of them can be routed again by itself.
    #[must_use]
    pub fn is_by_key(&self) -> bool {
        self.keys.iter().all(|keys| !keys.is_empty())
    }

    /// The [`Part::shard`] of the oldest unanswered part.
    #[must_use]
    pub fn awaited_shard(&self) -> Option<ShardId> {
        self.shards.get(self.answers.len()).copied()
    }

    /// Records the reply to the oldest unanswered part.
    pub fn on_answer(&mut self, answer: Value) {
        self.answers.push((self.keys.pop_front().unwrap_or_default(), answer));
    }

    /// Writes the combined reply. `writes` means that the command changes data.
    pub fn reply(mut self, writes: bool, out: &mut Reply<'_>) {
        if self.merge == Merge::OneSucceeded {
            let rank = |answer: &Value| error(answer).map(|text| text.starts_with(b"NOTBUSY"));
            self.answers.sort_by_key(|(_, answer)| rank(answer));
            self.answers.truncate(1);
        }
        if let Some(text) = self.first_error().map(String::from_utf8_lossy) {
            if writes && self.is_partial() && !Code::Unknown.begins(&text) {
                let cause = text.trim_end_matches("; nothing was done");
                return out.error(Refusal::PartlyExecuted.with(&[&cause]).text());
            }
            return out.error(&text);
        }
        let answers = self.answers.drain(..);
        match self.merge {
            Merge::Succeeded | Merge::OneSucceeded => out.ok(),
            Merge::Sum => out.integer(answers.filter_map(|(_, answer)| integer(&answer)).sum()),
            Merge::Min => {
                show(&answers.map(|(_, answer)| answer).reduce(min).unwrap_or(Value::Null), out);
            }
            Merge::Any => {
                let best = answers.map(|(_, answer)| answer).min_by_key(has_found_nothing);
                show(&best.unwrap_or(Value::Null), out);
            }
            Merge::All => {
                let mut all: Vec<(usize, Value)> = Vec::new();
                for (keys, answer) in answers {
                    let Value::Array(values) = answer else { continue };
                    let places = keys.into_iter().chain(std::iter::repeat(usize::MAX));
                    all.extend(places.zip(values));
                }
                all.sort_by_key(|(place, _)| *place);
                out.array(all.len());
                all.iter().for_each(|(_, value)| show(value, out));
            }
        }
    }
}

/// Whether a reply is nil, or a map whose first value is, like that of an idle FUNCTION STATS.
fn has_found_nothing(answer: &Value) -> bool {
    match answer {
        Value::Map(pairs) => pairs.first().is_some_and(|(_, value)| *value == Value::Null),
        Value::Array(values) => values.get(1) == Some(&Value::Null),
        answer => *answer == Value::Null,
    }
}

fn min(one: Value, other: Value) -> Value {
    match (one, other) {
        (Value::Integer(one), Value::Integer(other)) => Value::Integer(one.min(other)),
        (Value::Array(one), Value::Array(other)) => {
            Value::Array(one.into_iter().zip(other).map(|(one, other)| min(one, other)).collect())
        }
        (one, _) => one,
    }
}

fn error(answer: &Value) -> Option<&[u8]> {
    match answer {
        Value::Error(text) => Some(text),
        _ => None,
    }
}

fn integer(answer: &Value) -> Option<i64> {
    match answer {
        Value::Integer(number) => Some(*number),
        _ => None,
    }
}

/// Writes a value. Only the types that split commands return are handled.
fn show(value: &Value, out: &mut Reply<'_>) {
    match value {
        Value::Bulk(bytes) => out.bulk(bytes),
        Value::Integer(number) => out.integer(*number),
        Value::Array(values) => {
            out.array(values.len());
            values.iter().for_each(|value| show(value, out));
        }
        Value::Map(pairs) => {
            out.map(pairs.len());
            pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|it| show(it, out));
        }
        _ => out.null(),
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::NodeId;
    use trefoil_wire::resp::{Protocol, ReplyBuf};

    use super::*;

    fn reply(tips: &[&str], answers: Vec<(Vec<usize>, Value)>) -> String {
        reply_to(false, tips, answers)
    }

    fn reply_to(writes: bool, tips: &[&str], answers: Vec<(Vec<usize>, Value)>) -> String {
        let endpoint = Arc::new(Endpoint { node: NodeId(1), host: "a".to_owned(), port: 1 });
        let part = |keys: &Vec<usize>| Part {
            is_for_leader: false,
            shard: None,
            endpoint: Arc::clone(&endpoint),
            within: Shards::DATA,
            command: Vec::new(),
            keys: keys.clone(),
        };
        let parts = answers.iter().map(|(keys, _)| part(keys)).collect();
        let mut spread = ScatterGather::new(parts, Merge::of(tips));
        for (_, answer) in answers {
            if spread.next_part().is_some() {
                spread.on_answer(answer);
            }
        }
        let mut out = ReplyBuf::new();
        spread.reply(writes, &mut Reply::new(&mut out, Protocol::Resp2));
        String::from_utf8_lossy(out.next_slice(u64::MAX)).replace("\r\n", " ")
    }

    #[test]
    fn the_replies_of_parts_are_merged() {
        let bulk = |text: &str| Value::Bulk(text.into());
        let count = |number| (Vec::new(), Value::Integer(number));
        assert_eq!(reply(&["response_policy:agg_sum"], vec![count(2), count(3)]), ":5 ");
        let values = vec![
            (vec![0, 2], Value::Array(vec![bulk("a"), Value::Null])),
            (vec![1], Value::Array(vec![bulk("b")])),
        ];
        assert_eq!(reply(&["request_policy:multi_shard"], values), "*3 $1 a $1 b $-1 ");
        let ok = || (Vec::new(), Value::Simple(b"OK".to_vec()));
        let failed = (Vec::new(), Value::Error(b"OOM no".to_vec()));
        assert_eq!(reply(&["response_policy:all_succeeded"], vec![ok(), ok()]), "+OK ");
        assert_eq!(reply(&["response_policy:all_succeeded"], vec![failed, ok()]), "-OOM no ");
        let any = vec![(Vec::new(), Value::Null), (Vec::new(), bulk("k"))];
        assert_eq!(reply(&["response_policy:special"], any), "$1 k ");
        let failed = |text: &str| (Vec::new(), Value::Error(text.into()));
        let kill =
            |other| reply(&["response_policy:one_succeeded"], vec![failed("NOTBUSY no"), other]);
        assert_eq!([kill(ok()), kill(failed("UNKILLABLE no"))], ["+OK ", "-UNKILLABLE no "]);
    }

    #[test]
    fn a_write_is_refused_only_if_all_its_parts_are() {
        let write = |answers: [&str; 2]| {
            let answers = answers.map(|text| match text {
                "OK" => (Vec::new(), Value::Simple(text.into())),
                _ => (Vec::new(), Value::Error(text.into())),
            });
            reply_to(true, &["response_policy:all_succeeded"], answers.into())
        };
        for code in ["NOQUORUM", "NOREPLICAS", "MASTERDOWN", "LOADING", "OOM", "MISCONF", "BUSY"] {
            let refusal = &format!("{code} no; nothing was done");
            let unknown = format!("-{} no ", Refusal::PartlyExecuted.with(&[&code]));
            for answers in [[refusal, "OK"], ["OK", refusal], [refusal, "UNKNOWN late"]] {
                assert_eq!(write(answers), unknown);
            }
            assert_eq!(write(["UNKNOWN late", refusal]), "-UNKNOWN late ");
            assert_eq!(write([refusal, "TRYAGAIN later"]), format!("-{refusal} "));
        }
        assert_eq!(write(["OK", "OK"]), "+OK ");
    }
}
