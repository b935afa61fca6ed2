//! Parses the options of SORT.

use trefoil_wire::Args;

use super::Storing;
use super::pattern::Pattern;
use crate::call::Call;
use crate::error::CommandError;

pub(super) struct Options<'c> {
    /// BY: the pattern that yields each element's weight. Without it, elements are their own
    /// weights.
    pub(super) by: Option<Pattern<'c>>,
    /// The BY pattern has no `*`, so the elements keep their existing order.
    pub(super) is_unsorted: bool,
    pub(super) is_descending: bool,
    /// ALPHA: weights are compared as strings instead of numbers.
    pub(super) is_alpha: bool,
    /// LIMIT: the number of elements to skip, and the maximum number to return.
    pub(super) limit: (usize, usize),
    /// GET: the patterns whose values are returned in place of each element.
    pub(super) gets: Vec<Pattern<'c>>,
    /// STORE: the index of the argument that names the destination key.
    pub(super) store: Option<usize>,
    /// A script has called the command.
    pub(super) is_in_script: bool,
}

/// The index of the key after the last STORE. It agrees with [`Options::parse`] on valid calls.
pub(crate) fn sort_destination(args: Args<'_>) -> Option<usize> {
    let (mut found, mut at) = (None, 2);
    while at + 1 < args.len() {
        let is = |word: &str| args.get(at).eq_ignore_ascii_case(word.as_bytes());
        if is("STORE") {
            found = Some(at + 1);
        }
        at += match () {
            () if is("LIMIT") => 3,
            () if is("STORE") || is("GET") || is("BY") => 2,
            () => 1,
        };
    }
    found
}

impl<'c> Options<'c> {
    pub(super) fn parse(
        call: &Call<'c, '_>,
        storing: Storing,
    ) -> Result<Options<'c>, CommandError> {
        let mut options = Options {
            by: None,
            is_unsorted: false,
            is_descending: false,
            is_alpha: false,
            limit: (0, usize::MAX),
            gets: Vec::new(),
            store: None,
            is_in_script: call.is_in_script,
        };
        let mut at = 2;
        while at < call.len() {
            at += options.take(call, at, storing)?;
        }
        Ok(options)
    }

    /// Parses the option at `at`, and returns the number of arguments that it consumed.
    fn take(
        &mut self,
        call: &Call<'c, '_>,
        at: usize,
        storing: Storing,
    ) -> Result<usize, CommandError> {
        let remaining = call.len() - at - 1;
        match () {
            () if call.is(at, "ASC") => self.is_descending = false,
            () if call.is(at, "DESC") => self.is_descending = true,
            () if call.is(at, "ALPHA") => self.is_alpha = true,
            () if call.is(at, "LIMIT") && remaining >= 2 => {
                let (start, count) = (call.integer(at + 1)?, call.integer(at + 2)?);
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                self.limit = (usize::try_from(start).unwrap_or(0), count);
                return Ok(3);
            }
            () if call.is(at, "STORE") && remaining >= 1 && storing == Storing::Allowed => {
                self.store = Some(at + 1);
                return Ok(2);
            }
            () if call.is(at, "BY") && remaining >= 1 => {
                let pattern = call.arg(at + 1);
                self.is_unsorted |= !pattern.contains(&b'*');
                self.by = Some(Pattern::new(pattern));
                return Ok(2);
            }
            () if call.is(at, "GET") && remaining >= 1 => {
                self.gets.push(Pattern::new(call.arg(at + 1)));
                return Ok(2);
            }
            () => return Err(CommandError::Syntax),
        }
        Ok(1)
    }
}
