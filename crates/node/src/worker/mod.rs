//! A worker: runs the commands of its connections, one after another.
//!
//! Sans-IO: a shell reads bytes, calls [`Worker::begin_turn`], [`Worker::prepare`] and
//! [`Worker::run`] for each command, then [`Worker::end_turn`], then writes. Nothing here waits: a
//! command that cannot run now says [`Flow::Retry`].
//!
//! Invariants: data is touched only between `begin_turn` and `end_turn`, inside the shared side of
//! the exclusive gate or alone; what a turn wrote is handed to the log before any of its replies is
//! sent.

mod admission;
mod exec;
mod long;
mod memory;
mod notice;
mod overlong;
mod place;
mod publish;
mod quorum;
mod role;
mod serve;
#[cfg(test)]
mod tests;
mod tick;
mod waits;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_epoch::Guard;
use trefoil_clock::Lsn;
use trefoil_commands::{Call, CommandError, DataHandler, Events, Flags, Hold};
use trefoil_store::eviction::{Policy, Pool};
use trefoil_store::record::LogBatch;
use trefoil_store::txn::{Outcome, StripeId, Txn, Writer};
use trefoil_store::{Key, KeyHash};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use crate::counters::Calls;
use crate::exclusive::Pass;
pub use crate::exclusive::Wake;
use crate::freshness::FollowerView;
use crate::handler::{Flow, NodeCall, NodeHandler};
use crate::log::LogHealth;
use crate::node::Node;
use crate::notify;
use crate::session::Session;
use crate::table::{Entry, Locking, Run, TABLE};
use crate::timing::{Event, Lap, Stopwatch};
use crate::waiters::Request;

use memory::Room;
use publish::Publication;
pub use role::NOT_DONE;
pub(crate) use role::{LOST, UNBLOCKED};
use serve::{Served, serve};
pub(crate) use waits::UNBLOCKED_BY_CLIENT;
use waits::begin_to_wait;

/// See the module.
pub struct Worker {
    /// What it shares with the others.
    pub node: Arc<Node>,
    /// Its number.
    pub index: usize,
    /// Its counters, its clock and its part of the log.
    pub writer: Writer,
    /// Calls of each command, by [`Entry::id`].
    calls: Arc<[Calls]>,
    /// Replies of this turn wait for the log.
    pub gated: bool,
    /// Its dealings with the exclusive gate.
    pass: Pass,
    /// While EXEC runs: what it publishes, sent once it is known what that depends on.
    publications: Option<Vec<Publication>>,
    stripes: Vec<StripeId>,
    /// A command holds its keys until it is done, however long it takes.
    insists: bool,
    /// Clients that commands of this turn have served; they hear of it when the log has that.
    served: Vec<Served>,
    spare: LogBatch,
    chores: tick::Chores,
    /// Data is served under a lease: replies wait until it was looked at.
    leased: bool,
    /// Since when commands find nobody who leads, Unix milliseconds.
    unled_since_ms: Option<u64>,
    /// [`crate::replication::Replication::changes`] before a command decided to wait for one, since this was looked at.
    changes_seen: Option<u64>,
    /// The same before this turn looked at who leads.
    changes_before: u64,
    /// A command of this turn is to be tried again in a moment, whatever happens meanwhile.
    puts_off: bool,
    /// Bytes of data that other workers count, if it was asked for in this turn.
    others_bytes: Option<i64>,
    /// Bytes of records that notifications have told of, of those that wait to be published.
    told_len: usize,
    /// Keys that may be evicted, and the policy they were found by.
    pool: Pool,
    evicts_by: Option<Policy>,
    /// Times its commands.
    stopwatch: Stopwatch,
    /// Whether their times are counted one by one.
    tracks_latency: bool,
    /// Since when it is alone.
    alone_since: Lap,
    /// What monitors are to be shown of this turn.
    monitored: Vec<u8>,
    /// When the counters are looked at next, Unix milliseconds.
    next_sample_ms: u64,
    /// While the node does not lead: what reads are judged by in this turn.
    pub(crate) follower: FollowerView,
}

/// What a command holds while it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Locks {
    /// The stripe of its first key.
    First,
    /// Those in [`Worker::stripes`].
    Several,
    /// The exclusive gate.
    Everything,
}

/// What is known of a command before its turn comes.
#[derive(Clone, Copy, Default)]
pub struct Prepared {
    entry: Option<&'static Entry>,
    hash: Option<KeyHash>,
    db: u8,
}

/// What running a command came to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ran {
    /// What the connection does next.
    pub flow: Flow,
    /// The reply may leave once this is durable; asked for only while [`Worker::gated`].
    pub depends_on: Lsn,
}

impl Ran {
    const fn independent(flow: Flow) -> Ran {
        Ran { flow, depends_on: Lsn::ZERO }
    }
}

impl Worker {
    /// A worker; `seed` is for sampling.
    #[must_use]
    pub fn new(node: Arc<Node>, index: usize, seed: u32) -> Worker {
        let mut writer = Writer::new(index, seed);
        if node.regions.is_some() {
            // Elsewhere it is logged with what came of it.
            writer.record_len_max /= 3;
        }
        Worker {
            calls: node.counters.calls(index),
            node,
            index,
            writer,
            gated: false,
            pass: Pass::new(index),
            publications: None,
            stripes: Vec::new(),
            insists: false,
            served: Vec::new(),
            spare: LogBatch::default(),
            chores: tick::Chores::default(),
            leased: false,
            unled_since_ms: None,
            changes_seen: None,
            changes_before: 0,
            puts_off: false,
            others_bytes: None,
            told_len: 0,
            pool: Pool::default(),
            evicts_by: None,
            stopwatch: Stopwatch::new(),
            tracks_latency: true,
            alone_since: Lap::default(),
            monitored: Vec::new(),
            next_sample_ms: 0,
            follower: FollowerView::default(),
        }
    }

    /// Begins a batch of commands at this time, Unix milliseconds.
    pub fn begin_turn(&mut self, now_ms: u64) {
        self.changes_before = self.node.replication.changes();
        self.writer.now_ms = now_ms;
        self.others_bytes = None;
        self.tracks_latency = self.node.settings.timing.tracks_latency.load(Relaxed);
        if now_ms >= self.next_sample_ms {
            self.sample(now_ms);
        }
        self.pass.begin(&self.node.exclusive);
        // Inside, where no pause begins, and the role stays what it is: one that begins to lead has its gate by
        // then.
        self.writer.hides_expired = self.node.held(now_ms).is_some();
        self.leased = self.node.agreement.lease.is_required();
        self.gated = self.node.is_gated();
        self.writer.following_ms = self.node.following_ms();
        if self.writer.following_ms.is_some() {
            self.follower.refresh(&self.node);
        }
        if self.unled_since_ms.is_some() {
            self.notice_leader();
        }
    }

    /// Ends it: what was written goes to the log. Says which workers are to be woken.
    pub fn end_turn(&mut self) -> Wake {
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
        self.publish();
        self.show_monitored();
        self.tell_served();
        self.pass.end(&self.node.exclusive)
    }

    /// Counts what is reported as rates and peaks.
    #[cold]
    fn sample(&mut self, now_ms: u64) {
        self.next_sample_ms = now_ms + SAMPLE_EVERY_MS;
        self.node.counters.sample(now_ms, self.node.keyspace.memory());
        self.node.timing.on_event(Event::Fsync, self.node.log.take_longest_sync());
    }

    /// Asks for a sync of everything that this worker has written so far.
    pub(crate) fn sync_soon(&mut self) {
        self.publish();
        self.node.log.want_sync();
    }

    /// A turn may write more than is good to keep.
    #[inline]
    fn publish_much(&mut self) {
        if self.writer.log.len() > UNPUBLISHED_MAX {
            self.publish();
        }
    }

    fn publish(&mut self) {
        if !self.writer.log.is_empty() {
            let classes = self.node.settings.notify.load(Relaxed);
            if notify::is_on(classes) {
                self.tell_of_records(classes, None);
            }
            self.told_len = 0;
            let spare = self.node.log.push(self.writer.log.take(std::mem::take(&mut self.spare)));
            self.spare = spare;
        }
    }

    /// Looks a command up and starts to bring its key's stripe into the cache.
    #[inline]
    pub fn prepare(&self, session: &Session, args: Args<'_>) -> Prepared {
        let Some(entry) = TABLE.find(args.name()) else { return Prepared::default() };
        let mut prepared = Prepared { entry: Some(entry), hash: None, db: session.db };
        if let Run::Data(_, Locking::Single) = entry.run
            && args.len() > 1
        {
            let hash = self.node.keyspace.key(args.get(1)).hash();
            prepared.hash = Some(hash);
            self.node.keyspace.prefetch_stripe(session.db, hash);
        } else if entry.is_several() {
            prepared.entry = entry.within(args);
        }
        prepared
    }

    /// Starts to bring the entries of their keys into the cache, all buckets first: by the time the last one is asked for, the first has come.
    #[inline]
    pub fn prefetch<const N: usize>(&self, prepared: &[Prepared], pinned: &Guard) {
        let (keyspace, mut buckets) = (&self.node.keyspace, [None; N]);
        for (Prepared { hash, db, .. }, bucket) in prepared.iter().zip(&mut buckets) {
            *bucket = hash.and_then(|hash| keyspace.prefetch_bucket(*db, hash, pinned));
        }
        for (&Prepared { entry, hash, db }, bucket) in prepared.iter().zip(buckets) {
            let (Some(entry), Some(hash), Some(bucket)) = (entry, hash, bucket) else { continue };
            if entry.spec.flags.has(Flags::WRITE) {
                keyspace.prefetch_write(db, hash);
            }
            keyspace.prefetch_entry(bucket, hash, pinned);
        }
    }

    /// Commands are run from now on: what was done until now is no part of them.
    #[inline]
    pub fn begin_commands(&mut self) {
        self.stopwatch.start();
    }

    /// Runs a command.
    #[inline]
    pub fn run(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Ran {
        let Some(entry) = prepared.entry else {
            return self.refuse_mistake(session, &unknown_command(args), out);
        };
        session.command = entry.id;
        out.allow(self.reply_len_max(session));
        if !entry.spec.takes(args.len()) {
            return self.refuse_mistake(session, &wrong_arity(&entry.full_name), out);
        }
        if (!session.restrictions.is_none() || self.node.is_special())
            && let Some(ran) = self.admit(session, entry, prepared, args, out)
        {
            return ran;
        }
        match entry.run {
            Run::Data(handler, locking) => {
                let may_be_alone = matches!(locking, Locking::Exclusive | Locking::Several);
                if !self.pass.is_inside() && !may_be_alone {
                    return Ran::independent(Flow::Retry);
                }
                if entry.spec.flags.has(Flags::WRITE) {
                    self.publish_much();
                    if self.node.log.is_behind() {
                        return Ran::independent(Flow::Retry);
                    }
                    if self.node.log.health() != LogHealth::Writing {
                        return self.deny(entry, session, MISCONF, out);
                    }
                }
                let limit = self.node.settings.maxmemory.load(Relaxed);
                if limit != 0
                    && self.pass.is_inside()
                    && self.make_room(limit) == Room::None
                    && entry.spec.flags.has(Flags::DENYOOM)
                {
                    return self.deny(entry, session, OUT_OF_MEMORY, out);
                }
                self.run_data(session, args, (entry, handler, locking), prepared.hash, out)
            }
            Run::Node(handler) => self.run_node(session, args, (entry, handler), out),
        }
    }

    fn run_node(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        (entry, handler): (&Entry, NodeHandler),
        out: &mut ReplyBuf,
    ) -> Ran {
        let (start, begun) = (out.position(), self.stopwatch.last());
        let depends_on = Lsn::ZERO;
        let mut call = NodeCall { worker: self, session, args, out, depends_on };
        match handler(&mut call) {
            Ok(flow) => {
                let mut depends_on = call.depends_on;
                if self.leased && entry.spec.name == "exec" {
                    depends_on = depends_on.max(UNDER_LEASE);
                }
                // It may have changed the policy, for the replies behind it as well.
                self.gated |= self.node.is_gated();
                if flow != Flow::Retry {
                    self.on_ran(entry, session, args, begun);
                }
                Ran { flow, depends_on }
            }
            Err(error) => {
                out.truncate_to(start);
                self.calls[usize::from(entry.id)].failed.add(1);
                self.on_ran(entry, session, args, begun);
                let flow = self.flow_after(session, &error);
                Ran { flow, ..self.refuse(session, &error.text(), out) }
            }
        }
    }

    #[inline]
    fn run_data(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        (entry, handler, locking): (&'static Entry, DataHandler, Locking),
        hash: Option<KeyHash>,
        out: &mut ReplyBuf,
    ) -> Ran {
        let first_key = hash.map(|hash| Key::hashed(args.get(1), hash));
        let locks = match (locking, first_key) {
            (Locking::Single, Some(_)) => Locks::First,
            _ => match self.lock_more(session, args, entry, locking) {
                Some(locks) => locks,
                None => return Ran::independent(Flow::Retry),
            },
        };
        // What is done apart is not known to be anybody's, so it could not be merged.
        let insists = self.insists || self.node.regions.is_some();
        let hold = match locks == Locks::Everything || insists {
            true => Hold::Long,
            false => Hold::Brief,
        };
        let node = &*self.node;
        let (keyspace, writer, db) = (&node.keyspace, &mut self.writer, session.db);
        let writer_ms = writer.now_ms;
        let mut txn = match (locks, first_key) {
            (Locks::First, Some(key)) => Txn::single(keyspace, writer, db, &key),
            (Locks::Everything, _) => Txn::exclusive(keyspace, writer, db),
            (Locks::First | Locks::Several, _) => {
                Txn::several(keyspace, writer, db, &mut self.stripes)
            }
        };
        let start = out.position();
        let string_len_max = node.settings.proto_max_bulk_len.load(Relaxed) as usize;
        let result = catch_unwind(AssertUnwindSafe(|| {
            if locks == Locks::First {
                check_words(hold, entry, args)?;
            }
            let reply = Reply::new(out, session.protocol);
            let (db, txn) = (session.db, &mut txn);
            let mut call =
                Call { args, txn, out: reply, db, string_len_max, hold, first_key, wait: None };
            handler(&mut call).map(|()| call.wait)
        }));
        let mut flow = Flow::Continue;
        if let Ok(Ok(Some(wait))) = result {
            // While the keys are held: whoever brings something to them knows that it is waited for.
            begin_to_wait(node, session, Request::new(entry, args), wait, writer_ms);
            out.truncate_to(start);
            flow = Flow::Wait;
        }
        let own_len = serve_arrived(node, &mut txn, &mut self.served);
        let Outcome { depends_on, written } = txn.commit();
        self.settle(entry.spec.events(args), written, own_len);
        if locks == Locks::Everything {
            self.leave_alone();
        }
        match result {
            Ok(Ok(_)) => {}
            Ok(Err(CommandError::TakesLong(elements))) => {
                return self.run_long(session, (entry, args), elements, out);
            }
            Ok(Err(error)) => flow = self.fail(entry, session, &error, start, out),
            Err(_) => flow = self.fail(entry, session, &PANICKED, start, out),
        }
        self.on_ran(entry, session, args, self.stopwatch.last());
        let depends_on = if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on };
        Ran { flow, depends_on }
    }

    /// What a command has brought or written is known to those who wait for it or listen.
    #[inline]
    fn settle(&mut self, events: Events, written: Option<Lsn>, own_len: usize) {
        let classes = self.node.settings.notify.load(Relaxed);
        if notify::is_on(classes) {
            self.tell_of_records(classes, written.map(|_| (events, own_len)));
            self.tell_taken(classes);
        }
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
    }

    /// Whether replies to commands on data wait for a lease, whatever they depend on.
    #[inline]
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.leased
    }

    /// Puts the stripes of a command's keys into `self.stripes`, or makes this worker alone if that is
    /// what it needs. None: not now.
    fn lock_more(
        &mut self,
        session: &Session,
        args: Args<'_>,
        entry: &Entry,
        locking: Locking,
    ) -> Option<Locks> {
        if locking != Locking::Exclusive {
            self.find_stripes(session, args, entry);
            let keys = self.stripes.len();
            self.stripes.sort_unstable();
            self.stripes.dedup();
            if self.stripes.len() <= exec::STRIPES_MAX && keys <= KEYS_MAX {
                return self.pass.is_inside().then_some(Locks::Several);
            }
        }
        if !self.try_alone() {
            return None;
        }
        self.notice_role();
        if self.may_not_write(entry) {
            self.leave_alone();
            return None;
        }
        Some(Locks::Everything)
    }

    /// Puts the stripes of a command's keys into `self.stripes`, and starts to bring what lies there into
    /// the cache: all buckets first, then the entries.
    fn find_stripes(&mut self, session: &Session, args: Args<'_>, entry: &Entry) {
        self.stripes.clear();
        let keyspace = &self.node.keyspace;
        let pinned = crossbeam_epoch::pin();
        let mut buckets = [None; PREFETCHED_MAX];
        for (nth, at) in entry.key_indexes(args).enumerate() {
            let key = keyspace.key(args.get(at));
            self.stripes.push(StripeId::of(keyspace, session.db, &key));
            if let Some(bucket) = buckets.get_mut(nth) {
                *bucket = keyspace
                    .prefetch_bucket(session.db, key.hash(), &pinned)
                    .map(|bucket| (bucket, key.hash()));
            }
        }
        for (bucket, hash) in buckets.into_iter().map_while(|bucket| bucket) {
            keyspace.prefetch_entry(bucket, hash, &pinned);
        }
    }

    /// Whether stripes may be locked now. If not: [`Flow::Retry`].
    #[must_use]
    pub(crate) fn may_touch_data(&self) -> bool {
        self.pass.is_inside()
    }

    /// The same for a command that only looks: within a transaction this worker is alone.
    #[must_use]
    pub(crate) fn may_look_at_data(&self) -> bool {
        self.may_touch_data() || self.is_in_exec()
    }

    /// Whether more is applied by now than reads of this turn were judged by.
    #[must_use]
    pub fn has_seen_less_than_applied(&self) -> bool {
        self.writer.following_ms.is_some()
            && self.node.keyspace.sequencer().last_lsn() > self.follower.applied
    }

    /// A command waits for what changes after this turn began.
    pub(crate) fn expect_change(&mut self) {
        self.expect_change_since(self.changes_before);
    }

    /// A command waits for what changes: behind this one, as [`crate::replication::Replication::changes`] counts
    /// them, each wakes it again.
    pub(crate) fn expect_change_since(&mut self, seen: u64) {
        let others = self.changes_seen.unwrap_or(u64::MAX);
        self.changes_seen = Some(seen.min(others));
        self.node.replication.expect_change();
    }

    /// Whether something has changed that a command waits for, since it decided to.
    pub fn has_missed_a_change(&mut self) -> bool {
        self.changes_seen.take().is_some_and(|seen| seen != self.node.replication.changes())
    }

    /// Whether a command waits for a moment to pass, and for nothing that would wake it.
    pub fn has_put_off(&mut self) -> bool {
        std::mem::take(&mut self.puts_off)
    }

    /// Whether the node has stopped to lead since the command was admitted.
    fn may_not_write(&self, entry: &Entry) -> bool {
        self.writer.following_ms.is_some() && entry.spec.flags.has(Flags::WRITE)
    }

    /// Whether no other worker runs commands from now on. If not: [`Flow::Retry`].
    fn try_alone(&mut self) -> bool {
        let alone = self.pass.try_alone(&self.node.exclusive);
        if alone {
            self.alone_since = self.stopwatch.now();
        }
        alone
    }

    /// Gives the gate back and goes on as one of many.
    fn leave_alone(&mut self) {
        self.publish();
        self.node.timing.on_event(Event::Exclusive, self.stopwatch.since(self.alone_since));
        self.pass.leave_alone(&self.node.exclusive);
        self.notice_role();
    }

    /// The gate was left for a moment, in which the role may have changed.
    fn notice_role(&mut self) {
        self.writer.following_ms = self.node.following_ms();
        self.gated |= self.node.is_gated();
    }

    fn refuse(&mut self, session: &Session, text: &str, out: &mut ReplyBuf) -> Ran {
        self.node.counters.on_error(text);
        Reply::new(out, session.protocol).error(text);
        Ran::independent(Flow::Continue)
    }

    /// The command is not run.
    #[cold]
    fn deny(&mut self, entry: &Entry, session: &Session, text: &str, out: &mut ReplyBuf) -> Ran {
        self.calls[usize::from(entry.id)].rejected.add(1);
        self.refuse(session, text, out)
    }

    /// The command ran and found a mistake. What the connection does next.
    #[cold]
    fn fail(
        &mut self,
        entry: &Entry,
        session: &Session,
        error: &CommandError,
        start: u64,
        out: &mut ReplyBuf,
    ) -> Flow {
        self.calls[usize::from(entry.id)].failed.add(1);
        out.truncate_to(start);
        self.refuse(session, &error.text(), out);
        self.flow_after(session, error)
    }
}

/// Whether a command may hold its key while it does what so many words ask for: each may name an element to be shown,
/// every second one bring one.
#[inline]
fn check_words(hold: Hold, entry: &Entry, args: Args<'_>) -> Result<(), CommandError> {
    let words = args.len() as u64;
    if entry.spec.flags.has(Flags::WRITE) { hold.writes(words / 2) } else { hold.reads(words) }
}

/// Serves who waits for what a transaction has brought. How many bytes of its effects are its own.
#[inline]
fn serve_arrived(node: &Node, txn: &mut Txn<'_>, served: &mut Vec<Served>) -> usize {
    if txn.arrivals().is_empty() {
        return usize::MAX;
    }
    let own_len = txn.effects_since(0).len();
    serve(node, txn, served);
    own_len
}

/// What is served under a lease depends on one record at least, so that it waits.
const UNDER_LEASE: Lsn = Lsn(1);

pub(crate) const PANICKED: CommandError = CommandError::Other(
    "ERR the command failed inside the server; what it had done by then is logged",
);

const MISCONF: &str = "MISCONF Errors writing to the log: the disk is full or fails. Writes are \
                       refused until it can be written again, reads are served";

const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// Bytes of records that a turn hands over before it ends.
const UNPUBLISHED_MAX: usize = 1 << 20;

/// A command with more keys runs alone, though they may lie in few stripes.
const KEYS_MAX: usize = 1_000;

/// Keys of one command that are brought into the cache before it runs.
const PREFETCHED_MAX: usize = 16;

/// How often rates and peaks are counted.
const SAMPLE_EVERY_MS: u64 = 100;

#[cold]
fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

/// Redis's words, with at most 128 bytes of name and of arguments.
#[cold]
fn unknown_command(args: Args<'_>) -> String {
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).into_owned();
    if TABLE.find(args.name()).is_some() && args.len() > 1 {
        let (container, name) = (shown(args.name()).to_ascii_uppercase(), shown(args.get(1)));
        return format!("ERR unknown subcommand '{name}'. Try {container} HELP.");
    }
    let mut text =
        format!("ERR unknown command '{}', with args beginning with: ", shown(args.name()));
    let names = text.len();
    for arg in args.skip(1).iter() {
        if text.len() - names >= 128 {
            break;
        }
        let left = 128 - (text.len() - names);
        text.push_str(&format!("'{}' ", String::from_utf8_lossy(&arg[..arg.len().min(left)])));
    }
    text
}
