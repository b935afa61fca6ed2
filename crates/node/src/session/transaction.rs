//! A session's watched keys and queued commands, from WATCH or MULTI until EXEC. `Worker::exec`
//! runs them.
//!
//! Invariants: a session with a queue has `Restrictions::IN_MULTI`. A broken queue accepts no
//! commands. A command's database is known when it is queued, because only SELECT changes it.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{Flags, Group, Traits, parse_i64};
use trefoil_store::Keyspace;
use trefoil_store::txn::{StripeId, Txn, Watch};
use trefoil_wire::{Args, Span};

use crate::clients::Mark;
use crate::session::{Restrictions, Session};
use crate::table::{Entry, Locking, OwnedArgs, Run};

/// A connection's MULTI and WATCH state.
#[derive(Default)]
pub struct Transaction {
    watched: Vec<Watched>,
    /// The role generation of the first WATCH. Key versions are not comparable across generations.
    role_generation: u64,
    /// The watched keys may have changed unnoticed, so EXEC must abort.
    watch_lost: bool,
    queue: Option<Queue>,
}

/// A watched key, and its state at the time of WATCH.
struct Watched {
    db: u8,
    key: Box<[u8]>,
    watch: Watch,
}

/// The commands between MULTI and EXEC.
pub struct Queue {
    commands: Vec<Queued>,
    /// The concatenated arguments of all commands.
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// The union of the commands' flags.
    flags: Flags,
    /// A command scans the keyspace or administers the server, so EXEC needs the exclusive gate.
    needs_gate: bool,
    /// A command was refused, so EXEC will abort.
    broken: bool,
    /// The client is still owed the replies to MULTI and to all queued commands.
    pub(crate) is_unanswered: bool,
    /// The database in which the next queued command will run.
    db: u8,
}

struct Queued {
    entry: &'static Entry,
    db: u8,
    /// The offset of its arguments in `bytes`. The next fields give their range in `spans`.
    bytes_start: usize,
    spans: (usize, usize),
}

/// A queued command, in the form that its handler needs.
pub(crate) struct QueuedCall<'q> {
    pub(crate) entry: &'static Entry,
    pub(crate) db: u8,
    pub(crate) args: Args<'q>,
}

impl Session {
    /// Starts a transaction for MULTI. Transactions cannot be nested.
    pub fn begin_transaction(&mut self) {
        let db = self.db;
        self.transaction.get_or_insert_default().queue = Some(Queue::new(db));
        self.restrictions.set(Restrictions::IN_MULTI);
        self.record.mark(Mark::IN_MULTI);
        self.record.queued.store(0, Relaxed);
    }

    /// Drops the queued commands and watched keys, for DISCARD and RESET or when the connection
    /// closes.
    pub fn reset_transaction(&mut self) {
        self.transaction = None;
        self.leave_multi();
        self.record.watched.store(0, Relaxed);
    }

    fn leave_multi(&mut self) {
        self.restrictions.clear(Restrictions::IN_MULTI);
        self.record.unmark(Mark::IN_MULTI);
        self.record.queued.store(-1, Relaxed);
    }

    /// Whether a command would only be queued, inside MULTI.
    pub(crate) fn queues(&self, entry: &Entry) -> bool {
        self.restrictions.has(Restrictions::IN_MULTI) && !entry.spec.flags.has(Flags::NOT_QUEUED)
    }

    /// The commands queued since MULTI, or `None` outside a transaction.
    #[must_use]
    pub fn queue(&self) -> Option<&Queue> {
        self.transaction.as_ref()?.queue.as_ref()
    }

    pub(crate) fn queue_mut(&mut self) -> Option<&mut Queue> {
        self.transaction.as_mut()?.queue.as_mut()
    }

    /// Marks the open transaction, if any, as failed because a command was refused. EXEC will
    /// abort.
    pub(crate) fn break_transaction(&mut self) {
        if let Some(queue) = self.queue_mut() {
            queue.broken = true;
        }
    }

    /// The number of watched keys.
    #[must_use]
    pub fn watched(&self) -> usize {
        self.transaction.as_ref().map_or(0, |transaction| transaction.watched.len())
    }

    /// The memory of the session's names, watches, queued commands, subscriptions and tracked
    /// prefixes, in bytes.
    pub(crate) fn memory(&self) -> usize {
        let labels =
            self.record.with_labels(|it| it.name.len() + it.lib_name.len() + it.lib_version.len());
        let watched = self.transaction.iter().flat_map(|transaction| &transaction.watched);
        let prefixes = self.tracking.iter().flat_map(|tracking| &tracking.options.prefixes);
        labels
            + watched.map(|it| size_of::<Watched>() + it.key.len()).sum::<usize>()
            + self.queue().map_or(0, Queue::memory)
            + self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.bytes)
            + prefixes.map(|prefix| prefix.len()).sum::<usize>()
    }

    /// UNWATCH.
    pub fn unwatch(&mut self) {
        match &mut self.transaction {
            Some(transaction) if transaction.queue.is_some() => {
                transaction.watched.clear();
                transaction.watch_lost = false;
            }
            transaction => *transaction = None,
        }
        self.record.watched.store(0, Relaxed);
    }

    /// Notes that the watches on the leader are gone, so the next EXEC aborts.
    pub fn lose_watch(&mut self) {
        self.transaction.get_or_insert_default().watch_lost = true;
    }

    /// Whether a watch was lost, or was made in another role generation.
    pub(crate) fn has_lost_watch(&self, role_generation: u64) -> bool {
        self.transaction
            .as_ref()
            .is_some_and(|transaction| transaction.has_lost_watch(role_generation))
    }

    /// Takes the queue for forwarding, which ends the local transaction.
    pub(crate) fn take_queue(&mut self) -> Option<Box<Queue>> {
        let queue = self.transaction.as_mut()?.queue.take();
        self.reset_transaction();
        queue.map(Box::new)
    }

    /// Undoes MULTI and returns its queue, if the client has had no reply to it. Watches stay.
    pub(crate) fn take_unanswered_queue(&mut self) -> Option<Queue> {
        let queue = self.transaction.as_mut()?.queue.take_if(|queue| queue.is_unanswered)?;
        self.leave_multi();
        Some(queue)
    }

    /// Restores a queue that the leader did not execute.
    pub fn put_queue_back(&mut self, queue: Queue) {
        self.begin_transaction();
        self.record.queued.store(queue.len() as i32, Relaxed);
        self.transaction.get_or_insert_default().queue = Some(queue);
    }
}

impl Transaction {
    /// Starts watching keys in this role generation.
    pub fn begin_watching(&mut self, role_generation: u64) {
        if self.watched.is_empty() {
            self.role_generation = role_generation;
        }
    }

    /// Whether the watched keys may have changed unnoticed.
    pub(crate) fn has_lost_watch(&self, role_generation: u64) -> bool {
        self.watch_lost || (!self.watched.is_empty() && self.role_generation != role_generation)
    }

    /// Records a key's current state. `txn` must hold the key's stripe.
    pub fn watch(&mut self, txn: &mut Txn<'_>, db: u8, bytes: &[u8]) {
        if self.watched.iter().any(|watched| watched.db == db && *watched.key == *bytes) {
            return;
        }
        let key = txn.key(bytes);
        self.watched.push(Watched { db, key: bytes.into(), watch: txn.watch(db, &key) });
    }

    pub(crate) fn take_queue(&mut self) -> Option<Queue> {
        self.queue.take()
    }

    pub(crate) fn watched_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.watched.iter().map(|watched| &*watched.key)
    }

    /// Appends the stripes of the watched keys.
    pub(crate) fn watched_stripes(&self, keyspace: &Keyspace, stripes: &mut Vec<StripeId>) {
        for watched in &self.watched {
            stripes.push(StripeId::of(keyspace, watched.db, &keyspace.key(&watched.key)));
        }
    }

    /// Whether all watched keys are unchanged.
    pub(crate) fn is_untouched(&self, txn: &mut Txn<'_>) -> bool {
        self.watched.iter().all(|Watched { db, key, watch }| {
            let key = txn.key(key);
            txn.is_unchanged(*db, &key, watch)
        })
    }
}

impl Queue {
    fn new(db: u8) -> Queue {
        Queue {
            commands: Vec::new(),
            bytes: Vec::new(),
            spans: Vec::new(),
            flags: Flags::NONE,
            needs_gate: false,
            broken: false,
            is_unanswered: false,
            db,
        }
    }

    /// Adds a command, unless the queue is broken.
    pub(crate) fn push(&mut self, entry: &'static Entry, args: Args<'_>, databases: u8) {
        if self.broken {
            return;
        }
        let (bytes_start, first_span) = (self.bytes.len(), self.spans.len());
        for arg in args {
            let start = (self.bytes.len() - bytes_start) as u32;
            self.spans.push(Span { start, len: arg.len() as u32 });
            self.bytes.extend_from_slice(arg);
        }
        let spans = (first_span, self.spans.len());
        self.commands.push(Queued { entry, db: self.db, bytes_start, spans });
        self.flags = self.flags.with(entry.spec.flags);
        let (entry, args) = entry.unwrapped(args);
        self.flags = self.flags.with(entry.spec.flags);
        self.needs_gate |= match entry.run {
            Run::Data(_, locking) => matches!(locking, Locking::Walks | Locking::Exclusive),
            // It may lock stripes itself.
            Run::Node(_) => {
                matches!(
                    entry.spec.group,
                    Group::Server | Group::Cluster | Group::Scripting | Group::Document
                ) || entry.spec.flags.has_any(Flags::EXCLUSIVE | Flags::CATALOG)
            }
        };
        if entry.has(Traits::SELECTS_DB)
            && let Some(db) = parse_i64(args.get(1))
            && (0..databases.into()).contains(&db)
        {
            self.db = db as u8;
        }
    }

    /// Replaces the arguments of each command for which `replace` returns new ones.
    pub(crate) fn rewrite(
        &mut self,
        mut replace: impl FnMut(&Entry, Args<'_>) -> Option<OwnedArgs>,
    ) {
        let mut queue = Queue::new(self.commands.first().map_or(self.db, |first| first.db));
        for call in self.calls() {
            let replacement = replace(call.entry, call.args);
            queue.db = call.db;
            queue.push(call.entry, replacement.as_ref().map_or(call.args, OwnedArgs::args), 0);
        }
        (queue.db, queue.is_unanswered) = (self.db, self.is_unanswered);
        *self = queue;
    }

    /// The queue's size in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes.len() + size_of_val(&self.spans[..]) + size_of_val(&self.commands[..])
    }

    /// The union of the commands' flags.
    #[must_use]
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// The database that is selected after the last command.
    pub(crate) fn db(&self) -> u8 {
        self.db
    }

    /// The arguments of the queued commands, in order.
    pub fn commands(&self) -> impl Iterator<Item = Args<'_>> {
        self.calls().map(|call| call.args)
    }

    /// The number of queued commands.
    #[must_use]
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether no command is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken
    }

    pub(crate) fn runs_script(&self) -> bool {
        self.flags.has(Flags::NO_MANDATORY_KEYS)
    }

    /// Whether a command other than a script writes.
    pub(crate) fn surely_writes(&self) -> bool {
        self.calls().any(|call| call.entry.surely_writes())
    }

    pub(crate) fn needs_gate(&self) -> bool {
        self.needs_gate
    }

    /// The queued commands in order, each with its table entry and database.
    pub(crate) fn calls(&self) -> impl Iterator<Item = QueuedCall<'_>> {
        self.commands.iter().map(|queued| QueuedCall {
            entry: queued.entry,
            db: queued.db,
            args: Args::new(
                &self.bytes[queued.bytes_start..],
                &self.spans[queued.spans.0..queued.spans.1],
            ),
        })
    }

    /// Appends the stripes of all keys that the queued commands name.
    pub(crate) fn stripes(&self, keyspace: &Keyspace, stripes: &mut Vec<StripeId>) {
        for call in self.calls() {
            let (entry, args) = call.entry.unwrapped(call.args);
            for at in entry.key_indexes(args) {
                stripes.push(StripeId::of(keyspace, call.db, &keyspace.key(args.get(at))));
            }
        }
    }
}
