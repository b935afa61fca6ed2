//! The state that a blocking data command keeps while it moves between nodes.
//!
//! A read from `$` or `+` is *pinned* when it would first block: the client's node replaces it, in
//! the client's input, with a read from the positions that those mean then. So it misses nothing
//! when it runs again. If it is interrupted before that, it fails.

use trefoil_clock::{Hlc, RegionId};
use trefoil_commands::Timeout;
use trefoil_commands::types::relative_starts;
use trefoil_wire::Args;
use trefoil_wire::resp::client::encode_command;

use super::{Restrictions, Session, Suspended};
use crate::table::{Entry, OwnedArgs, Run};

/// A read that is sent again this soon after its arrival, as after a stale route, is as if the
/// network had delayed it. Its `$` has no earlier meaning to keep.
const PROMPT_MS: u64 = 100;

/// A blocking data command, from its arrival to its reply. It is in [`Session::suspended`], or in
/// its [`super::ForwardedRequest`].
pub struct BlockingCall {
    timeout: Timeout,
    /// When it arrived and when its timeout ends, in Unix milliseconds.
    arrived_ms: u64,
    until_ms: u64,
    /// It has waited before, on any node, so only a part of its timeout is left.
    pub(crate) is_interrupted: bool,
    /// Set if it is a pop whose primary was lost. Until the next primary has found the keys
    /// unchanged, it must neither run nor be reported as not executed.
    pub(crate) doubt: Option<IdleMark>,
    /// Set until a read is pinned: the command, and the indexes of its `$` and `+` arguments.
    pub(crate) unpinned: Option<(OwnedArgs, Vec<usize>)>,
}

/// A primary's statement that a pop which is blocked on it has no record up to a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdleMark {
    /// The primary.
    pub member: RegionId,
    /// A timestamp of its clock.
    pub until: Hlc,
    /// The id that it has given the pop.
    pub pop: u64,
}

impl BlockingCall {
    /// Returns `None` unless the call is a valid data command that may block.
    pub(crate) fn new(entry: &Entry, args: Args<'_>, now_ms: u64) -> Option<Box<BlockingCall>> {
        let timeout = Timeout::of(&entry.spec, args);
        let timeout = timeout.filter(|_| matches!(entry.run, Run::Data(..)))?;
        let until_ms = timeout.millis.map_or(u64::MAX, |millis| now_ms.saturating_add(millis));
        let starts = relative_starts(&entry.spec, args);
        let unpinned = (!starts.is_empty()).then(|| (OwnedArgs::of(args.iter()), starts));
        let (is_interrupted, doubt) = (false, None);
        Some(Box::new(BlockingCall {
            timeout,
            arrived_ms: now_ms,
            until_ms,
            is_interrupted,
            doubt,
            unpinned,
        }))
    }

    /// Pins a read to the `positions` that its target has named, and returns it encoded.
    pub(crate) fn pin(&mut self, positions: &[u8]) -> Option<Vec<u8>> {
        let (command, starts) = self.unpinned.take()?;
        let mut words: Vec<_> = command.args().iter().collect();
        let mut positions = positions.split(|byte| *byte == b' ');
        for at in starts {
            words[at] = positions.next()?;
        }
        let mut frame = Vec::new();
        encode_command(&mut frame, &words);
        Some(frame)
    }

    /// When the timeout ends, in Unix milliseconds.
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    /// The command with the rest of its timeout, if that differs from the whole.
    pub(crate) fn shortened(&self, args: Args<'_>, now_ms: u64) -> Option<OwnedArgs> {
        let whole_ms = self.timeout.millis.filter(|_| self.is_interrupted)?;
        let rest = self.timeout.argument(self.until_ms.saturating_sub(now_ms).min(whole_ms));
        let mut command = OwnedArgs::default();
        for (at, arg) in args.iter().enumerate() {
            command.push(&[if at == self.timeout.at { rest.as_bytes() } else { arg }]);
        }
        Some(command)
    }
}

impl Session {
    /// Starts the timeout of a command that may block, unless it has started already.
    pub(crate) fn begin_blocking(&mut self, entry: &Entry, args: Args<'_>, now_ms: u64) {
        if self.suspended.is_some() || self.queues(entry) {
            return;
        }
        let Some(call) = BlockingCall::new(entry, args, now_ms) else { return };
        self.is_consumer = true;
        // An earlier command may yet be put back, and run in front of this one.
        if !self.restrictions.has(Restrictions::IN_FLIGHT) {
            self.suspended = Some(Suspended::Blocking(self.with_announced_doubt(call)));
        }
    }

    /// Whether the current command is a read that was interrupted before it was pinned.
    pub(crate) fn has_lost_start(&mut self, now_ms: u64) -> bool {
        let call =
            self.blocking_call().filter(|call| call.is_interrupted && call.unpinned.is_some());
        call.is_some_and(|call| now_ms.abs_diff(call.arrived_ms) > PROMPT_MS)
    }

    /// Notes that the stream's next blocking command has been blocked on a primary that was lost.
    pub fn announce_doubt(&mut self, mark: IdleMark) {
        self.freshness.get_or_insert_default().announced_doubt = Some(mark);
    }

    pub(crate) fn with_announced_doubt(
        &mut self,
        mut call: Box<BlockingCall>,
    ) -> Box<BlockingCall> {
        call.doubt = self.freshness.as_mut().and_then(|it| it.announced_doubt.take());
        call
    }

    /// The state of the current command, if it is a blocking one.
    pub(crate) fn blocking_call(&mut self) -> Option<&mut BlockingCall> {
        match &mut self.suspended {
            Some(Suspended::Blocking(call)) => Some(&mut **call),
            _ => None,
        }
    }

    pub(crate) fn take_blocking_call(&mut self) -> Option<Box<BlockingCall>> {
        match self.suspended.take_if(|it| matches!(it, Suspended::Blocking(_))) {
            Some(Suspended::Blocking(call)) => Some(call),
            _ => None,
        }
    }
}
