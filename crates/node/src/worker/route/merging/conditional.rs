//! Decides which commands and transactions one replica has to run: a primary, or the default home.
//!
//! Conditional commands test or take a value, so that racing clients expect one winner. XADD and
//! transactions that read what they write are among them. The ordered ones also include increments.

use std::collections::BTreeMap;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Access, Conditional, Flags, Traits, WriteKind, key_accesses};
use trefoil_wire::Args;

use crate::session::transaction::{Queue, QueuedCall};
use crate::table::{Entry, Run};
use crate::worker::route::{Kind, is_about_connection};

/// Whether a command has to run on a primary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::worker::route) enum Need {
    None,
    /// It has to, unless its transaction has a command about its own connection or node.
    Weak,
    Always,
}

/// The writes that one replica has to run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::worker::route) enum Ordered {
    Conditional,
    /// Those of [`WriteKind::Ordered`].
    Declared,
    /// All but blind ones.
    All,
}

impl Ordered {
    #[inline]
    pub(in crate::worker::route) fn need_of(self, entry: &Entry, args: Args<'_>) -> Need {
        let spec = &entry.spec;
        let is_included = match self {
            Ordered::Conditional => spec.conditional.is_weak() || spec.conditional.applies_to(args),
            Ordered::Declared => spec.kind_of(args) == WriteKind::Ordered,
            Ordered::All => spec.kind_of(args) != WriteKind::Blind && may_write_keys(entry),
        };
        if !is_included || is_planted(Defect::NoPrimary) {
            return Need::None;
        }
        if spec.conditional.applies_to(args) { Need::Always } else { Need::Weak }
    }

    /// Like [`Ordered::need_of_queue`], as if the transaction could always move.
    pub(in crate::worker::route) fn need_of_calls(self, queue: &Queue) -> Need {
        let is_weak = reads_what_it_writes(queue) && !is_planted(Defect::NoPrimary);
        let least = if is_weak { Need::Weak } else { Need::None };
        queue.calls().map(|call| self.need_of(call.entry, call.args)).fold(least, Need::max)
    }

    pub(super) fn need_of_queue(self, queue: &Queue) -> Need {
        let need = self.need_of_calls(queue);
        // A command such as CLIENT SETNAME must keep acting on the client's own connection.
        let stays = need == Need::Weak && queue.calls().any(|call| is_about_connection(call.entry));
        if stays { Need::None } else { need }
    }
}

#[inline]
fn may_write_keys(entry: &Entry) -> bool {
    entry.spec.writes_keys() || entry.spec.conditional == Conditional::Always
}

/// Whether a read is memcached's `mg`, which becomes MC.CLAIM if it wins a recache token.
pub(in crate::worker::route) fn may_claim_token(entry: &Entry, args: Args<'_>) -> bool {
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
