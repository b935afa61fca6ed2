//! ZSCAN and ZRANDMEMBER.

use trefoil_store::Kind;

use super::range::{begin_members, reply_member};
use super::{KEY, READ};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::READS;
use crate::sampling::{SampleSize, Sampler};
use crate::scan::{Step, reply_step, scan_args_with};
use crate::spec::{Arg, ArgKind, Command, Spec};

pub(super) const ZSCAN: Command<DataHandler> = Command::new(
    Spec {
        name: "zscan",
        arity: -3,
        flags: READS,
        since: "2.8.0",
        summary: "Returns a batch of members with their scores, and the next cursor.",
        complexity: "O(1) for a step, O(N) for all members",
        args: &scan_args_with("noscores", "NOSCORES"),
        tips: &["nondeterministic_output"],
        ..READ
    },
    zscan,
);

fn zscan(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let Some(step) = Step::parse(call, Kind::SortedSet)? else { return Ok(()) };
    let key = call.key(1);
    let (mut words, budget) = (Vec::new(), call.txn.part_budget(&key));
    let sorted = call.txn.sorted_set(&key)?;
    let len = sorted.map_or(0, |sorted| sorted.len());
    call.hold.reads(step.count.min(len))?;
    budget.check(step.count, len)?;
    let next = sorted.map_or(0, |sorted| {
        sorted.scan(step.cursor, step.count, |ranked| {
            if step.wants(ranked.member) {
                words.push(ranked.member.to_vec());
                if !step.names_only {
                    let mut score = Vec::new();
                    trefoil_wire::resp::format_double(ranked.score.value(), &mut score);
                    words.push(score);
                }
            }
        })
    });
    reply_step(call, next, &words);
    Ok(())
}

pub(super) const ZRANDMEMBER: Command<DataHandler> = Command::new(
    Spec {
        name: "zrandmember",
        arity: -2,
        flags: READS,
        since: "6.2.0",
        summary: "Returns random members of a sorted set.",
        complexity: "O(N) in the number of members returned",
        args: &[
            KEY,
            Arg::optional(
                "options",
                "",
                ArgKind::Block(&[
                    Arg::required("count", ArgKind::Integer),
                    Arg::optional("withscores", "WITHSCORES", ArgKind::PureToken),
                ]),
            ),
        ],
        tips: &["nondeterministic_output"],
        ..READ
    },
    zrandmember,
);

fn zrandmember(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, mut sampler) = (call.key(1), Sampler::new(call.txn));
    if call.len() == 2 {
        let sorted = call.txn.sorted_set(&key)?;
        match sorted.and_then(|sorted| sorted.nth(sampler.index(sorted.len()))) {
            Some(ranked) => call.out.bulk(ranked.member),
            None => call.out.null(),
        }
        return Ok(());
    }
    let (size, with_scores) = SampleSize::parse(call, "WITHSCORES")?;
    let Some(sorted) = call.txn.sorted_set(&key)? else {
        call.out.empty_array();
        return Ok(());
    };
    call.hold.reads(size.count(sorted.len()))?;
    let indexes = size.indexes(&mut sampler, sorted.len());
    begin_members(&mut call.out, indexes.count_left() as u64, with_scores);
    for ranked in indexes.filter_map(|index| sorted.nth(index)) {
        reply_member(&mut call.out, ranked, with_scores);
        call.out.buf.check_len()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn members_are_scanned_and_sampled() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD z 1.5 a", ":1"),
            ("ZSCAN z 0", "*2 $1 0 *2 $1 a $3 1.5"),
            ("ZRANDMEMBER z", "$1 a"),
            ("ZRANDMEMBER z 3 WITHSCORES", "*2 $1 a $3 1.5"),
            ("ZRANDMEMBER z -2", "*2 $1 a $1 a"),
            ("ZRANDMEMBER none", "$-1"),
            ("ZRANDMEMBER none 1", "*0"),
        ]);
    }
}
