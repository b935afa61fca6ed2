//! The conditional commands: writes that test or take a value, so that racing clients expect one
//! winner, XADD, and transactions that read what they write. Counters and other writes that merge
//! without loss are among them only under `ordered-writes all`.

use std::collections::BTreeMap;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Access, Conditional, Flags, Traits, key_accesses};
use trefoil_wire::Args;

use crate::session::transaction::{Queue, QueuedCall};
use crate::table::{Entry, Run};
use crate::worker::route::{Kind, is_about_connection};

/// Whether a command has to run on a primary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    None,
    /// It has to, unless its transaction has a command about its own connection or node.
    Weak,
    Always,
}

/// The writes that have to run on a primary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ordered {
    Conditional,
    All,
}

impl Ordered {
    #[inline]
    pub(super) fn need_of(self, entry: &Entry, args: Args<'_>) -> Need {
        let need = match entry.spec.conditional {
            conditional if conditional.applies_to(args) => Need::Always,
            Conditional::Weak | Conditional::WeakWithout { .. } => Need::Weak,
            _ if self == Ordered::All && entry.spec.writes_keys() => Need::Weak,
            _ => return Need::None,
        };
        if is_planted(Defect::NoPrimary) { Need::None } else { need }
    }

    pub(super) fn need_of_queue(self, queue: &Queue) -> Need {
        let is_weak = reads_what_it_writes(queue) && !is_planted(Defect::NoPrimary);
        let least = if is_weak { Need::Weak } else { Need::None };
        let need =
            queue.calls().map(|call| self.need_of(call.entry, call.args)).fold(least, Need::max);
        // A command such as CLIENT SETNAME must keep acting on the client's own connection.
        let stays = need == Need::Weak && queue.calls().any(|call| is_about_connection(call.entry));
        if stays { Need::None } else { need }
    }
}

/// Whether a read is memcached's `mg`, which becomes MC.CLAIM if it wins a recache token.
pub(super) fn may_claim_token(entry: &Entry, args: Args<'_>) -> bool {
    entry.has(Traits::MAY_CLAIM_TOKEN) && args.len() > 2 && args.get(args.len() - 1) == b"W"
}

/// A set of databases, with one bit for each.
type Databases = u64;

/// Whether a transaction both reads and writes a key, in either order.
fn reads_what_it_writes(queue: &Queue) -> bool {
    if !queue.flags().has(Flags::WRITE) {
        return false;
    }
    let (mut reads, mut reads_of_any_key) = (BTreeMap::<&[u8], Databases>::new(), 0);
    for call in queue.calls() {
        if reads_unnamed_keys(&call) {
            reads_of_any_key |= database(&call);
        }
        for (key, _) in keys(&call).filter(|(_, is_written)| !is_written) {
            *reads.entry(key).or_default() |= database(&call);
        }
    }
    let all_reads = reads.values().fold(reads_of_any_key, |all, databases| all | databases);
    for call in queue.calls().filter(|call| all_reads != 0 && Kind::of(call.entry) == Kind::Write) {
        // Such a command, like MOVE or FLUSHALL, may write to other databases than its own.
        let is_exclusive = call.entry.spec.flags.has(Flags::EXCLUSIVE);
        let written = if is_exclusive { Databases::MAX } else { database(&call) };
        if has_no_keys(call.entry) && written & all_reads != 0 {
            return true;
        }
        for (key, _) in keys(&call).filter(|(_, is_written)| *is_written) {
            if written & (reads_of_any_key | reads.get(key).unwrap_or(&0)) != 0 {
                return true;
            }
        }
    }
    false
}

fn database(call: &QueuedCall<'_>) -> Databases {
    1 << (u32::from(call.db) % Databases::BITS)
}

/// The keys that a call names, each with whether the call writes it.
fn keys<'q>(call: &QueuedCall<'q>) -> impl Iterator<Item = (&'q [u8], bool)> + use<'q> {
    let QueuedCall { entry, args, .. } = *call;
    key_accesses(&entry.spec, args).map(move |(at, access)| {
        let is_source = matches!(access, Access::Read | Access::Inspect | Access::ReadCaching);
        (args.get(at), Kind::of(entry) == Kind::Write && !is_source)
    })
}

/// Whether a data command concerns the whole keyspace.
fn has_no_keys(entry: &Entry) -> bool {
    matches!(entry.run, Run::Data(..)) && entry.spec.keys.is_empty()
}

/// Whether a call may read any key, as DBSIZE, a script and SORT with a pattern do.
fn reads_unnamed_keys(&QueuedCall { entry, args, .. }: &QueuedCall<'_>) -> bool {
    (has_no_keys(entry) && Kind::of(entry) != Kind::Write)
        || entry.runs_script()
        || (entry.has(Traits::KEY_PATTERNS) && args.iter().skip(2).any(|arg| arg.contains(&b'*')))
}
