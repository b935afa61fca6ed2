//! INCREX: an increment with bounds and an expiry.
//!
//! It logs what INCRBY and PEXPIREAT would, so concurrent calls merge as those do.

use trefoil_store::crdt::Amount;
use trefoil_wire::Args;
use trefoil_wire::resp::{Protocol, Reply};

use super::counters::{COUNTER, KEY};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::deadline::{EX, EXAT, PX, PXAT, Timing};
use crate::error::CommandError;
use crate::extended::{Extended, Parsed};
use crate::numbers::parse_i64;
use crate::properties::Conditional;
use crate::spec::{Arg, ArgKind, Command, Events, Spec};

pub(super) const INCREX: Command<DataHandler> = Command::new(
    Spec {
        name: "increx",
        events: Some(events),
        arity: -2,
        since: "8.8.0",
        summary: "Adds to a number within bounds, and sets its expiry.",
        args: &[
            KEY,
            Arg::optional(
                "increment",
                "",
                ArgKind::OneOf(&[
                    Arg::with_token("float", "BYFLOAT", ArgKind::Double),
                    Arg::with_token("integer", "BYINT", ArgKind::Integer),
                ]),
            ),
            Arg::optional("saturate", "SATURATE", ArgKind::PureToken),
            Arg::optional("lowerbound", "LBOUND", ArgKind::String),
            Arg::optional("upperbound", "UBOUND", ArgKind::String),
            Arg::optional(
                "expiration",
                "",
                ArgKind::OneOf(&[EX, PX, EXAT, PXAT, Arg::word("persist", "PERSIST")]),
            ),
            Arg::optional("enx", "ENX", ArgKind::PureToken),
        ],
        conditional: Conditional::WithOptions {
            first: 2,
            options: &["lbound", "ubound", "saturate", "enx"],
        },
        writes: Writes::ORDERED,
        ..COUNTER
    },
    |call| match Options::parse(call)? {
        (Some(Increment::Float(by)), options) => increx(call, by, &options),
        (Some(Increment::Integer(by)), options) => increx(call, by, &options),
        (None, options) => increx(call, 1, &options),
    },
);

fn events(args: Args<'_>) -> Events {
    let is_float = args.iter().skip(2).any(|word| word.eq_ignore_ascii_case(b"BYFLOAT"));
    Events { change: if is_float { "incrbyfloat" } else { "incrby" }, removal: "" }
}

enum Increment {
    Integer(i64),
    Float(Extended),
}

/// The options, with values as argument indexes, because the increment determines their type.
#[derive(Default)]
struct Options {
    by_at: Option<usize>,
    lower_at: Option<usize>,
    upper_at: Option<usize>,
    saturates: bool,
    expiry: Option<(Timing, usize)>,
    persists: bool,
    /// ENX: an existing deadline stays.
    keeps_deadline: bool,
}

impl Options {
    fn parse(call: &Call<'_, '_>) -> Result<(Option<Increment>, Options), CommandError> {
        let (mut increment, mut options) = (None, Options::default());
        let mut rest = 2..call.len();
        while let Some(at) = rest.next() {
            let mut value = || rest.next().ok_or(CommandError::Syntax);
            let is = |word| call.is(at, word);
            let lacks_expiry = options.expiry.is_none() && !options.persists;
            match Timing::from_option(call.arg(at)) {
                Some(timing) if lacks_expiry => options.expiry = Some((timing, value()?)),
                _ if is("PERSIST") && lacks_expiry && !options.keeps_deadline => {
                    options.persists = true;
                }
                _ if is("ENX") && !options.persists && !options.keeps_deadline => {
                    options.keeps_deadline = true;
                }
                _ if is("SATURATE") && !options.saturates => options.saturates = true,
                _ if is("LBOUND") && options.lower_at.is_none() => {
                    options.lower_at = Some(value()?);
                }
                _ if is("UBOUND") && options.upper_at.is_none() => {
                    options.upper_at = Some(value()?);
                }
                _ if is("BYINT") && increment.is_none() => {
                    let text = call.arg(*options.by_at.insert(value()?));
                    increment = Some(Increment::Integer(finite(text, "Increment")?));
                }
                _ if is("BYFLOAT") && increment.is_none() => {
                    let by = Number::read(call.arg(*options.by_at.insert(value()?)), "Increment")?;
                    increment =
                        Some(Increment::Float(by.ok_or_else(|| infinite("BYFLOAT increment"))?));
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok((increment, options))
    }

    /// The lower and the upper bound. Some finite number lies within them.
    fn bounds<N: Number>(&self, call: &Call<'_, '_>) -> Result<(N, N), CommandError> {
        let bound = |at: Option<usize>, name, limit: N| -> Result<_, CommandError> {
            let Some(text) = at.map(|at| call.arg(at)) else { return Ok(Some(limit)) };
            let is_open = text.starts_with(b"-") == limit.is_below(N::ZERO);
            Ok(N::read(text, name)?.or(is_open.then_some(limit)))
        };
        let (min, max) = N::limits();
        match (bound(self.lower_at, "LBOUND", min)?, bound(self.upper_at, "UBOUND", max)?) {
            (Some(lower), Some(upper)) if !upper.is_below(lower) => Ok((lower, upper)),
            _ => Err(CommandError::Other("ERR LBOUND can't be greater than UBOUND")),
        }
    }

    fn deadline(&self, call: &Call<'_, '_>) -> Result<Option<u64>, CommandError> {
        if self.keeps_deadline && self.expiry.is_none() {
            return Err(CommandError::Other("ERR ENX flag requires an expiration"));
        }
        self.expiry.map(|(timing, at)| call.deadline(at, timing, "increx")).transpose()
    }
}

fn increx<N: Number>(
    call: &mut Call<'_, '_>,
    by: N,
    options: &Options,
) -> Result<(), CommandError> {
    let ((lower, upper), deadline) = (options.bounds::<N>(call)?, options.deadline(call)?);
    let key = call.key(1);
    let text = call.txn.string_to_change(&key)?.map_or(&b"0"[..], |view| view.bytes());
    let (old, exact_old) = (finite::<N>(text, "value")?, Amount::of_text(text));
    let (new, is_capped, bound_at) = match old.plus(by) {
        Some(sum) if sum.is_below(lower) => (lower, true, options.lower_at),
        Some(sum) if !upper.is_below(sum) => (sum, false, None),
        None if by.is_below(N::ZERO) => (lower, true, options.lower_at),
        _ => (upper, true, options.upper_at),
    };
    if is_capped && !options.saturates {
        reply::<N>(&mut call.out, &old.to_text(), "0");
        return Ok(());
    }
    let (mut sum, mut applied) = (new.to_text(), new.distance_from(old)?.to_text());
    let has_deadline = call.txn.peek(&key).is_some_and(|meta| meta.deadline.is_some());
    let deadline = deadline.filter(|_| !(options.keeps_deadline && has_deadline));
    if deadline.is_some_and(|moment| moment <= call.txn.expiry_ms()) {
        call.txn.delete(&key);
    } else {
        // A counter adds decimals exactly, so a rounded difference would miss the bound.
        let to_bound =
            || Amount::ZERO.plus(exact(call, bound_at, new)?).minus(exact_old?).to_amount();
        let amount = match is_capped {
            // As an increment, the excess would be taken off once in each region.
            true if old.is_below(lower) || upper.is_below(old) => None,
            true => to_bound(),
            false => exact(call, options.by_at, by),
        };
        if let Some((written, amount)) = call.txn.increase(&key, amount, sum.as_bytes()).zip(amount)
        {
            (sum, applied) = (written, amount.to_text());
        }
        if deadline.is_some() || (options.persists && has_deadline) {
            call.txn.set_deadline(&key, deadline);
        }
    }
    reply::<N>(&mut call.out, &sum, &applied);
    Ok(())
}

/// A number as a counter holds it. If it was given at `at` as a plain decimal, that is exact.
fn exact<N: Number>(call: &Call<'_, '_>, at: Option<usize>, number: N) -> Option<Amount> {
    let given = at.and_then(|at| Amount::of_text(call.arg(at)));
    given.or_else(|| Amount::of_text(number.to_text().as_bytes()))
}

/// Both protocols get all digits of a float, which a 64-bit double would round.
fn reply<N: Number>(out: &mut Reply<'_>, sum: &str, applied: &str) {
    out.array(2);
    for digits in [sum, applied].map(str::as_bytes) {
        match N::marker(out.protocol) {
            Some(marker) => {
                [&[marker], digits, b"\r\n"].iter().for_each(|part| out.buf.extend(part));
            }
            None => out.bulk(digits),
        }
    }
}

fn finite<N: Number>(text: &[u8], name: &str) -> Result<N, CommandError> {
    N::read(text, name)?.ok_or_else(|| infinite(name))
}

fn infinite(name: &str) -> CommandError {
    CommandError::Detailed(format!("ERR {name} cannot be Infinity"))
}

/// The arithmetic of BYINT or of BYFLOAT.
trait Number: Copy {
    const ZERO: Self;
    /// The smallest and the largest number.
    fn limits() -> (Self, Self);
    /// Returns `None` for an infinity. `name` is the subject of the error.
    fn read(text: &[u8], name: &str) -> Result<Option<Self>, CommandError>;
    /// Returns `None` if the sum is beyond the limits.
    fn plus(self, other: Self) -> Option<Self>;
    fn distance_from(self, old: Self) -> Result<Self, CommandError>;
    fn is_below(self, other: Self) -> bool;
    fn to_text(self) -> String;
    /// The first byte of its type in a reply, unless that is a bulk string.
    fn marker(protocol: Protocol) -> Option<u8>;
}

impl Number for i64 {
    const ZERO: i64 = 0;

    fn limits() -> (i64, i64) {
        (i64::MIN, i64::MAX)
    }

    fn read(text: &[u8], name: &str) -> Result<Option<i64>, CommandError> {
        let invalid = || format!("ERR {name} is not an integer or out of range");
        parse_i64(text).map(Some).ok_or_else(|| CommandError::Detailed(invalid()))
    }

    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn distance_from(self, old: i64) -> Result<i64, CommandError> {
        self.checked_sub(old).ok_or(CommandError::Other("ERR applied increment would overflow"))
    }

    fn is_below(self, other: i64) -> bool {
        self < other
    }

    fn to_text(self) -> String {
        self.to_string()
    }

    fn marker(_: Protocol) -> Option<u8> {
        Some(b':')
    }
}

impl Number for Extended {
    const ZERO: Extended = Extended::ZERO;

    fn limits() -> (Extended, Extended) {
        (Extended::MAX.negated(), Extended::MAX)
    }

    fn read(text: &[u8], name: &str) -> Result<Option<Extended>, CommandError> {
        match Extended::parse(text) {
            Some(Parsed::Finite(number)) => Ok(Some(number)),
            Some(Parsed::Infinite) => Ok(None),
            None => Err(CommandError::Detailed(format!("ERR {name} is not a valid float"))),
        }
    }

    fn plus(self, other: Extended) -> Option<Extended> {
        Extended::plus(self, other)
    }

    fn distance_from(self, old: Extended) -> Result<Extended, CommandError> {
        self.plus(old.negated())
            .ok_or(CommandError::Other("ERR applied increment would be Infinity"))
    }

    fn is_below(self, other: Extended) -> bool {
        Extended::is_below(self, other)
    }

    fn to_text(self) -> String {
        Extended::to_text(self)
    }

    fn marker(protocol: Protocol) -> Option<u8> {
        (protocol == Protocol::Resp3).then_some(b',')
    }
}
