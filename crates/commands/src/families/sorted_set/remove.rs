//! Commands that remove sorted set members: by name, by range, or by popping from an end.

use std::ops::Range as Indexes;

use trefoil_store::Key;
use trefoil_store::collection::{Direction, Score, SortedView};
use trefoil_store::txn::SortedSetEditor;
use trefoil_wire::resp::Protocol;

use super::bounds::{By, Range};
use super::range::walk_part;
use super::{KEY, MEMBERS, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{WRITES, WRITES_FAST};
use crate::index_range::Part;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Events, Flags, KeySpec, Spec, arg_after_keys};

const REMOVES: Spec = about(&[KeySpec::one(1, Access::Remove)]);

pub(super) const ZREM: Command<DataHandler> = Command::new(
    Spec {
        name: "zrem",
        event: "zrem",
        arity: -3,
        flags: WRITES_FAST,
        summary: "Removes sorted set members, and the key once it is empty.",
        complexity: "O(M*log(N)) for M of N members",
        args: &[KEY, MEMBERS],
        conditional: Conditional::Weak,
        ..REMOVES
    },
    zrem,
);

fn zrem(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    // The count does not tell a client which of several members it has won, so it is cleaning up.
    // A script has usually just read them.
    let is_claim = call.len() == 3 || call.is_in_script;
    let mut sorted = call.txn.edit_sorted_set(&key)?;
    let remove = |it: &&[u8]| if is_claim { sorted.take(it) } else { sorted.remove(it) };
    let gone = call.args.skip(2).into_iter().filter(remove).count();
    call.out.integer(gone as i64);
    Ok(())
}

pub(super) const ZREMRANGEBYRANK: Command<DataHandler> = Command::new(
    Spec {
        name: "zremrangebyrank",
        event: "zremrangebyrank",
        arity: 4,
        flags: WRITES,
        since: "2.0.0",
        summary: "Removes the members in a rank range.",
        complexity: "O(log(N)+M) for M of N members",
        args: &[
            KEY,
            Arg::required("start", ArgKind::Integer),
            Arg::required("stop", ArgKind::Integer),
        ],
        ..REMOVES
    },
    |call| remove_range(call, By::Rank),
);

pub(super) const ZREMRANGEBYSCORE: Command<DataHandler> = Command::new(
    Spec {
        name: "zremrangebyscore",
        event: "zremrangebyscore",
        since: "1.2.0",
        summary: "Removes the members in a score range.",
        args: &[KEY, Arg::required("min", ArgKind::Double), Arg::required("max", ArgKind::Double)],
        ..ZREMRANGEBYRANK.spec
    },
    |call| remove_range(call, By::Score),
);

pub(super) const ZREMRANGEBYLEX: Command<DataHandler> = Command::new(
    Spec {
        name: "zremrangebylex",
        event: "zremrangebylex",
        since: "2.8.9",
        summary: "Removes the members in a lexicographic range.",
        args: &[KEY, Arg::required("min", ArgKind::String), Arg::required("max", ArgKind::String)],
        ..ZREMRANGEBYRANK.spec
    },
    |call| remove_range(call, By::Lex),
);

fn remove_range(call: &mut Call<'_, '_>, by: By) -> Result<(), CommandError> {
    let range = Range::parse(call, 2, by, Direction::Forward)?;
    let key = call.key(1);
    let find = |sorted: SortedView<'_>| range.find(sorted);
    let gone = remove_part(call, &key, Direction::Forward, find, |it, member| it.remove(member))?;
    call.out.integer(gone.len() as i64);
    Ok(())
}

/// Pops the members of `part`, and returns them in `direction` order.
pub(super) fn take_out(
    call: &mut Call<'_, '_>,
    key: &Key<'_>,
    direction: Direction,
    part: Part,
) -> Result<Vec<(Vec<u8>, Score)>, CommandError> {
    remove_part(call, key, direction, |_| part, |sorted, member| sorted.take(member))
}

/// Removes the members in the range that `find` selects, and returns them in `direction` order.
fn remove_part(
    call: &mut Call<'_, '_>,
    key: &Key<'_>,
    direction: Direction,
    find: impl FnOnce(SortedView<'_>) -> Part,
    remove: fn(&mut SortedSetEditor<'_, '_>, &[u8]) -> bool,
) -> Result<Vec<(Vec<u8>, Score)>, CommandError> {
    let (mut gone, budget) = (Vec::new(), call.txn.part_budget(key));
    let Some(sorted) = call.txn.sorted_set(key)? else { return Ok(gone) };
    let (len, part) = (sorted.len(), find(sorted));
    call.hold.writes(part.count.min(len))?;
    budget.check(part.count, len)?;
    walk_part(sorted, direction, part, |ranked| {
        gone.push((ranked.member.to_vec(), ranked.score));
    });
    // Removing all members is logged as a delete, which needs no room for them in the record.
    if (gone.len() as u64) < len {
        call.txn.check_room(gone.iter().map(|(member, _)| member.len()))?;
    }
    if !gone.is_empty() {
        let mut sorted = call.txn.edit_sorted_set(key)?;
        gone.iter().for_each(|(member, _)| {
            remove(&mut sorted, member);
        });
    }
    Ok(gone)
}

pub(super) const ZPOPMIN: Command<DataHandler> = Command::new(
    Spec {
        name: "zpopmin",
        event: "zpopmin",
        arity: -2,
        flags: WRITES_FAST,
        since: "5.0.0",
        summary: "Pops the members with the lowest scores.",
        complexity: "O(M*log(N)) for M of N members",
        args: &[KEY, Arg::optional("count", "", ArgKind::Integer)],
        conditional: Conditional::Always,
        ..about(&[KeySpec::one(1, Access::ReadDelete)])
    },
    |call| pop(call, Direction::Forward),
);

pub(super) const ZPOPMAX: Command<DataHandler> = Command::new(
    Spec {
        name: "zpopmax",
        event: "zpopmax",
        summary: "Pops the members with the highest scores.",
        conditional: Conditional::Always,
        ..ZPOPMIN.spec
    },
    |call| pop(call, Direction::Backward),
);

fn pop(call: &mut Call<'_, '_>, direction: Direction) -> Result<(), CommandError> {
    if call.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = if call.len() == 3 { Some(call.unsigned(2)?) } else { None };
    let key = call.key(1);
    let part = Part { start: 0, count: count.unwrap_or(1) };
    let gone = take_out(call, &key, direction, part)?;
    // Without a count, the member and its score are not nested, even in RESP3.
    let nests = count.is_some() && call.out.protocol == Protocol::Resp3;
    call.out.array(if nests { gone.len() } else { gone.len() * 2 });
    for (member, score) in &gone {
        if nests {
            call.out.array(2);
        }
        call.out.bulk(member);
        call.out.double(score.value());
    }
    Ok(())
}

pub(super) const ZMPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "zmpop",
        events: Some(|args| popped(arg_after_keys(args, 1))),
        arity: -4,
        flags: WRITES.with(Flags::MOVABLE_KEYS),
        since: "7.0.0",
        summary: "Pops members from the first non-empty sorted set.",
        complexity: "O(K)+O(M*log(N)) for K keys, M of N members",
        args: &[
            Arg::required("numkeys", ArgKind::Integer),
            Arg::several("key", ArgKind::Key(0)),
            Arg::required(
                "where",
                ArgKind::OneOf(&[Arg::word("min", "MIN"), Arg::word("max", "MAX")]),
            ),
            Arg::optional("count", "COUNT", ArgKind::Integer),
        ],
        conditional: Conditional::Always,
        ..about(&[KeySpec::counted(1, Access::ReadDelete)])
    },
    |call| {
        MultiPop::parse(call, 1)?.pop(call)?;
        Ok(())
    },
);

/// Returns the keyspace events for a pop from the end that `word` names (MIN or MAX).
pub(super) fn popped(word: &[u8]) -> Events {
    Events::removing(if word.eq_ignore_ascii_case(b"MIN") { "zpopmin" } else { "zpopmax" })
}

/// The parsed arguments of ZMPOP and BZMPOP.
pub(super) struct MultiPop {
    keys: Indexes<usize>,
    direction: Direction,
    part: Part,
}

impl MultiPop {
    /// Parses the arguments, starting with `numkeys` at `at`.
    pub(super) fn parse(call: &Call<'_, '_>, at: usize) -> Result<MultiPop, CommandError> {
        let keys = call.counted_keys(at)?;
        let direction = match () {
            () if call.is(keys.end, "MIN") => Direction::Forward,
            () if call.is(keys.end, "MAX") => Direction::Backward,
            () => return Err(CommandError::Syntax),
        };
        let part = Part { start: 0, count: call.pop_count(keys.end + 1)? };
        Ok(MultiPop { keys, direction, part })
    }

    /// Pops from the first existing sorted set and replies. Returns `false` if none of them exists.
    pub(super) fn pop(self, call: &mut Call<'_, '_>) -> Result<bool, CommandError> {
        for at in self.keys {
            let key = call.key(at);
            let gone = take_out(call, &key, self.direction, self.part)?;
            if !gone.is_empty() {
                call.out.array(2);
                call.out.bulk(key.bytes());
                call.out.array(gone.len());
                for (member, score) in &gone {
                    call.out.array(2);
                    call.out.bulk(member);
                    call.out.double(score.value());
                }
                return Ok(true);
            }
        }
        call.out.null_array();
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn members_are_removed() {
        let mut server = Server::new();
        server.check(&[
            ("ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g", ":7"),
            ("ZREM z a x", ":1"),
            ("ZREMRANGEBYRANK z 0 0", ":1"),
            ("ZREMRANGEBYSCORE z (3 4", ":1"),
            ("ZPOPMIN z", "*2 $1 c $1 3"),
            ("ZPOPMAX z 2", "*4 $1 g $1 7 $1 f $1 6"),
            ("ZPOPMIN none", "*0"),
            ("ZPOPMIN z -1", "-ERR value is out of range, must be positive"),
            ("ZMPOP 2 none z MIN COUNT 3", "*2 $1 z *1 *2 $1 e $1 5"),
            ("EXISTS z", ":0"),
            ("ZMPOP 1 z MAX", "*-1"),
            ("ZADD l 0 a 0 b 0 c", ":3"),
            ("ZREMRANGEBYLEX l [b +", ":2"),
        ]);
        server.speak_resp3();
        server.check(&[
            ("ZADD z 1 a 2 b", ":2"),
            ("ZPOPMIN z", "*2 $1 a ,1"),
            ("ZPOPMIN z 1", "*1 *2 $1 b ,2"),
        ]);
    }
}
