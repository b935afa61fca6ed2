//! The commands that change numbers, booleans and strings.

use trefoil_json::{Kind, Number, Text, Value};
use trefoil_store::types::json::Change;
use trefoil_wire::resp::Protocol;

use super::edit::{Edit, update};
use super::inspect::length;
use super::reply::{self, no_path, wrong_value};
use super::work::{Outcome, Work, metered, refusal};
use super::{KEY, OPTIONAL_PATH, PATH, VALUE, writing};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES;
use crate::spec::{Arg, ArgKind, Command, Spec};

const fn arithmetic(name: &'static str, summary: &'static str) -> Spec {
    const ARGS: &[Arg] = &[KEY, PATH, Arg::required("number", ArgKind::Double)];
    Spec { arity: 4, summary, args: ARGS, writes: Writes::ORDERED, ..writing(name) }
}

pub(super) const NUMINCRBY: Command<DataHandler> = Command::new(
    arithmetic("json.numincrby", "Adds to numbers, and returns the results."),
    |call| metered(call, |call, work| calculate(call, Operation::Add, work)),
);

pub(super) const NUMMULTBY: Command<DataHandler> = Command::new(
    arithmetic("json.nummultby", "Multiplies numbers, and returns the results."),
    |call| metered(call, |call, work| calculate(call, Operation::Multiply, work)),
);

pub(super) const NUMPOWBY: Command<DataHandler> = Command::new(
    arithmetic("json.numpowby", "Raises numbers to a power, and returns the results."),
    |call| metered(call, |call, work| calculate(call, Operation::Raise, work)),
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Add,
    Multiply,
    Raise,
}

impl Operation {
    /// Two integers give an integer. Other operands give a float.
    fn apply(self, value: Number, operand: Number) -> Outcome<Number> {
        if let (Number::Integer(value), Number::Integer(operand)) = (value, operand) {
            let result = match self {
                Operation::Add => value.checked_add(operand),
                Operation::Multiply => value.checked_mul(operand),
                Operation::Raise => operand.try_into().ok().and_then(|it| value.checked_pow(it)),
            };
            return result.map(Number::Integer).ok_or(CommandError::Other("ERR numeric overflow"));
        }
        let result = match self {
            Operation::Add => value.to_float() + operand.to_float(),
            Operation::Multiply => value.to_float() * operand.to_float(),
            Operation::Raise => value.to_float().powf(operand.to_float()),
        };
        result.is_finite().then_some(Number::Float(result)).ok_or(NOT_A_NUMBER)
    }
}

const NOT_A_NUMBER: CommandError = CommandError::Other("ERR result is not a number");

fn calculate(call: &mut Call<'_, '_>, operation: Operation, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(1), work.path(call.arg(2))?);
    let by = work.value(call.arg(3))?.value().number();
    let by = by.ok_or(CommandError::Other("ERR bad input number"))?;
    // In RESP3, both dialects have the reply of a JSONPath.
    let is_resp3 = call.out.protocol == Protocol::Resp3;
    let no_match = || (!is_resp3).then(|| no_path(&path, " or does not contains a number"));
    let results = update(call, (&path, Kind::Number), work, no_match, |location, value, _| {
        let sum = operation.apply(value.number().ok_or(NOT_A_NUMBER)?, by)?;
        let edit = match operation {
            Operation::Add => Edit::Change(Change::Increment { by, sum }),
            _ => Edit::Set(sum.into()),
        };
        Ok((location.to_vec(), vec![edit]))
    })?;
    // A counter in the merging modes may round differently, so reply with the stored numbers.
    let root = work.peek(call.txn, &key)?;
    let numbers = results.into_iter().map(|location| root?.at(&location?)?.number());
    if is_resp3 {
        call.out.array(numbers.len());
        numbers.for_each(|number| reply::number(&mut call.out, number));
    } else if path.is_legacy() {
        call.out.bulk(spell(numbers.flatten().next_back()).as_bytes());
    } else {
        call.out.bulk(format!("[{}]", numbers.map(spell).collect::<Vec<_>>().join(",")).as_bytes());
    }
    Ok(())
}

fn spell(number: Option<Number>) -> String {
    number.map_or_else(|| "null".into(), |number| number.to_string())
}

pub(super) const TOGGLE: Command<DataHandler> = Command::new(
    Spec {
        arity: -2,
        flags: WRITES,
        summary: "Inverts booleans, and returns the results.",
        writes: Writes::ORDERED,
        ..writing("json.toggle")
    },
    |call| metered(call, toggle),
);

fn toggle(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let path = work.last_path(call, 2)?;
    let spell = |boolean| if boolean { &b"true"[..] } else { b"false" };
    let no_match = || Some(no_path(&path, " or not a bool"));
    let results = update(call, (&path, Kind::Boolean), work, no_match, |_, value, _| {
        let inverse = value.boolean() == Some(false);
        Ok((inverse, vec![Edit::Set(Text::parse(spell(inverse)).map_err(refusal)?)]))
    })?;
    reply::each(&mut call.out, &path, results, |out, boolean| {
        match path.is_legacy() {
            true => out.bulk(spell(boolean)),
            false => out.integer(boolean.into()),
        }
        Ok(())
    })
}

pub(super) const STRAPPEND: Command<DataHandler> = Command::new(
    Spec {
        arity: -3,
        summary: "Appends a JSON string to strings, and returns their new lengths.",
        args: &[KEY, OPTIONAL_PATH, VALUE],
        writes: Writes::ORDERED,
        ..writing("json.strappend")
    },
    |call| metered(call, append),
);

fn append(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let path = match call.len() {
        3 => work.path(b".")?,
        4 => work.path(call.arg(2))?,
        _ => return Err(CommandError::WrongArity("json.strappend")),
    };
    let suffix = work.value(call.arg(call.len() - 1))?;
    let added =
        suffix.value().string().ok_or_else(|| wrong_value("string", suffix.as_str()))?.len();
    let no_match = || Some(no_path(&path, " or not a string"));
    let lengths = update(call, (&path, Kind::String), work, no_match, |_, string, work| {
        work.budget.scan(suffix.as_str().len())?;
        let edits = (added > 0).then_some(Edit::Change(Change::Append(&suffix)));
        Ok((length(string, work)? + added, Vec::from_iter(edits)))
    })?;
    reply::counts(&mut call.out, &path, lengths)
}
