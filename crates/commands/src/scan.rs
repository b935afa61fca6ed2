//! Argument parsing and replies for HSCAN, SSCAN and ZSCAN.

use trefoil_store::Kind;

use crate::call::Call;
use crate::error::CommandError;
use crate::glob::glob_match;
use crate::numbers::parse_u64;
use crate::spec::{Arg, ArgKind};

/// The number of elements that one call examines if COUNT is not given.
const COUNT_DEFAULT: u64 = 10;

/// The arguments that these commands share, for COMMAND DOCS.
pub(crate) const SCAN_ARGS: &[Arg] = &[
    Arg::required("key", ArgKind::Key(0)),
    Arg::required("cursor", ArgKind::Integer),
    Arg::optional("pattern", "MATCH", ArgKind::Pattern),
    Arg::optional("count", "COUNT", ArgKind::Integer),
];

/// The shared arguments, followed by a command's option to return only names.
pub(crate) const fn scan_args_with(name: &'static str, token: &'static str) -> [Arg; 5] {
    let names_only = Arg::optional(name, token, ArgKind::PureToken);
    [SCAN_ARGS[0], SCAN_ARGS[1], SCAN_ARGS[2], SCAN_ARGS[3], names_only]
}

/// The parsed arguments of one scan call.
pub(crate) struct Step<'c> {
    pub(crate) cursor: u64,
    pub(crate) count: u64,
    pattern: Option<&'c [u8]>,
    /// NOVALUES or NOSCORES was given, so only field names or members are returned.
    pub(crate) names_only: bool,
}

impl<'c> Step<'c> {
    /// Parses the arguments after the key. If the key does not exist, this ignores the options,
    /// writes an empty reply and returns `None`.
    ///
    /// # Errors
    /// Fails if the cursor or an option is invalid, or if the key holds another type.
    pub(crate) fn parse(
        call: &mut Call<'c, '_>,
        kind: Kind,
    ) -> Result<Option<Step<'c>>, CommandError> {
        let cursor = parse_u64(call.arg(2)).ok_or(CommandError::Other("ERR invalid cursor"))?;
        let key = call.key(1);
        match call.txn.peek(&key) {
            None => {
                reply_step(call, 0, &[]);
                return Ok(None);
            }
            Some(meta) if meta.kind != kind => return Err(CommandError::WrongType),
            Some(_) => {}
        }
        let mut step = Step { cursor, count: COUNT_DEFAULT, pattern: None, names_only: false };
        let mut at = 3;
        while at < call.len() {
            let has_value = at + 1 < call.len();
            match () {
                () if call.is(at, "COUNT") && has_value => {
                    let count = u64::try_from(call.integer(at + 1)?).ok();
                    step.count = count.filter(|&count| count > 0).ok_or(CommandError::Syntax)?;
                }
                () if call.is(at, "MATCH") && has_value => step.pattern = Some(call.arg(at + 1)),
                () if wants_names_only(call, at)? => {
                    step.names_only = true;
                    at -= 1;
                }
                () => return Err(CommandError::Syntax),
            }
            at += 2;
        }
        step.pattern = step.pattern.filter(|pattern| *pattern != b"*");
        Ok(Some(step))
    }

    /// Whether `name` passes the MATCH filter.
    pub(crate) fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob_match(pattern, name))
    }
}

/// Whether the option at `at` is NOVALUES (valid only in HSCAN) or NOSCORES (only in ZSCAN).
pub(crate) fn wants_names_only(call: &Call<'_, '_>, at: usize) -> Result<bool, CommandError> {
    let (no_values, no_scores) = (call.is(at, "NOVALUES"), call.is(at, "NOSCORES"));
    match () {
        () if no_values && !call.is(0, "HSCAN") => {
            Err(CommandError::Other("ERR NOVALUES option can only be used in HSCAN"))
        }
        () if no_scores && !call.is(0, "ZSCAN") => {
            Err(CommandError::Other("ERR NOSCORES option can only be used in ZSCAN"))
        }
        () => Ok(no_values || no_scores),
    }
}

/// Writes a scan reply: the next cursor, then the elements found.
pub(crate) fn reply_step(call: &mut Call<'_, '_>, next: u64, words: &[Vec<u8>]) {
    let mut digits = itoa::Buffer::new();
    call.out.array(2);
    call.out.bulk(digits.format(next).as_bytes());
    call.out.array(words.len());
    words.iter().for_each(|word| call.out.bulk(word));
}
