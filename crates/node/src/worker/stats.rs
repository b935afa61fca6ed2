//! Records commands for the command logs, the latency statistics, the busiest keys and MONITOR.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use trefoil_commands::{Flags, RouteClass, Traits};
use trefoil_status::top::Cost;
use trefoil_telemetry::counters::{Calls, Gauges};
use trefoil_telemetry::timing::redact::{Limits, shown};
use trefoil_telemetry::timing::{Event, Lap, LogKind, LoggedCommand, Stopwatch};
use trefoil_wire::Args;

use super::Prepared;
use crate::activity::{self, WorkerActivity};
use crate::node::Node;
use crate::session::Session;
use crate::table::{Entry, TABLE};

/// The slow log truncates arguments as Redis does.
pub(super) const SLOW: Limits = Limits { args: 32, arg_len: 128, len: usize::MAX };
/// MONITOR truncates only very large commands.
const MONITORED: Limits = Limits { args: usize::MAX, arg_len: 64 << 10, len: 1 << 20 };
/// Monitor output is sent in mid-turn once it exceeds this many bytes.
const UNSHOWN_MAX: usize = 1 << 20;

/// The most bytes that RESP adds to an argument.
const FRAMING_MAX: u64 = 15;

/// A script's calls are counted early once there are this many. By then it no longer restarts.
const SCRIPT_CALLS_MAX: usize = 1 << 18;
/// The capacity for them that is kept between scripts.
const SCRIPT_CALLS_KEPT: usize = 1 << 10;

/// How often rates and peaks are sampled.
const SAMPLE_EVERY_MS: u64 = 100;

/// One worker's command timer and statistics.
pub(crate) struct Stats {
    node: Arc<Node>,
    /// The call statistics of each command, indexed by [`Entry::id`].
    calls: Arc<[Calls]>,
    activity: Arc<WorkerActivity>,
    stopwatch: Stopwatch,
    /// Whether each command's latency is recorded.
    tracks_latency: bool,
    /// This turn's output for monitors.
    monitored: Vec<u8>,
    /// The current command was called by a script.
    is_in_script: bool,
    /// The command and the nanoseconds of each call of the running script.
    script_calls: Vec<(u16, u64)>,
    /// The turn's time, and when rates and peaks are sampled next, in Unix milliseconds.
    now_ms: u64,
    next_sample_ms: u64,
}

impl Stats {
    pub(super) fn new(node: Arc<Node>, worker: usize) -> Stats {
        Stats {
            calls: node.counters.calls(worker),
            activity: node.activity.of_worker(worker),
            node,
            stopwatch: Stopwatch::default(),
            tracks_latency: true,
            monitored: Vec::new(),
            is_in_script: false,
            script_calls: Vec::new(),
            now_ms: 0,
            next_sample_ms: 0,
        }
    }

    pub(super) fn begin_turn(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.tracks_latency = self.node.replica.settings.timing.tracks_latency.load(Relaxed);
        // The second case is a time that has moved back.
        if now_ms >= self.next_sample_ms || now_ms + SAMPLE_EVERY_MS < self.next_sample_ms {
            self.sample();
        }
    }

    /// Samples rates and peaks.
    #[cold]
    fn sample(&mut self) {
        let replica = &self.node.replica;
        self.next_sample_ms = self.now_ms + SAMPLE_EVERY_MS;
        let (memory, limit) =
            (replica.keyspace.used_memory(), replica.settings.maxmemory.load(Relaxed));
        let is_over_limit = limit != 0 && memory > limit;
        let is_defragmenting = self.node.memory.defrag_percent.load(Relaxed) > 0;
        self.node.counters.sample(self.now_ms, Gauges { memory, is_over_limit, is_defragmenting });
        replica.timing.on_event(Event::Fsync, replica.log.syncs.take_longest());
    }

    pub(super) fn set_now_ms(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    pub(super) fn is_in_script(&self) -> bool {
        self.is_in_script
    }

    pub(super) fn begin_script(&mut self) {
        self.is_in_script = true;
    }

    /// Records a script's call, which is counted when the script ends.
    pub(super) fn on_script_call(&mut self, entry: &Entry, session: &Session, args: Args<'_>) {
        let nanos = self.stopwatch.end(self.stopwatch.last());
        self.script_calls.push((entry.id, nanos));
        if self.script_calls.len() >= SCRIPT_CALLS_MAX {
            self.count_script_calls();
        }
        self.report(entry, session, args, nanos);
    }

    /// Counts the script's calls, unless it restarts and so makes them again.
    pub(super) fn end_script(&mut self, restarts: bool) {
        self.is_in_script = false;
        if restarts {
            self.script_calls.clear();
        } else {
            self.count_script_calls();
        }
        self.script_calls.shrink_to(SCRIPT_CALLS_KEPT);
    }

    fn count_script_calls(&mut self) {
        for (id, nanos) in self.script_calls.drain(..) {
            self.calls[usize::from(id)].on_ran(nanos, self.tracks_latency);
        }
    }

    #[inline]
    pub(super) fn restart_timer(&mut self) {
        self.stopwatch.start();
    }

    /// The end of the last command, which is also the start of the next.
    #[inline]
    pub(super) fn last_lap(&self) -> Lap {
        self.stopwatch.last()
    }

    pub(super) fn since(&self, lap: Lap) -> Duration {
        self.stopwatch.since(lap)
    }

    /// Counts a command that was refused without running.
    pub(super) fn on_rejected(&self, entry: &Entry) {
        self.calls[usize::from(entry.id)].rejected.add(1);
    }

    /// Counts a command that ran and replied with an error.
    pub(super) fn on_failed(&self, entry: &Entry) {
        self.calls[usize::from(entry.id)].failed.add(1);
    }

    /// Shows monitors a command that blocks, and returns how long it has run, in nanoseconds. As in
    /// Valkey, it is counted and logged only when it ends.
    pub(super) fn on_blocked(&mut self, entry: &Entry, session: &Session, args: Args<'_>) -> u64 {
        let nanos = self.stopwatch.end(self.stopwatch.last());
        self.show_to_monitors(entry, session, args);
        nanos
    }

    /// Records a blocking command that has ended. `nanos` excludes the wait.
    pub(super) fn on_unblocked(
        &self,
        entry: &Entry,
        session: &Session,
        args: Args<'_>,
        nanos: u64,
    ) {
        self.calls[usize::from(entry.id)].on_ran(nanos, self.tracks_latency);
        self.note_activity(entry, session, args, || [1, nanos, 0]);
        self.log_if_slow(entry, session, args, nanos);
    }

    /// Ends a command that a forwarding node has sent by itself. It does not count, and monitors
    /// see only the MULTI that frames a client's transaction.
    pub(super) fn on_stream_protocol(&mut self, entry: &Entry, session: &Session, args: Args<'_>) {
        self.stopwatch.start();
        if entry.is_multi() {
            self.show_to_monitors(entry, session, args);
        }
    }

    /// A forwarded command counts where it runs, unless that node takes it for its sender's own.
    pub(crate) fn on_forwarded(&mut self, session: &Session, args: Args<'_>) {
        let entry = TABLE.by_id(session.command).filter(|it| it.has(Traits::STREAM_PROTOCOL));
        match entry {
            Some(entry) if !session.names.is_stream() => {
                self.on_ran(entry, session, args, self.last_lap());
            }
            // The next command must not be charged for the routing of this one.
            _ => self.stopwatch.start(),
        }
    }

    /// Records a command that started at `begun`.
    #[inline(always)]
    pub(super) fn on_ran(&mut self, entry: &Entry, session: &Session, args: Args<'_>, begun: Lap) {
        let nanos = self.stopwatch.end(begun);
        self.note_ran(entry, session, args, nanos);
    }

    /// Records a command's duration, whichever thread ran it.
    #[inline(always)]
    pub(super) fn note_ran(
        &mut self,
        entry: &Entry,
        session: &Session,
        args: Args<'_>,
        nanos: u64,
    ) {
        self.calls[usize::from(entry.id)].on_ran(nanos, self.tracks_latency);
        self.note_activity(entry, session, args, || [1, nanos, 0]);
        self.report(entry, session, args, nanos);
    }

    #[inline(always)]
    fn report(&mut self, entry: &Entry, session: &Session, args: Args<'_>, nanos: u64) {
        if nanos >= self.node.replica.timing.report_threshold_ns() {
            self.log_if_slow(entry, session, args, nanos);
            self.show_to_monitors(entry, session, args);
        }
    }

    /// Adds a part of a command's cost to its keys and its client, if somebody asks for them.
    #[inline(always)]
    pub(super) fn note_activity(
        &self,
        entry: &Entry,
        session: &Session,
        args: Args<'_>,
        cost: impl FnOnce() -> Cost,
    ) {
        if self.activity.is_on() {
            self.count_activity(entry, session, args, cost());
        }
    }

    #[cold]
    fn count_activity(&self, entry: &Entry, session: &Session, args: Args<'_>, cost: Cost) {
        // Each cost counts once: a script's includes its commands, and EXEC is left to its own.
        let is_repeated = self.is_in_script || entry.spec.route == RouteClass::Exec;
        if is_repeated || session.is_stream_protocol(entry) || !entry.spec.takes(args.len()) {
            return;
        }
        session.record.with_labels(|labels| {
            self.activity.count(&activity::Event {
                now_ms: self.now_ms,
                db: session.db,
                keys: || entry.key_indexes(args).map(|at| args.get(at)),
                cost,
                peer: session.record.peer,
                user: labels.user(),
                client_name: &labels.name,
            });
        });
    }

    #[cold]
    fn log_if_slow(&self, entry: &Entry, session: &Session, args: Args<'_>, nanos: u64) {
        let timing = &self.node.replica.timing;
        let flags = entry.spec.flags;
        let event = if flags.has(Flags::FAST) { Event::FastCommand } else { Event::Command };
        timing.on_event(event, Duration::from_nanos(nanos));
        let settings = &self.node.replica.settings.timing;
        let micros = nanos / 1_000;
        if settings.slower_than_micros().is_some_and(|limit| micros >= limit)
            && !flags.has(Flags::SKIP_SLOWLOG)
        {
            self.log_command(LogKind::Slow, micros, entry, session, args);
        }
    }

    #[cold]
    fn show_to_monitors(&mut self, entry: &Entry, session: &Session, args: Args<'_>) {
        let is_hidden = entry.spec.flags.has_any(Flags::ADMIN | Flags::SKIP_MONITOR);
        if !is_hidden && !self.node.monitors.is_empty() {
            self.monitor(entry, session, args);
        }
    }

    /// Records a command whose request or reply is large. Commands within EXEC and scripts have
    /// neither.
    #[inline]
    pub(crate) fn note_sizes(
        &self,
        session: &Session,
        prepared: &Prepared,
        args: Args<'_>,
        reply_len: u64,
    ) {
        if let Some(entry) = prepared.entry {
            self.note_activity(entry, session, args, || [0, 0, encoded_len(args) + reply_len]);
        }
        let settings = &self.node.replica.settings.timing;
        let request_limit = settings.large_requests.from_bytes.load(Relaxed);
        let is_reply_large = reply_len >= settings.large_replies.from_bytes.load(Relaxed);
        let request_len_max = args.payload_len() + FRAMING_MAX * (args.len() as u64 + 1);
        if (is_reply_large || request_len_max >= request_limit)
            && let Some(entry) = prepared.entry.filter(|entry| entry.spec.takes(args.len()))
        {
            let request_len = encoded_len(args);
            if request_len >= request_limit {
                self.log_command(LogKind::LargeRequest, request_len, entry, session, args);
            }
            if is_reply_large {
                self.log_command(LogKind::LargeReply, reply_len, entry, session, args);
            }
        }
    }

    #[cold]
    fn log_command(
        &self,
        kind: LogKind,
        cost: u64,
        entry: &Entry,
        session: &Session,
        args: Args<'_>,
    ) {
        let settings = &self.node.replica.settings.timing;
        let len_max = match kind {
            LogKind::Slow => &settings.slow_log_len_max,
            LogKind::LargeRequest => &settings.large_requests.len_max,
            LogKind::LargeReply => &settings.large_replies.len_max,
        };
        let command = LoggedCommand {
            ended_s: self.now_ms / 1_000,
            cost,
            args: shown(&entry.spec, args, SLOW),
            peer: session.record.peer,
            name: session.record.with_labels(|it| it.short_name().into()),
        };
        let len_max = usize::try_from(len_max.load(Relaxed)).unwrap_or(usize::MAX);
        self.node.replica.timing.command_log(kind).push(command, len_max);
    }

    /// Appends a command's MONITOR line.
    pub(super) fn monitor(&mut self, entry: &Entry, session: &Session, args: Args<'_>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        let db = session.db;
        let peer: &dyn std::fmt::Display =
            if self.is_in_script { &"lua" } else { &session.record.peer };
        write!(self.monitored, "+{seconds}.{micros:06} [{db} {peer}]")
            .expect("a vector takes every byte");
        for arg in shown(&entry.spec, args, MONITORED) {
            self.monitored.push(b' ');
            quote(&arg, &mut self.monitored);
        }
        self.monitored.extend_from_slice(b"\r\n");
        if self.monitored.len() > UNSHOWN_MAX {
            self.show_monitored();
        }
    }

    /// Sends the pending lines to the monitors.
    pub(super) fn show_monitored(&mut self) {
        if !self.monitored.is_empty() {
            self.node.monitors.show(&*self.node.post, std::mem::take(&mut self.monitored));
        }
    }
}

/// The length of a command in RESP.
#[cold]
fn encoded_len(args: Args<'_>) -> u64 {
    let header_len = |count: usize| u64::from(count.checked_ilog10().unwrap_or(0)) + 4;
    let framing: u64 = args.iter().map(|arg| header_len(arg.len()) + 2).sum();
    header_len(args.len()) + framing + args.payload_len()
}

/// Appends an argument in quotes, escaping unprintable bytes.
fn quote(arg: &[u8], line: &mut Vec<u8>) {
    line.push(b'"');
    for &byte in arg {
        match byte {
            b'"' | b'\\' => line.extend_from_slice(&[b'\\', byte]),
            b'\n' => line.extend_from_slice(b"\\n"),
            b'\r' => line.extend_from_slice(b"\\r"),
            b'\t' => line.extend_from_slice(b"\\t"),
            7 => line.extend_from_slice(b"\\a"),
            8 => line.extend_from_slice(b"\\b"),
            b' '..=b'~' => line.push(byte),
            _ => write!(line, "\\x{byte:02x}").expect("a vector takes every byte"),
        }
    }
    line.push(b'"');
}
