//! Reads the arguments and documents of a JSON command, and accounts for its work.

use trefoil_json::{Budget, OverBudget, Packed, Path, PathError, Text, Value};
use trefoil_store::Key;
use trefoil_store::txn::{Txn, WrongType};
use trefoil_store::types::json::{Json, JsonEdit, JsonError, Node, Plan};

use crate::call::Call;
use crate::error::CommandError;
use crate::hold::Hold;
use crate::types::headroom;

/// The budget while other clients wait for the keys.
const BRIEF_UNITS: usize = 2_000;
/// The budget otherwise, which grows by one unit for each byte of a document or a value.
const LONG_UNITS: usize = 1 << 24;
/// The cost of a path is unknown until it has been evaluated. This estimate is high enough to move
/// the command off its worker thread.
const UNKNOWN_WORK: u64 = 1 << 20;

/// The bytes that one unit pays for.
pub(super) const PARSED_PER_UNIT: usize = 16;
pub(super) const COPIED_PER_UNIT: usize = 128;

/// RedisJSON's text, with the code by which clients recognize the error.
const WRONG_TYPE: CommandError = CommandError::Other("WRONGTYPE Existing key has wrong Redis type");
pub(super) const NO_KEY: CommandError =
    CommandError::Other("ERR could not perform this operation on a key that doesn't exist");

pub(super) type Outcome<T = ()> = Result<T, CommandError>;

/// The work that a call may still do.
pub(super) struct Work {
    /// Pays for the work that a path can multiply.
    pub(super) budget: Budget,
    hold: Hold,
    /// The bytes of JSON text that the reply may still have.
    reply_left: usize,
}

/// Runs a command with a new budget.
pub(super) fn metered<'c, 't>(
    call: &mut Call<'c, 't>,
    command: impl FnOnce(&mut Call<'c, 't>, &mut Work) -> Outcome,
) -> Outcome {
    let units = match call.hold {
        Hold::Brief => BRIEF_UNITS,
        Hold::Minimal => 0,
        Hold::Long => LONG_UNITS,
    };
    let budget = Budget::with_memory(units, headroom::available(call.txn));
    let mut work = Work { budget, hold: call.hold, reply_left: call.string_len_max };
    command(call, &mut work).map_err(|error| match (error, work.budget.excess_memory()) {
        (_, Some((needed, available))) => headroom::exceeded(needed, available),
        (CommandError::TakesLong(_), _) if call.hold == Hold::Long => {
            refusal(PathError::OverBudget)
        }
        (error, _) => error,
    })
}

impl Work {
    /// Declares work that is linear in the arguments or the result, and so needs no limit.
    pub(super) fn declare(&mut self, units: usize) -> Outcome {
        Ok(if self.hold == Hold::Long { Ok(()) } else { self.budget.spend(units) }?)
    }

    /// Declares JSON text that the reply will contain.
    pub(super) fn reply(&mut self, bytes: usize) -> Outcome {
        let too_long = CommandError::Other("ERR the reply would exceed proto-max-bulk-len");
        self.reply_left = self.reply_left.checked_sub(bytes).ok_or(too_long)?;
        self.budget.allocate(bytes)?;
        self.declare(1 + bytes / COPIED_PER_UNIT)
    }

    /// Declares a value that the reply will contain as nested RESP values.
    pub(super) fn expand<'a>(&mut self, value: impl Value<'a>) -> Outcome {
        self.reply(value.size())?;
        // RESP is longer than JSON, and the reply grows by doubling.
        self.budget.allocate(3 * value.size())?;
        self.declare(value.size() / 4)
    }

    /// Pays for writing the same bytes at several matches.
    pub(super) fn repeat(&mut self, bytes: usize, matches: usize) -> Outcome {
        Ok(self.budget.scan(bytes.saturating_mul(matches.saturating_sub(1)))?)
    }

    /// Adds to the budget for data of this size.
    fn allow_for(&mut self, bytes: usize) {
        if self.hold == Hold::Long {
            let left = self.budget.left();
            self.budget.set_left(left.max(left.min(LONG_UNITS) + bytes));
        }
    }

    pub(super) fn path<'p>(&mut self, text: &'p [u8]) -> Outcome<Path<'p>> {
        self.allow_for(text.len());
        Ok(Path::parse(text, &mut self.budget)?)
    }

    /// The path at `at`, which ends the command. The default is the legacy root.
    pub(super) fn last_path<'c>(&mut self, call: &Call<'c, '_>, at: usize) -> Outcome<Path<'c>> {
        match call.len() - at {
            0 => self.path(b"."),
            1 => self.path(call.arg(at)),
            _ => Err(CommandError::Syntax),
        }
    }

    pub(super) fn value(&mut self, json: &[u8]) -> Outcome<Text> {
        self.admit(json)?;
        self.declare(1 + json.len() / PARSED_PER_UNIT)?;
        self.allow_for(json.len());
        self.parse(json)
    }

    /// Declares the text of an argument, and the copy of the request that a long command takes.
    pub(super) fn admit(&mut self, json: &[u8]) -> Outcome {
        Ok(self.budget.allocate(2 * (json.len() + size_of::<Text>()))?)
    }

    /// Parses an argument whose text and work have been declared.
    pub(super) fn parse(&mut self, json: &[u8]) -> Outcome<Text> {
        self.budget.allocate(Packed::memory_to_index(json))?;
        Text::parse(json).map_err(refusal)
    }

    /// Checks edits and declares their memory, which the record keeps until the transaction ends.
    pub(super) fn plan(
        &mut self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        edits: &[JsonEdit<'_>],
    ) -> Outcome<Plan> {
        let (mut plan, mut of_txn) = (txn.plan_json(key, edits)?, txn.budget());
        self.budget.allocate(plan.memory())?;
        of_txn.add_bytes(plan.memory() as u64);
        txn.reserve(of_txn)?;
        plan.limit_fold(self.budget.memory_left());
        Ok(plan)
    }

    /// The root of a document that the command reads.
    pub(super) fn read<'t>(
        &mut self,
        txn: &'t mut Txn<'_>,
        key: &Key<'_>,
    ) -> Outcome<Option<Node<'t>>> {
        self.root(txn.elements(key))
    }

    /// The root of a document that the command writes. The lookup counts as neither hit nor miss.
    pub(super) fn peek<'t>(
        &mut self,
        txn: &'t mut Txn<'_>,
        key: &Key<'_>,
    ) -> Outcome<Option<Node<'t>>> {
        self.root(txn.peek_elements(key))
    }

    fn root<'t>(
        &mut self,
        found: Result<Option<&'t Json>, WrongType>,
    ) -> Outcome<Option<Node<'t>>> {
        let root = found.map_err(|WrongType| WRONG_TYPE)?.and_then(Json::root);
        self.allow_for(root.map_or(0, Value::size));
        Ok(root)
    }
}

/// An error with the code ERR.
pub(super) fn refusal(cause: impl std::fmt::Display) -> CommandError {
    CommandError::Detailed(format!("ERR {cause}"))
}

impl From<OverBudget> for CommandError {
    fn from(_: OverBudget) -> CommandError {
        CommandError::TakesLong(UNKNOWN_WORK)
    }
}

impl From<PathError> for CommandError {
    fn from(error: PathError) -> CommandError {
        if error == PathError::OverBudget { OverBudget.into() } else { refusal(error) }
    }
}

impl From<JsonError> for CommandError {
    fn from(error: JsonError) -> CommandError {
        if matches!(error, JsonError::WrongType) { WRONG_TYPE } else { refusal(error) }
    }
}
