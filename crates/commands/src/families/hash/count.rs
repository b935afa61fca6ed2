//! HINCRBY and HINCRBYFLOAT.

use trefoil_store::collection::Field;

use super::{FIELD, KEY, about};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::extended::{Extended, Parsed};
use crate::families::STORES_FAST;
use crate::numbers::parse_i64;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const HINCRBY: Command<DataHandler> = Command::new(
    Spec {
        name: "hincrby",
        event: "hincrby",
        arity: 4,
        flags: STORES_FAST,
        summary: "Adds an integer to a hash field; a missing field counts as 0.",
        args: &[KEY, FIELD, Arg::required("increment", ArgKind::Integer)],
        writes: Writes::ORDERED,
        ..about(&[KeySpec::one(1, Access::ReadUpdate)])
    },
    hincrby,
);

fn hincrby(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (increment, key, name) = (call.integer(3)?, call.key(1), call.arg(2));
    let mut hash = call.txn.edit_hash(&key)?;
    let known = hash.view().get(name);
    let before = match known {
        Some(field) => {
            parse_i64(field.value).ok_or(CommandError::Other("ERR hash value is not an integer"))?
        }
        None => 0,
    };
    let deadline = known.and_then(|field| field.deadline);
    let sum = before.checked_add(increment).ok_or(CommandError::Overflow)?;
    let mut digits = itoa::Buffer::new();
    let field = Field { name, value: digits.format(sum).as_bytes(), deadline };
    hash.increase(field, Some(increment.into()));
    call.out.integer(sum);
    Ok(())
}

pub(super) const HINCRBYFLOAT: Command<DataHandler> = Command::new(
    Spec {
        name: "hincrbyfloat",
        event: "hincrbyfloat",
        since: "2.6.0",
        summary: "Adds a floating-point number to a hash field; a missing field counts as 0.",
        args: &[KEY, FIELD, Arg::required("increment", ArgKind::Double)],
        writes: Writes::ORDERED,
        ..HINCRBY.spec
    },
    hincrbyfloat,
);

fn hincrbyfloat(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    const NO_FLOAT: CommandError = CommandError::Other("ERR hash value is not a float");
    let Parsed::Finite(increment) = Extended::parse(call.arg(3)).ok_or(CommandError::NotFloat)?
    else {
        return Err(CommandError::Other("ERR value is NaN or Infinity"));
    };
    let (key, name) = (call.key(1), call.arg(2));
    let mut hash = call.txn.edit_hash(&key)?;
    let known = hash.view().get(name);
    let before = match known {
        Some(field) => Extended::parse(field.value).ok_or(NO_FLOAT)?,
        None => Parsed::Finite(Extended::ZERO),
    };
    let Parsed::Finite(before) = before else { return Err(CommandError::NotFinite) };
    let sum = before.plus(increment).ok_or(CommandError::NotFinite)?.to_text();
    let deadline = known.and_then(|field| field.deadline);
    let field = Field { name, value: sum.as_bytes(), deadline };
    let written = hash.increase(field, increment.to_amount(call.args.get(3)));
    call.out.bulk(written.as_deref().unwrap_or(&sum).as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn fields_are_incremented() {
        let mut server = Server::new();
        server.check(&[
            ("HINCRBY h n 5", ":5"),
            ("HINCRBY h n -7", ":-2"),
            ("HINCRBY h n x", "-ERR value is not an integer or out of range"),
            ("HSET h max 9223372036854775807 s x", ":2"),
            ("HINCRBY h max 1", "-ERR increment or decrement would overflow"),
            ("HINCRBY h s 1", "-ERR hash value is not an integer"),
            ("HINCRBYFLOAT h n 0.1", "$4 -1.9"),
            ("HINCRBYFLOAT h s 1", "-ERR hash value is not a float"),
            ("HINCRBYFLOAT h n x", "-ERR value is not a valid float"),
            ("HINCRBYFLOAT h new 3.0e3", "$4 3000"),
            ("HINCRBY none x y", "-ERR value is not an integer or out of range"),
            ("EXISTS none", ":0"),
        ]);
    }
}
