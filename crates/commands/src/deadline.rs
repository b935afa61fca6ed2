//! Parses expiry options and converts them to deadlines in Unix milliseconds.

use trefoil_store::Key;
use trefoil_store::txn::Txn;

use crate::call::Call;
use crate::error::CommandError;
use crate::numbers::parse_i64;
use crate::spec::{Arg, ArgKind};

/// The unit of an expiry argument, and whether it is relative or absolute.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Timing {
    /// Seconds from now (EX).
    InSeconds,
    /// Milliseconds from now (PX).
    InMillis,
    /// Seconds since 1970 (EXAT).
    AtSeconds,
    /// Milliseconds since 1970 (PXAT).
    AtMillis,
}

/// The expiry options of SET and GETEX, for COMMAND DOCS.
pub(crate) const EX: Arg = Arg::with_token("seconds", "EX", ArgKind::Integer);
pub(crate) const PX: Arg = Arg::with_token("milliseconds", "PX", ArgKind::Integer);
pub(crate) const EXAT: Arg = Arg::with_token("unix-time-seconds", "EXAT", ArgKind::UnixTime);
pub(crate) const PXAT: Arg = Arg::with_token("unix-time-milliseconds", "PXAT", ArgKind::UnixTime);

/// The expiry argument of SET and related commands, for COMMAND DOCS.
pub(crate) const EXPIRATION: Arg = Arg::optional(
    "expiration",
    "",
    ArgKind::OneOf(&[EX, PX, EXAT, PXAT, Arg::word("keepttl", "KEEPTTL")]),
);

/// The condition argument of EXPIRE, HEXPIRE and related commands, for COMMAND DOCS.
pub(crate) const CONDITION: Arg = Arg::optional(
    "condition",
    "",
    ArgKind::OneOf(&[
        Arg::word("nx", "NX"),
        Arg::word("xx", "XX"),
        Arg::word("gt", "GT"),
        Arg::word("lt", "LT"),
    ]),
);

/// The parsed [`CONDITION`] options, which restrict when a deadline may be changed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Conditions {
    has_none: bool,
    has_one: bool,
    later: bool,
    earlier: bool,
}

impl Conditions {
    /// Parses the conditions that start at `at`. Also returns the index of the first argument that
    /// is not a condition.
    pub(crate) fn parse(call: &Call<'_, '_>, mut at: usize) -> (Conditions, usize) {
        let mut conditions = Conditions::default();
        while at < call.len() {
            let condition = match () {
                () if call.is(at, "NX") => &mut conditions.has_none,
                () if call.is(at, "XX") => &mut conditions.has_one,
                () if call.is(at, "GT") => &mut conditions.later,
                () if call.is(at, "LT") => &mut conditions.earlier,
                () => break,
            };
            *condition = true;
            at += 1;
        }
        (conditions, at)
    }

    /// Rejects conditions that contradict each other.
    pub(crate) fn check(self) -> Result<Conditions, CommandError> {
        let Conditions { has_none, has_one, later, earlier } = self;
        match () {
            () if has_none && (has_one || later || earlier) => Err(CommandError::Other(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            )),
            () if later && earlier => Err(CommandError::Other(
                "ERR GT and LT options at the same time are not compatible",
            )),
            () => Ok(self),
        }
    }

    /// Whether the conditions allow replacing the deadline `current` with `moment`. For GT and LT,
    /// a missing deadline counts as infinitely late.
    pub(crate) fn allow(self, current: Option<u64>, moment: u64) -> bool {
        !(self.has_none && current.is_some()
            || self.has_one && current.is_none()
            || self.later && current.is_none_or(|current| moment <= current)
            || self.earlier && current.is_some_and(|current| moment >= current))
    }
}

impl Timing {
    /// Parses the name of an expiry option of SET or GETEX.
    pub(crate) fn from_option(word: &[u8]) -> Option<Timing> {
        [
            ("EX", Timing::InSeconds),
            ("PX", Timing::InMillis),
            ("EXAT", Timing::AtSeconds),
            ("PXAT", Timing::AtMillis),
        ]
        .into_iter()
        .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, timing)| timing)
    }

    /// Converts `number` to Unix milliseconds. Returns `None` if that overflows an `i64`.
    pub(crate) fn moment(self, number: i64, now_ms: u64) -> Option<i64> {
        let millis = match self {
            Timing::InSeconds | Timing::AtSeconds => number.checked_mul(1000)?,
            Timing::InMillis | Timing::AtMillis => number,
        };
        match self {
            // It has passed by any clock, even if `now_ms` is fast.
            Timing::InSeconds | Timing::InMillis if millis <= 0 => Some(0),
            Timing::InSeconds | Timing::InMillis => millis.checked_add(i64::try_from(now_ms).ok()?),
            Timing::AtSeconds | Timing::AtMillis => Some(millis),
        }
    }
}

impl Call<'_, '_> {
    /// Parses the argument at `at` as the expiry of a value being stored. It must be positive.
    pub(crate) fn deadline(
        &self,
        at: usize,
        timing: Timing,
        command: &'static str,
    ) -> Result<u64, CommandError> {
        let number = parse_i64(self.arg(at)).ok_or(CommandError::NotInteger)?;
        Some(number)
            .filter(|&number| number > 0)
            .and_then(|number| timing.moment(number, self.txn.now_ms()))
            .and_then(|moment| u64::try_from(moment).ok())
            .ok_or(CommandError::InvalidExpire(command))
    }
}

/// Rounds milliseconds to the nearest second, as TTL and HTTL do.
pub(crate) fn seconds(millis: u64) -> u64 {
    millis.saturating_add(500) / 1000
}

/// Sets or clears a key's deadline, and returns whether the key existed. If the deadline has
/// already passed, the key is deleted immediately.
pub(crate) fn set_deadline_or_expire(
    txn: &mut Txn<'_>,
    key: &Key<'_>,
    deadline: Option<u64>,
) -> bool {
    match deadline {
        Some(moment) if moment <= txn.expiry_ms() => txn.expire(key),
        _ => txn.set_deadline(key, deadline),
    }
}
