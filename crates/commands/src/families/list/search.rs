//! LPOS and LREM: commands that search a list by value.

use std::ops::ControlFlow;

use trefoil_store::collection::{Direction, ListView};

use super::{ELEMENT, KEY, READ, about};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, WRITES};
use crate::hold::Hold;
use crate::numbers::parse_i64;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

/// The parameters of a search for a value.
struct Search {
    direction: Direction,
    /// The number of matches to skip.
    skip: u64,
    /// The maximum number of matches to return.
    matches_max: u64,
    /// The maximum number of elements to compare.
    looked_at_max: u64,
}

impl Search {
    /// Returns the indexes of the matches, in search order.
    fn run(
        &self,
        list: Option<ListView<'_>>,
        wanted: &[u8],
        hold: Hold,
    ) -> Result<Vec<u64>, CommandError> {
        let Some(list) = list else { return Ok(Vec::new()) };
        hold.reads(list.len().min(self.looked_at_max))?;
        let (len, mut found) = (list.len(), Vec::new());
        let (mut passed, mut looked_at) = (0, 0);
        list.walk(self.direction, 0, |value| {
            if value == wanted {
                passed += 1;
                if passed > self.skip {
                    found.push(match self.direction {
                        Direction::Forward => looked_at,
                        Direction::Backward => len - 1 - looked_at,
                    });
                }
            }
            looked_at += 1;
            let has_enough = found.len() as u64 == self.matches_max;
            match has_enough || looked_at == self.looked_at_max {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        Ok(found)
    }
}

pub(super) const LPOS: Command<DataHandler> = Command::new(
    Spec {
        name: "lpos",
        arity: -3,
        flags: READS,
        since: "6.0.6",
        summary: "Finds the indexes of a value in a list.",
        complexity: "O(N) in the number of values looked at",
        args: &[
            KEY,
            ELEMENT,
            Arg::optional("rank", "RANK", ArgKind::Integer),
            Arg::optional("num-matches", "COUNT", ArgKind::Integer),
            Arg::optional("len", "MAXLEN", ArgKind::Integer),
        ],
        ..READ
    },
    lpos,
);

/// Parses the options of LPOS. Also returns whether COUNT was given, which makes the reply an
/// array.
fn lpos_options(call: &Call<'_, '_>) -> Result<(Search, bool), CommandError> {
    let (mut rank, mut count, mut looked_at_max) = (1, None, 0);
    for at in (3..call.len()).step_by(2) {
        if at + 1 == call.len() {
            return Err(CommandError::Syntax);
        }
        let not_negative = |text| {
            let number = parse_i64(call.arg(at + 1)).and_then(|number| u64::try_from(number).ok());
            number.ok_or(CommandError::Other(text))
        };
        match () {
            () if call.is(at, "RANK") => {
                rank = call.negatable(at + 1)?;
                if rank == 0 {
                    return Err(CommandError::Other(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                         second ... or use negative to start from the end of the list",
                    ));
                }
            }
            () if call.is(at, "COUNT") => {
                count = Some(not_negative("ERR COUNT can't be negative")?);
            }
            () if call.is(at, "MAXLEN") => {
                looked_at_max = not_negative("ERR MAXLEN can't be negative")?;
            }
            () => return Err(CommandError::Syntax),
        }
    }
    let all = |limit| if limit == 0 { u64::MAX } else { limit };
    let search = Search {
        direction: if rank > 0 { Direction::Forward } else { Direction::Backward },
        skip: rank.unsigned_abs() - 1,
        matches_max: count.map_or(1, all),
        looked_at_max: all(looked_at_max),
    };
    Ok((search, count.is_some()))
}

fn lpos(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (search, wants_several) = lpos_options(call)?;
    let (key, wanted) = (call.key(1), call.arg(2));
    let found = search.run(call.txn.list(&key)?, wanted, call.hold)?;
    if wants_several {
        call.out.array(found.len());
        found.iter().for_each(|&index| call.out.integer(index as i64));
    } else {
        match found.first() {
            Some(&index) => call.out.integer(index as i64),
            None => call.out.null(),
        }
    }
    Ok(())
}

pub(super) const LREM: Command<DataHandler> = Command::new(
    Spec {
        name: "lrem",
        event: "lrem",
        arity: 4,
        flags: WRITES,
        summary: "Removes list elements equal to a value.",
        complexity: "O(N+M*log(N)) for M of N values",
        args: &[KEY, Arg::required("count", ArgKind::Integer), ELEMENT],
        conditional: Conditional::Weak,
        ..about(&[KeySpec::one(1, Access::Remove)])
    },
    lrem,
);

fn lrem(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (count, key, wanted) = (call.negatable(2)?, call.key(1), call.arg(3));
    let search = Search {
        direction: if count >= 0 { Direction::Forward } else { Direction::Backward },
        skip: 0,
        matches_max: if count == 0 { u64::MAX } else { count.unsigned_abs() },
        looked_at_max: u64::MAX,
    };
    let mut found = search.run(call.txn.list(&key)?, wanted, call.hold)?;
    if !found.is_empty() {
        // Remove from the end first, so that the remaining indexes stay valid.
        found.sort_unstable();
        let mut list = call.txn.edit_list(&key)?;
        found.iter().rev().for_each(|&index| list.take(index, 1));
    }
    call.out.integer(found.len() as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn values_are_found() {
        let mut server = Server::new();
        server.check(&[
            ("RPUSH l a b c a b a", ":6"),
            ("LPOS l a", ":0"),
            ("LPOS l a RANK 2", ":3"),
            ("LPOS l a RANK -1", ":5"),
            ("LPOS l a COUNT 0", "*3 :0 :3 :5"),
            ("LPOS l a COUNT 2 RANK -2", "*2 :3 :0"),
            ("LPOS l a COUNT 0 MAXLEN 4", "*2 :0 :3"),
            ("LPOS l x", "$-1"),
            ("LPOS l x COUNT 1", "*0"),
            ("LPOS none x COUNT 1", "*0"),
            ("LPOS l a COUNT -1", "-ERR COUNT can't be negative"),
            ("LPOS l a RANK", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn values_are_removed_from_either_end() {
        let mut server = Server::new();
        server.check(&[
            ("RPUSH l a b a c a", ":5"),
            ("LREM l -1 a", ":1"),
            ("LRANGE l 0 -1", "*4 $1 a $1 b $1 a $1 c"),
            ("LREM l 1 a", ":1"),
            ("LREM l 0 x", ":0"),
            ("LREM l 0 a", ":1"),
            ("LRANGE l 0 -1", "*2 $1 b $1 c"),
            ("LREM l 5 b", ":1"),
            ("LREM l 0 c", ":1"),
            ("EXISTS l", ":0"),
        ]);
    }
}
