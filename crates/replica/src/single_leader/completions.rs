//! Questions about the commands of a forwarding stream that has failed, and their answers (ADR 50).
//!
//! Workers request lookups, and the peer thread reads the log for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use trefoil_clock::Lsn;
use trefoil_log::Run;
use trefoil_store::record::{Completion, Effect, Note, take_reply};

use crate::sync::lock;

/// One lookup returns at most this many bytes of replies. The others count as lost.
const OUTCOME_BYTES_MAX: usize = 64 << 20;

/// The command number under which a completion lists the messages that its command has published.
pub const MESSAGES: u64 = u64::MAX;

/// A question about one stream, which has ended.
pub struct Lookup {
    /// The stream's id.
    pub stream: u64,
    /// The number of its first command of interest.
    pub first: u64,
    /// The commands of interest have no record up to this one.
    pub after: Lsn,
    /// The stream has no record after this one.
    pub end: Lsn,
    /// The answer, or the reason why the log cannot give one.
    pub result: OnceLock<Result<Outcome, String>>,
}

/// What the log holds of a stream.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The commands before this number have run, and the later ones have left no record.
    pub next: u64,
    /// The replies that were logged, by command number.
    pub replies: BTreeMap<u64, Vec<u8>>,
    /// The encoded messages of each command that has published. Empty if they are too long.
    pub messages: BTreeMap<u64, Vec<u8>>,
    /// The records with those replies that a change of primary could void.
    pub provisional: Vec<Lsn>,
    bytes: usize,
}

/// The lookups that wait for a pass. Dropping a lookup cancels it.
#[derive(Default)]
pub struct Lookups {
    waiting: Mutex<Vec<Weak<Lookup>>>,
    has_waiting: AtomicBool,
}

impl Lookups {
    /// Requests a lookup. The caller wakes the peer thread, and the workers are woken when the
    /// result is set.
    pub fn request(&self, lookup: &Arc<Lookup>) {
        lock(&self.waiting).push(Arc::downgrade(lookup));
        self.has_waiting.store(true, SeqCst);
    }

    /// Takes the waiting lookups, one for each stream.
    pub(crate) fn take(&self) -> Vec<Arc<Lookup>> {
        let mut taken: Vec<Arc<Lookup>> = Vec::new();
        if self.has_waiting.swap(false, SeqCst) {
            let (mut waiting, mut streams) = (lock(&self.waiting), BTreeSet::new());
            for lookup in std::mem::take(&mut *waiting).iter().filter_map(Weak::upgrade) {
                if streams.insert(lookup.stream) {
                    taken.push(lookup);
                } else {
                    waiting.push(Arc::downgrade(&lookup));
                    self.has_waiting.store(true, SeqCst);
                }
            }
        }
        taken
    }
}

impl Outcome {
    pub(crate) fn add(
        &mut self,
        Completion { number: command, mut replies, .. }: Completion<'_>,
        provisional: Option<Lsn>,
        first: u64,
    ) {
        self.next = self.next.max(command.saturating_add(1));
        self.provisional.extend(provisional.filter(|_| command >= first));
        while let Ok((number, reply)) = take_reply(&mut replies) {
            let fits = self.bytes + reply.len() <= OUTCOME_BYTES_MAX;
            if number == MESSAGES && command >= first {
                let messages = if fits { reply } else { &[] };
                self.bytes += messages.len();
                self.messages.insert(command, messages.to_vec());
            } else if (first..MESSAGES).contains(&number) && fits {
                self.bytes += reply.len();
                self.replies.insert(number, reply.to_vec());
            }
        }
    }
}

/// Visits the completions in a run, each with its record if that is provisional. Returns `None` if
/// the run is malformed.
pub(crate) fn for_each_completion(
    run: &Run<'_>,
    mut visit: impl FnMut(Completion<'_>, Option<Lsn>),
) -> Option<()> {
    for record in run.records() {
        let record = record.ok()?;
        let mut effects = record.effects;
        let mut provisional = None;
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects).ok()?;
            if let Effect::Note(Note::Provisional { .. }) = effect {
                provisional = Some(record.lsn);
            } else if let Some(completion) = effect.completion() {
                visit(completion, provisional);
            }
        }
    }
    Some(())
}
