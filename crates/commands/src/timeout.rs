//! Finds the timeout among a blocking command's arguments, without running the command.

use trefoil_store::Kind;
use trefoil_wire::Args;

use crate::spec::{Flags, Spec};
use crate::types::blocking_of;
use crate::wait::Wait;

/// The timeout argument of a blocking data command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timeout {
    /// Its index among the arguments.
    pub at: usize,
    /// Its value, or `None` to wait indefinitely.
    pub millis: Option<u64>,
    is_in_seconds: bool,
}

impl Timeout {
    /// Returns `None` if the call does not block, or if its timeout is invalid.
    #[must_use]
    pub fn of(spec: &Spec, args: Args<'_>) -> Option<Timeout> {
        if !spec.flags.has(Flags::BLOCKING) {
            return None;
        }
        let (at, is_in_seconds) = match blocking_of(spec) {
            Some(blocking) => ((blocking.timeout_at)(args)?, false),
            // A pop has its timeout either first or last.
            None => match spec.args.iter().position(|arg| arg.name == "timeout")? {
                0 => (1, true),
                _ => (args.len() - 1, true),
            },
        };
        let parse = if is_in_seconds { Wait::parse } else { Wait::parse_ms };
        let millis = parse(args.get(at), 0, Kind::List).ok()?.timeout_ms;
        Some(Timeout { at, millis, is_in_seconds })
    }

    /// The argument for a timeout of `millis`. It is never 0, which would wait indefinitely.
    #[must_use]
    pub fn argument(self, millis: u64) -> String {
        let millis = millis.max(1);
        match self.is_in_seconds {
            true => format!("{}.{:03}", millis / 1_000, millis % 1_000),
            false => millis.to_string(),
        }
    }
}
