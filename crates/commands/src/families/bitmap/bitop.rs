//! BITOP: bitwise operations on strings.

use trefoil_store::simd;
use trefoil_store::txn::Deadline;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::STORES;
use crate::families::string::store_built;
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

pub(super) const BITOP: Command<DataHandler> = Command::new(
    Spec {
        name: "bitop",
        event: "set",
        arity: -4,
        flags: STORES,
        keys: &[KeySpec::one(2, Access::Overwrite), KeySpec::to_end(3, 1, Access::Read)],
        group: Group::Bitmap,
        since: "2.6.0",
        summary: "Combines strings with a bitwise operation and stores the result.",
        complexity: "O(N) in the length of the strings",
        args: &[
            Arg::required(
                "operation",
                ArgKind::OneOf(&[
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::word("xor", "XOR"),
                    Arg::word("not", "NOT"),
                    Arg::word("diff", "DIFF"),
                    Arg::word("diff1", "DIFF1"),
                    Arg::word("andor", "ANDOR"),
                    Arg::word("one", "ONE"),
                ]),
            ),
            Arg::required("destkey", ArgKind::Key(0)),
            Arg::several("key", ArgKind::Key(1)),
        ],
        ..Spec::BASE
    },
    bitop,
);

#[derive(Clone, Copy)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first string that no other has.
    Diff,
    /// The bits of the other strings that the first lacks.
    Diff1,
    /// The bits of the first string that another has too.
    AndOr,
    /// The bits that exactly one string has.
    One,
}

impl Operation {
    fn parse(call: &Call<'_, '_>) -> Result<Operation, CommandError> {
        let of_several = |operation, name: &str| match call.len() {
            5.. => Ok(operation),
            _ => Err(CommandError::Detailed(format!(
                "ERR BITOP {name} must be called with at least two source keys."
            ))),
        };
        match () {
            () if call.is(1, "AND") => Ok(Operation::And),
            () if call.is(1, "OR") => Ok(Operation::Or),
            () if call.is(1, "XOR") => Ok(Operation::Xor),
            () if call.is(1, "NOT") && call.len() == 4 => Ok(Operation::Not),
            () if call.is(1, "NOT") => {
                Err(CommandError::Other("ERR BITOP NOT must be called with a single source key."))
            }
            () if call.is(1, "DIFF") => of_several(Operation::Diff, "DIFF"),
            () if call.is(1, "DIFF1") => of_several(Operation::Diff1, "DIFF1"),
            () if call.is(1, "ANDOR") => of_several(Operation::AndOr, "ANDOR"),
            () if call.is(1, "ONE") => Ok(Operation::One),
            () => Err(CommandError::Syntax),
        }
    }

    /// Adds a string other than the first. `first` is the result so far, and `extra` collects the
    /// bits of the other strings, or for ONE the bits that were seen twice.
    fn add(self, first: &mut Vec<u8>, extra: &mut Vec<u8>, other: &[u8]) {
        match self {
            Operation::And => join(first, other, |a, b| a & b),
            Operation::Or => join(first, other, |a, b| a | b),
            Operation::Xor => join(first, other, |a, b| a ^ b),
            Operation::Not => {}
            Operation::Diff | Operation::Diff1 | Operation::AndOr => {
                join(extra, other, |a, b| a | b);
            }
            Operation::One => {
                extra.resize(extra.len().max(first.len().min(other.len())), 0);
                for ((twice, seen), new) in extra.iter_mut().zip(&*first).zip(other) {
                    *twice |= seen & new;
                }
                join(first, other, |a, b| a | b);
            }
        }
    }

    /// Turns `first` into the result, once all strings were added.
    fn finish(self, first: &mut Vec<u8>, extra: &[u8]) {
        match self {
            Operation::And | Operation::Or | Operation::Xor => {}
            Operation::Not => first.iter_mut().for_each(|byte| *byte = !*byte),
            Operation::Diff | Operation::One => join(first, extra, |a, b| a & !b),
            Operation::Diff1 => join(first, extra, |a, b| !a & b),
            Operation::AndOr => join(first, extra, |a, b| a & b),
        }
    }
}

/// Combines two strings byte by byte. The shorter one counts as padded with zero bytes.
fn join(joined: &mut Vec<u8>, other: &[u8], combine: impl Fn(u8, u8) -> u8) {
    joined.resize(joined.len().max(other.len()), 0);
    let (common, rest) = joined.split_at_mut(other.len());
    simd::combine(common, other, &combine);
    rest.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
}

fn bitop(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let operation = Operation::parse(call)?;
    let (mut total, mut longest) = (0, 0);
    for at in 3..call.len() {
        let key = call.key(at);
        let len = call.txn.peek_string(&key)?.map_or(0, |view| view.bytes().len());
        (total, longest) = (total + len, longest.max(len));
    }
    call.hold.scans(total)?;
    let mut budget = call.txn.string_budget();
    budget.add_element(longest);
    // Some operations have a second buffer.
    budget.add_bytes(longest as u64);
    call.txn.reserve(budget)?;
    let (mut joined, mut extra) = (Vec::new(), Vec::new());
    for at in 3..call.len() {
        let key = call.key(at);
        let bytes = call.txn.string(&key)?.map_or(&[][..], |view| view.bytes());
        match at {
            3 => joined = bytes.to_vec(),
            _ => operation.add(&mut joined, &mut extra, bytes),
        }
    }
    operation.finish(&mut joined, &extra);
    let (destination, len) = (call.key(2), joined.len());
    if joined.is_empty() {
        call.txn.delete(&destination);
    } else {
        store_built(call.txn, &destination, joined, Deadline::None);
    }
    call.out.integer(len as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn strings_are_combined_as_if_padded_with_zeros() {
        let mut server = Server::new();
        server.run_words(&[b"MSET", b"b", b"foobar", b"ff", &[0xff, 0xff], b"e", b""]);
        server.check(&[
            ("BITOP NOT d ff", ":2"),
            ("GET d", "$2 \\x00\\x00"),
            ("BITOP AND d b ff", ":6"),
            ("GET d", "$6 fo\\x00\\x00\\x00\\x00"),
            ("BITOP AND d ff b", ":6"),
            ("GET d", "$6 fo\\x00\\x00\\x00\\x00"),
            ("BITOP XOR d b none", ":6"),
            ("GET d", "$6 foobar"),
            ("BITOP XOR d d b", ":6"),
            ("BITCOUNT d", ":0"),
            ("SET d x EX 10", "+OK"),
            ("BITOP or d e b", ":6"),
            ("TTL d", ":-1"),
            ("OBJECT ENCODING d", "$3 raw"),
            ("BITOP OR d none", ":0"),
            ("EXISTS d", ":0"),
            ("MSET x 7 y 1b z 5", "+OK"),
            ("BITOP DIFF d x y z", ":2"),
            ("GET d", "$2 \\x02\\x00"),
            ("BITOP DIFF1 d x y z", ":2"),
            ("GET d", "$2 \\x00b"),
            ("BITOP ANDOR d x y z", ":2"),
            ("GET d", "$2 5\\x00"),
            ("BITOP ONE d x y z", ":2"),
            ("GET d", "$2 \\x02b"),
            ("BITOP diff d x", "-ERR BITOP DIFF must be called with at least two source keys."),
            ("BITOP foo d b", "-ERR syntax error"),
            ("BITOP NOT d b ff", "-ERR BITOP NOT must be called with a single source key."),
        ]);
    }
}
