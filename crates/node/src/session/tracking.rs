//! The tracking state of one connection: its options and its reads whose replies are outstanding.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use trefoil_commands::Flags;
use trefoil_replica::sync::lock;
use trefoil_replication::single_leader::Consistency;
use trefoil_wire::Args;
use trefoil_wire::refusal::{Code, ErrorReply};
use trefoil_wire::resp::Protocol;

use crate::clients::Mark;
use crate::mail::{Invalidation, Mail};
use crate::node::Node;
use crate::session::Session;
use crate::table::Entry;
use crate::tracking::Name;
use crate::tracking::inbox::{Inbox, KeySet};
use crate::tracking::table::Source;

/// A forwarded script that reads more key names than this invalidates its client's whole cache.
const RECORDED_BYTES_MAX: usize = 32 << 10;

/// Selects the keys that are tracked.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Mode {
    /// Every key that the client reads.
    #[default]
    Reads,
    /// Only keys read right after CLIENT CACHING YES.
    OptIn,
    /// All keys read, except right after CLIENT CACHING NO.
    OptOut,
    /// Every key with one of the client's prefixes, whether it was read or not.
    Broadcast,
}

/// The options of CLIENT TRACKING ON.
#[derive(Default)]
pub struct Options {
    /// Selects the keys that are tracked.
    pub mode: Mode,
    /// Suppresses invalidations for the client's own writes.
    pub noloop: bool,
    /// The id of the client that receives the messages.
    pub redirect: Option<u64>,
    /// Only for [`Mode::Broadcast`].
    pub prefixes: Vec<Name>,
}

/// Present on a session while tracking is on.
pub struct ClientTracking {
    /// The options given to CLIENT TRACKING.
    pub options: Options,
    /// CLIENT CACHING applies to the next command or transaction.
    pub caching: bool,
    inbox: Arc<Inbox>,
    /// One entry per command that was forwarded or is waiting, in reply order.
    outstanding: VecDeque<Outstanding>,
    /// This many commands are being retried and have lost their CLIENT CACHING, so all are tracked.
    retries: usize,
    /// See [`Session::take_declared_reads`].
    pub(crate) declared_reads: Option<BTreeSet<Name>>,
}

#[derive(Default)]
struct Outstanding {
    reads: Vec<Name>,
    /// Keys that were invalidated before the reply arrived.
    overtaken: Vec<Name>,
}

impl ClientTracking {
    fn tracks_reads(&self) -> bool {
        match self.options.mode {
            Mode::Reads | Mode::Broadcast => true,
            Mode::OptIn => self.caching || self.retries > 0,
            Mode::OptOut => !self.caching || self.retries > 0,
        }
    }

    fn is_broadcast(&self) -> bool {
        self.options.mode == Mode::Broadcast
    }

    /// A command or transaction has run or was forwarded.
    pub(crate) fn end_command(&mut self) {
        self.caching = false;
        self.retries = self.retries.saturating_sub(1);
    }

    /// A local command will be answered later: it blocks, or runs on a snapshot.
    pub(crate) fn on_waiting(&mut self, entry: &Entry, args: Args<'_>) {
        let reads = keys(entry, args).filter(|_| may_read(entry)).map(Name::from).collect();
        self.outstanding.push_back(Outstanding { reads, overtaken: Vec::new() });
    }

    /// A command, or the commands of a transaction, are about to be sent to another node.
    /// If there is a script among them, which may read other keys too, returns the keys covered.
    pub(crate) fn on_forwarded(
        &mut self,
        node: &Node,
        calls: &[(&Entry, Args<'_>)],
    ) -> Option<BTreeSet<Name>> {
        // The client must not read its own write from the cache while replication catches up.
        for &(entry, args) in calls.iter().filter(|(entry, _)| may_write(entry)) {
            if !self.options.noloop {
                keys(entry, args).for_each(|key| self.invalidate_own(node, key));
            }
            if entry.spec.keys.is_empty() && !entry.spec.flags.has(Flags::CATALOG) {
                self.inbox.push_all();
            }
        }
        let cached = || calls.iter().filter(|(entry, _)| self.tracks_reads() && may_read(entry));
        let runs_script = cached().any(|(entry, _)| entry.runs_script());
        let reads: Vec<Name> =
            cached().flat_map(|&(entry, args)| keys(entry, args)).map(Name::from).collect();
        if !self.is_broadcast() {
            let table = &node.tracking.table;
            reads.iter().for_each(|key| table.register(key, &self.inbox, Source::Forwarded));
            table.trim(&node.replica.settings);
        }
        let covered = runs_script.then(|| reads.iter().cloned().collect());
        self.outstanding.push_back(Outstanding { reads, overtaken: Vec::new() });
        covered
    }

    fn invalidate_own(&self, node: &Node, key: &[u8]) {
        if self.is_broadcast() {
            self.inbox.push(&key.into());
        } else {
            node.tracking.table.invalidate_for(key, &self.inbox);
        }
    }

    /// Turns queued keys into messages, and notes the outstanding reads that they overtake.
    fn take(&mut self) -> Option<Invalidation> {
        let pending = self.inbox.take();
        if pending.is_empty() {
            return None;
        }
        for Outstanding { reads, overtaken } in &mut self.outstanding {
            overtaken.extend(reads.extract_if(.., |key| pending.contains(key)));
        }
        if pending.is_all {
            return Some(Invalidation::All);
        }
        if !self.is_broadcast() {
            return Some(Invalidation::Keys(pending.keys.into_iter().map(|it| vec![it]).collect()));
        }
        let with_prefix = |prefix: &Name| -> Vec<Name> {
            let from_prefix = pending.keys.range(Arc::clone(prefix)..);
            from_prefix.take_while(|key| key.starts_with(prefix)).cloned().collect()
        };
        let groups = self.options.prefixes.iter().map(with_prefix);
        Some(Invalidation::Keys(groups.filter(|keys| !keys.is_empty()).collect()))
    }
}

fn keys<'a>(entry: &'a Entry, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    entry.key_indexes(args).map(move |at| args.get(at))
}

fn may_read(entry: &Entry) -> bool {
    entry.spec.flags.has(Flags::READONLY) || entry.runs_script()
}

fn may_write(entry: &Entry) -> bool {
    let flags = entry.spec.flags;
    flags.has(Flags::WRITE) || (entry.runs_script() && !flags.has(Flags::READONLY))
}

/// Notes the keys that a client reads, including those read inside transactions and scripts.
#[derive(Clone)]
pub struct ReadTracker(Sink);

#[derive(Clone)]
enum Sink {
    /// The client is connected to this node.
    Table(Arc<Inbox>),
    /// The client's node has forwarded the command and will ask for the keys (SESSION READS).
    Recording(Arc<Mutex<KeySet>>),
}

impl ReadTracker {
    /// A tracker that only collects the keys.
    pub fn recording() -> ReadTracker {
        ReadTracker(Sink::Recording(Arc::default()))
    }

    /// The collected keys, or `None` if there are too many.
    pub fn into_recorded(self) -> Option<Vec<Name>> {
        let Sink::Recording(recorded) = self.0 else { return None };
        let KeySet { is_all, keys, bytes } = std::mem::take(&mut *lock(&recorded));
        (!is_all && bytes <= RECORDED_BYTES_MAX).then(|| keys.into_iter().collect())
    }

    /// Tracks the keys of a read-only command. Call it before the command runs, or while the
    /// stripes of its keys are still held.
    pub(crate) fn on_command(&self, node: &Node, entry: &Entry, args: Args<'_>) {
        if !entry.spec.flags.has(Flags::READONLY) || entry.runs_script() {
            return;
        }
        for key in keys(entry, args) {
            match &self.0 {
                Sink::Table(inbox) => node.tracking.table.register(key, inbox, Source::Local),
                Sink::Recording(recorded) => lock(recorded).insert(&key.into()),
            }
        }
        node.tracking.table.trim(&node.replica.settings);
    }
}

impl Session {
    /// Whether CLIENT TRACKING is on. If so, commands go through `Worker::run_tracked`.
    #[inline]
    #[must_use]
    pub fn is_tracking(&self) -> bool {
        self.tracking.is_some()
    }

    /// Turns tracking on, or changes its options. Prefixes are added to the existing ones.
    pub fn start_tracking(&mut self, node: &Node, options: Options) {
        let (is_feed, author) = (self.is_peer(), node.nonce.wrapping_add(self.address.id).max(1));
        let wants_authors = is_feed && options.noloop;
        let tracking = self.tracking.get_or_insert_with(|| {
            let inbox = Arc::new(Inbox::new(
                self.address,
                author,
                is_feed,
                wants_authors,
                Arc::clone(&node.post),
            ));
            node.tracking.add_client(&node.replica, &inbox);
            let (options, outstanding) = Default::default();
            Box::new(ClientTracking {
                options,
                caching: false,
                inbox,
                outstanding,
                retries: 0,
                declared_reads: None,
            })
        });
        let mut prefixes = std::mem::take(&mut tracking.options.prefixes);
        for prefix in &options.prefixes {
            if let Err(at) = prefixes.binary_search(prefix) {
                prefixes.insert(at, Arc::clone(prefix));
                node.tracking.add_prefix(Arc::clone(prefix), &tracking.inbox);
            }
        }
        self.record.redirect.store(options.redirect.unwrap_or(0).cast_signed(), Relaxed);
        self.record.mark(Mark::TRACKING);
        self.record.unmark(Mark::REDIRECT_BROKEN);
        if options.mode == Mode::Broadcast {
            self.record.mark(Mark::BROADCAST);
        }
        let author = if options.noloop { tracking.inbox.author() } else { 0 };
        tracking.options = Options { prefixes, ..options };
        self.routes().author = author;
    }

    /// Under NOLOOP, lets the client's writes that are still on their way invalidate its cache.
    fn renew_author(&mut self) {
        if let Some(tracking) = self.tracking.as_ref().filter(|it| it.options.noloop) {
            self.routes().author = tracking.inbox.renew_author();
        }
    }

    /// Prepares for a read, which at some consistency levels can miss the client's own writes.
    pub(crate) fn before_tracked_read(&mut self, node: &Node) {
        if self.author() == 0 {
            return;
        }
        let (level, quorums) = (self.consistency(&node.replica.settings), node.replica.quorums());
        let copies = node.replica.members().copies();
        if matches!(level, Consistency::Eventual | Consistency::Bounded(_))
            || self.quorum_overrides() != [None; 2]
            || copies.is_some_and(|n| usize::from(quorums.reads) + usize::from(quorums.writes) <= n)
        {
            self.renew_author();
        }
    }

    /// Notes an error with which the event loop has answered a command.
    pub(crate) fn on_tracked_error(&mut self, error: &ErrorReply) {
        if Code::Unknown.begins(error.text()) {
            self.on_unknown_outcome();
        }
    }

    /// After -UNKNOWN, a NOLOOP client may cache a value that its own write then replaces.
    pub(crate) fn on_unknown_outcome(&mut self) {
        if self.is_tracking() && self.author() != 0 {
            self.renew_author();
            self.on_untracked_read(None);
        }
    }

    /// Turns tracking off and discards queued invalidations.
    pub fn stop_tracking(&mut self, node: &Node) {
        let Some(tracking) = self.tracking.take() else { return };
        self.routes().author = 0;
        node.tracking.remove_client(&node.replica, &tracking.inbox, &tracking.options.prefixes);
        self.record.redirect.store(-1, Relaxed);
        for mark in [Mark::TRACKING, Mark::REDIRECT_BROKEN, Mark::BROADCAST] {
            self.record.unmark(mark);
        }
    }

    /// The tracker for the current command's reads, if they are to be tracked.
    pub(crate) fn read_tracker(&self) -> Option<ReadTracker> {
        let Some(tracking) = &self.tracking else {
            return self.freshness.as_ref()?.recorded_reads.clone();
        };
        let registers = tracking.tracks_reads() && !tracking.is_broadcast();
        registers.then(|| ReadTracker(Sink::Table(Arc::clone(&tracking.inbox))))
    }

    /// Takes the messages for this connection. Redirected ones are mailed to their target instead.
    pub fn take_invalidation(&mut self, node: &Node) -> Option<Invalidation> {
        let mut invalidation = self.tracking.as_mut()?.take()?;
        let tracking = self.tracking.as_ref()?;
        // A stream's node filters the keys for its own clients.
        if tracking.is_broadcast()
            && !self.names.is_stream()
            && let Invalidation::Keys(groups) = &mut invalidation
            && let Some(caller) = self.restricted_caller()
        {
            groups.iter_mut().for_each(|keys| keys.retain(|key| caller.may_read(key)));
            groups.retain(|keys| !keys.is_empty());
        }
        let Some(id) = tracking.options.redirect else {
            return (self.protocol == Protocol::Resp3).then_some(invalidation);
        };
        let Some(target) = node.clients.find(id) else {
            self.record.mark(Mark::REDIRECT_BROKEN);
            return Some(Invalidation::RedirectBroken(id));
        };
        node.post.post(target.address.worker, Mail::Redirected(target.address, invalidation));
        None
    }

    /// The oldest outstanding command was answered: repeats the invalidations that overtook it.
    pub(crate) fn on_outstanding_answered(&mut self) {
        let Some(tracking) = &mut self.tracking else { return };
        let answered = tracking.outstanding.pop_front().unwrap_or_default();
        answered.overtaken.iter().for_each(|key| tracking.inbox.push(key));
        tracking.inbox.on_replied();
    }

    /// The forwarding connection was lost, and up to `retries` commands will be run again.
    pub fn on_forwarded_lost(&mut self, retries: usize) {
        if let Some(tracking) = self.tracking.as_mut().filter(|_| retries > 0) {
            tracking.outstanding.clear();
            // One more for a command whose CLIENT CACHING a retried command would use up.
            tracking.retries += retries + 1;
        }
    }

    /// If the command just forwarded runs a tracked script: the keys that it has declared. The
    /// other node must then be asked which keys the script really read.
    pub fn take_declared_reads(&mut self) -> Option<BTreeSet<Name>> {
        match &mut self.tracking {
            Some(tracking) => tracking.declared_reads.take(),
            // A relaying node passes all keys on to the client's node.
            None => self.read_tracker().map(|_| BTreeSet::new()),
        }
    }

    /// A forwarded script read a key that it hadn't declared (`None`: too many to list). The key
    /// wasn't registered in time, so the client must not keep the reply.
    pub fn on_untracked_read(&self, key: Option<&[u8]>) {
        match (&self.tracking, key) {
            (Some(tracking), Some(key)) => tracking.inbox.push(&key.into()),
            (Some(tracking), None) => tracking.inbox.push_all(),
            (None, _) => {
                let Some(ReadTracker(Sink::Recording(all))) = self.read_tracker() else { return };
                match key {
                    Some(key) => lock(&all).insert(&key.into()),
                    None => *lock(&all) = KeySet::all(),
                }
            }
        }
    }
}
