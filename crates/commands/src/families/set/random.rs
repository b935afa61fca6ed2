//! SPOP and SRANDMEMBER.

use super::{IntsetOrder, KEY, READ, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, WRITES_FAST};
use crate::numbers::parse_i64;
use crate::properties::Conditional;
use crate::sampling::{SampleSize, Sampler};
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const COUNT: Arg = Arg::optional("count", "", ArgKind::Integer);

pub(super) const SPOP: Command<DataHandler> = Command::new(
    Spec {
        name: "spop",
        event: "spop",
        arity: -2,
        flags: WRITES_FAST,
        summary: "Pops random members from a set.",
        complexity: "O(N) in the number of members returned",
        args: &[KEY, COUNT],
        tips: &["nondeterministic_output"],
        conditional: Conditional::Always,
        ..about(&[KeySpec::one(1, Access::ReadDelete)])
    },
    spop,
);

fn spop(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    if call.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let (key, mut sampler) = (call.key(1), Sampler::new(call.txn));
    let count = if call.len() == 3 { Some(call.unsigned(2)?) } else { None };
    let (mut len, budget) = (0, call.txn.part_budget(&key));
    let mut drawn: Vec<Vec<u8>> = match call.txn.set(&key)? {
        Some(set) => {
            len = set.len();
            call.hold.writes(count.unwrap_or(1).min(len))?;
            budget.check(count.unwrap_or(1), len)?;
            let indexes = sampler.distinct(set.len(), count.unwrap_or(1));
            indexes
                .iter()
                .filter_map(|&at| set.nth(at))
                .map(|member| member.to_bytes().into_owned())
                .collect()
        }
        None => Vec::new(),
    };
    // Removing all members is logged as a delete, which needs no room for them in the record.
    if (drawn.len() as u64) < len {
        call.txn.check_room(drawn.iter().map(Vec::len))?;
    } else {
        IntsetOrder::new(call.txn).sort(&mut drawn, |member| parse_i64(member));
    }
    if !drawn.is_empty() {
        let mut set = call.txn.edit_set(&key)?;
        drawn.iter().for_each(|member| {
            set.take(member);
        });
    }
    match (count, drawn.first()) {
        (Some(_), _) => {
            call.out.set(drawn.len());
            drawn.iter().for_each(|member| call.out.bulk(member));
        }
        (None, Some(member)) => call.out.bulk(member),
        (None, None) => call.out.null(),
    }
    Ok(())
}

pub(super) const SRANDMEMBER: Command<DataHandler> = Command::new(
    Spec {
        name: "srandmember",
        arity: -2,
        flags: READS,
        summary: "Returns random members of a set.",
        complexity: "O(N) in the number of members returned",
        args: &[KEY, COUNT],
        tips: &["nondeterministic_output"],
        ..READ
    },
    srandmember,
);

fn srandmember(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    if call.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let (key, mut sampler) = (call.key(1), Sampler::new(call.txn));
    if call.len() == 2 {
        match call.txn.set(&key)?.and_then(|set| set.nth(sampler.index(set.len()))) {
            Some(member) => member.with_bytes(|bytes| call.out.bulk(bytes)),
            None => call.out.null(),
        }
        return Ok(());
    }
    let size = SampleSize::of(call.negatable(2)?);
    let order = IntsetOrder::new(call.txn);
    let Some(set) = call.txn.set(&key)? else {
        call.out.empty_array();
        return Ok(());
    };
    call.hold.reads(size.count(set.len()))?;
    if matches!(size, SampleSize::Distinct(count) if count >= set.len())
        && let Some(members) = order.ascending(set)
    {
        call.out.array(set.len() as usize);
        members.into_iter().for_each(|member| call.out.bulk_integer(member));
        return Ok(());
    }
    let indexes = size.indexes(&mut sampler, set.len());
    call.out.array(indexes.count_left());
    for member in indexes.filter_map(|index| set.nth(index)) {
        member.with_bytes(|bytes| call.out.bulk(bytes));
        call.out.buf.check_len()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn random_members_are_returned_and_popped() {
        let mut server = Server::new();
        server.check(&[
            ("SADD s a", ":1"),
            ("SRANDMEMBER s", "$1 a"),
            ("SRANDMEMBER s 4", "*1 $1 a"),
            ("SRANDMEMBER s -2", "*2 $1 a $1 a"),
            ("SRANDMEMBER none", "$-1"),
            ("SRANDMEMBER none 1", "*0"),
            ("SPOP s 0", "*0"),
            ("SPOP s", "$1 a"),
            ("EXISTS s", ":0"),
            ("SPOP s", "$-1"),
            ("SPOP s 2", "*0"),
            ("SPOP s -1", "-ERR value is out of range, must be positive"),
        ]);
    }
}
