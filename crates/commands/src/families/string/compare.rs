//! DIGEST, DELEX, and the comparisons of a string that DELEX shares with SET.

use xxhash_rust::xxh3::xxh3_64;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS_FAST, WRITES_FAST};
use crate::hold::Hold;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
pub(super) const IFEQ: Arg = Arg::with_token("comparison-value", "IFEQ", ArgKind::String);
pub(super) const IFNE: Arg = Arg::with_token("ifne-value", "IFNE", ArgKind::String);
pub(super) const IFDEQ: Arg = Arg::with_token("ifdeq-digest", "IFDEQ", ArgKind::String);
pub(super) const IFDNE: Arg = Arg::with_token("ifdne-digest", "IFDNE", ArgKind::String);

const DIGEST_LEN: usize = 16;

/// A test of a stored string against an argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    DigestEqual,
    DigestNotEqual,
}

impl Comparison {
    /// The comparison that the argument at `at` names.
    pub(super) fn parse(call: &Call<'_, '_>, at: usize) -> Option<Comparison> {
        match () {
            () if call.is(at, "IFEQ") => Some(Comparison::Equal),
            () if call.is(at, "IFNE") => Some(Comparison::NotEqual),
            () if call.is(at, "IFDEQ") => Some(Comparison::DigestEqual),
            () if call.is(at, "IFDNE") => Some(Comparison::DigestNotEqual),
            () => None,
        }
    }

    /// Whether the test passes. A missing key differs from every operand.
    pub(super) fn holds(
        self,
        stored: Option<&[u8]>,
        operand: &[u8],
        hold: Hold,
    ) -> Result<bool, CommandError> {
        let is_equal = match (self, stored) {
            (_, None) => false,
            (Comparison::Equal | Comparison::NotEqual, Some(stored)) => stored == operand,
            _ if operand.len() != DIGEST_LEN => {
                return Err(CommandError::Other("ERR must be exactly 16 hexadecimal characters"));
            }
            (_, Some(stored)) => digest_of(stored, hold)?.as_bytes().eq_ignore_ascii_case(operand),
        };
        Ok(is_equal == matches!(self, Comparison::Equal | Comparison::DigestEqual))
    }
}

fn digest_of(bytes: &[u8], hold: Hold) -> Result<String, CommandError> {
    hold.scans(bytes.len())?;
    Ok(format!("{:0DIGEST_LEN$x}", xxh3_64(bytes)))
}

pub(super) const DIGEST: Command<DataHandler> = Command::new(
    Spec {
        name: "digest",
        arity: 2,
        flags: READS_FAST,
        keys: &[KeySpec::one(1, Access::Read)],
        group: Group::String,
        since: "8.4.0",
        summary: "Returns the XXH3 hash of a string, for IFDEQ and IFDNE.",
        complexity: "O(N) in the length of the string",
        args: &[KEY],
        ..Spec::BASE
    },
    digest,
);

fn digest(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    match call.txn.string(&key)? {
        Some(view) => call.out.bulk(digest_of(view.bytes(), call.hold)?.as_bytes()),
        None => call.out.null(),
    }
    Ok(())
}

pub(super) const DELEX: Command<DataHandler> = Command::new(
    Spec {
        name: "delex",
        arity: -2,
        flags: WRITES_FAST,
        keys: &[KeySpec {
            access_of: Some(|args| if args.len() > 3 { Access::Remove } else { Access::Delete }),
            ..KeySpec::one(1, Access::VariableDelete)
        }],
        group: Group::String,
        since: "8.4.0",
        summary: "Deletes a key, optionally only if its string or digest passes a comparison.",
        complexity: "O(N) in the length of the string that is compared",
        args: &[KEY, Arg::optional("condition", "", ArgKind::OneOf(&[IFEQ, IFNE, IFDEQ, IFDNE]))],
        conditional: Conditional::WithOptions {
            first: 2,
            options: &["ifeq", "ifne", "ifdeq", "ifdne"],
        },
        ..Spec::BASE
    },
    delex,
);

fn delex(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let applies = match call.len() {
        2 => true,
        4 => passes_condition(call)?,
        _ => return Err(CommandError::WrongArity("delex")),
    };
    let is_deleted = applies && call.txn.delete(&key);
    call.out.integer(i64::from(is_deleted));
    Ok(())
}

/// As in Redis, the condition is validated only if the key holds a string.
fn passes_condition(call: &mut Call<'_, '_>) -> Result<bool, CommandError> {
    const NO_STRING: CommandError =
        CommandError::Other("ERR Key should be of string type if conditions are specified");
    const UNKNOWN: CommandError =
        CommandError::Other("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let (key, comparison, operand) = (call.key(1), Comparison::parse(call, 2), call.arg(3));
    match call.txn.string_to_change(&key).map_err(|_| NO_STRING)? {
        Some(view) => comparison.ok_or(UNKNOWN)?.holds(Some(view.bytes()), operand, call.hold),
        None => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn comparisons_decide_whether_a_string_is_replaced_or_deleted() {
        let mut server = Server::new();
        server.check(&[
            ("DIGEST k", "$-1"),
            ("SET k v IFDEQ f7042be43fb80714", "$-1"),
            ("SET k v IFNE v", "+OK"),
            ("DIGEST k", "$16 f7042be43fb80714"),
            ("SET k w IFNE v", "$-1"),
            ("SET k w IFDNE f7042be43fb80714 GET", "$1 v"),
            ("SET k w IFDNE short GET", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET k 123 IFDEQ F7042BE43FB80714", "+OK"),
            ("DELEX k IFNE 123", ":0"),
            ("DELEX k IFDNE 404a763b3f4c8c9a", ":0"),
            ("DELEX k IFDEQ 404a763b3f4c8c9a", ":1"),
            ("DELEX k IFNE 123", ":0"),
            ("RPUSH k a", ":1"),
            ("DELEX k IFEQ a", "-ERR Key should be of string type if conditions are specified"),
            ("DELEX k", ":1"),
        ]);
    }
}
