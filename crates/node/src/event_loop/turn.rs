//! The first phases of a turn: read, parse, prefetch and run.

use std::io::ErrorKind;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_epoch as epoch;
use slab::Slab;
use trefoil_clock::Lsn;
use trefoil_config::settings::Settings;
use trefoil_wire::resp::{Limits, Parsed, Parser, Reply};
use trefoil_wire::{Args, Span};

use super::blocked::BlockedClients;
use super::connection::{Connection, awaited_record};
use super::forward;
use super::parsed::{Command, ParsedInput};
use crate::session::Restrictions;
use crate::worker::{Flow, Prepared, Ran, Worker};

/// The approximate input that is read before it runs: enough for deep pipelines, and within the CPU
/// cache.
const SCRATCH_BYTES: usize = 128 << 10;
/// The most bytes that one read puts into the scratch buffer.
const READ_BYTES: usize = 32 << 10;
/// The number of commands whose keys are prefetched into the CPU cache together.
const PREFETCH: usize = 32;
/// An incomplete frame is allocated in full once one part in this many has arrived.
const TRUSTED_PART: usize = 8;
/// The argument slots that are kept between turns. One request may have had millions.
const SPANS_KEPT: usize = 128 << 10;
/// The tighter request size limits for a client that has not authenticated.
const UNAUTHENTICATED_LIMITS: Limits = Limits::unauthenticated();

/// The buffers of a turn, which are reused for the next one.
#[derive(Default)]
pub(super) struct Turn {
    scratch: Vec<u8>,
    used: usize,
    sources: Vec<Source>,
    commands: Vec<Command>,
    spans: Vec<Span>,
    lines: Vec<Vec<u8>>,
    pub(super) limits: Limits,
    /// The most bytes of unprocessed requests that a connection may have.
    input_max: usize,
    /// The worker's clock, in seconds.
    now_s: u32,
    /// The last input that was not parked before had to wait for a read barrier.
    expects_barrier: bool,
    pub(super) counts: InputCounts,
}

/// The input since these counts were last taken for the statistics.
#[derive(Default)]
pub(super) struct InputCounts {
    pub(super) reads: usize,
    pub(super) bytes: usize,
    /// Connections that were closed because they exceeded `input_max`.
    pub(super) overflows: u64,
}

impl InputCounts {
    #[inline]
    fn on_read(&mut self, connection: &mut Connection, len: usize) {
        connection.on_received();
        connection.session.record.received.add(len as i64);
        self.reads += 1;
        self.bytes += len;
    }
}

/// The input of one connection that is being run in this turn.
struct Source {
    connection: usize,
    /// Their offset in the scratch buffer, or `None` if they are in the connection's input.
    scratch: Option<usize>,
    /// Their length, and how many of them were consumed.
    len: usize,
    consumed: usize,
    /// The commands that were parsed from them, as a range of `commands`.
    commands: Range<usize>,
    /// Parsing stopped early, and continues after the parsed commands have run.
    stopped: bool,
    /// Its commands have waited for a read barrier.
    is_resumed: bool,
}

impl Source {
    /// Leaves the `rest` of its commands for a retry, and returns them if they wait for a read
    /// barrier.
    fn pause(
        &mut self,
        worker: &mut Worker,
        rest: &[Command],
        spans: &[Span],
    ) -> Option<Box<ParsedInput>> {
        let end = std::mem::replace(&mut self.consumed, rest[0].frame as usize);
        let wait = worker.router().take_barrier_wait().filter(|_| !self.stopped)?;
        Some(Box::new(ParsedInput::new(wait, rest, spans, end)))
    }
}

/// The lists that a command can add its connection to.
pub(super) struct Lists<'a> {
    pub(super) flush: &'a mut Vec<usize>,
    pub(super) parked: &'a mut Vec<usize>,
    pub(super) blocked: &'a mut BlockedClients,
    pub(super) waiting: &'a mut Vec<usize>,
    /// Connections with commands to forward.
    pub(super) forwards: &'a mut Vec<usize>,
    /// Set when a parked connection can continue without an event.
    pub(super) needs_turn: &'a mut bool,
}

impl Lists<'_> {
    /// Sets a connection aside until its command can run again. A blocking command whose client
    /// has gone is ended instead, or it would later pop an element that nobody receives.
    pub(super) fn park(
        &mut self,
        key: usize,
        connection: &mut Connection,
        flow: Flow,
        worker: &Worker,
    ) {
        if connection.peer_ended && connection.session.is_about_to_block() {
            worker.dismiss_peer(&mut connection.session, &mut connection.out);
            connection.closing = true;
            return;
        }
        connection.parked = true;
        connection.parser = Parser::new();
        let is_interrupted = connection.peer_ended && connection.session.interrupt_wait();
        *self.needs_turn |= is_interrupted;
        if flow == Flow::Wait && !is_interrupted {
            self.blocked.add(key, connection);
        } else {
            self.parked.push(key);
        }
    }

    /// Holds the reply that starts at `position` until its record is released, unless that record
    /// is at most `released`.
    #[inline(always)]
    pub(super) fn hold_reply(
        &mut self,
        key: usize,
        connection: &mut Connection,
        position: u64,
        ran: Ran,
        released: Lsn,
        worker: &Worker,
    ) {
        if !worker.executor.is_gated() || connection.out.position() <= position {
            return;
        }
        let depends_on = connection.session.fenced(ran.depends_on());
        if connection.waits(depends_on, released) {
            let lsn = awaited_record(depends_on, &worker.node);
            if let Some(freshness) = &mut connection.session.freshness {
                freshness.awaited = freshness.awaited.max(lsn);
            }
            connection.wait_for(position, lsn, connection.session.write_quorum());
            connection.enlist_if_waiting(key, self.waiting);
        }
        connection.count_reply();
    }
}

impl Turn {
    /// Reads the settings for a new turn.
    pub(super) fn begin(&mut self, settings: &Settings, now_s: u32) {
        let bulk_len_max = settings.proto_max_bulk_len.load(Relaxed);
        self.limits.bulk_len_max = u32::try_from(bulk_len_max).unwrap_or(u32::MAX - 1);
        self.input_max = settings.client_query_buffer_limit.load(Relaxed) as usize;
        self.now_s = now_s;
    }

    /// Reads connections until the scratch buffer is full, and returns how many it handled. Those
    /// that may have more input go into `again`, and those that have ended into `flush`.
    pub(super) fn read(
        &mut self,
        connections: &mut Slab<Connection>,
        ready: &[usize],
        again: &mut Vec<usize>,
        flush: &mut Vec<usize>,
    ) -> usize {
        self.scratch.resize(SCRATCH_BYTES + READ_BYTES, 0);
        let mut taken = 0;
        for &key in ready {
            if self.used >= SCRATCH_BYTES {
                break;
            }
            taken += 1;
            let Some(connection) = connections.get_mut(key) else { continue };
            connection.in_ready_list = false;
            connection.has_unread = connection.is_held();
            if connection.has_unread {
                continue;
            }
            if self.read_one(key, connection) {
                again.push(key);
            } else if connection.closing {
                connection.enlist(key, flush);
            }
        }
        taken
    }

    /// Reads once from a connection. Returns whether there may be more.
    fn read_one(&mut self, key: usize, connection: &mut Connection) -> bool {
        if !connection.input.is_empty() {
            return self.read_more(key, connection);
        }
        let room = &mut self.scratch[self.used..self.used + READ_BYTES];
        match connection.socket.read(room) {
            Ok(0) => hang_up(connection),
            Ok(len) => {
                self.counts.on_read(connection, len);
                let start = self.used;
                self.used += len;
                self.parse(key, connection, Some(start), len);
                return len == READ_BYTES || connection.reads_again();
            }
            Err(error) => return on_read_error(connection, &error),
        }
        false
    }

    /// Reads more of an incomplete frame.
    fn read_more(&mut self, key: usize, connection: &mut Connection) -> bool {
        let Connection { socket, input, want, .. } = connection;
        let read = if input.len() >= READ_BYTES && socket.can_read_into_spare() {
            make_room(input, *want as usize);
            let room = input.capacity() - input.len();
            socket.read_into_spare(input).map(|len| (len, len == room))
        } else {
            // Through the scratch buffer, so that a partial frame allocates only its own length.
            let room = &mut self.scratch[self.used..self.used + READ_BYTES];
            socket.read(room).map(|len| {
                input.extend_from_slice(&room[..len]);
                (len, len == READ_BYTES)
            })
        };
        match read {
            Ok((0, _)) => hang_up(connection),
            Ok((len, full)) => {
                self.counts.on_read(connection, len);
                let total = connection.input.len();
                self.parse(key, connection, None, total);
                return full || connection.reads_again();
            }
            Err(error) => return on_read_error(connection, &error),
        }
        false
    }

    /// Parses the input that a connection kept because a command had to be retried.
    pub(super) fn parse_again(&mut self, key: usize, connection: &mut Connection) {
        connection.session.protocol_error = None;
        let len = connection.input.len();
        self.parse(key, connection, None, len);
    }

    fn parse(
        &mut self,
        key: usize,
        connection: &mut Connection,
        scratch: Option<usize>,
        len: usize,
    ) {
        let (source, before) = (self.sources.len() as u32, self.commands.len());
        let bytes = match scratch {
            Some(start) => &self.scratch[start..start + len],
            None => &connection.input[..len],
        };
        connection.active_s = self.now_s;
        let is_unauthenticated = connection.session.restrictions.has(Restrictions::UNAUTHENTICATED);
        let limits = if is_unauthenticated { &UNAUTHENTICATED_LIMITS } else { &self.limits };
        // Only a parked connection has parsed commands, and it is not read until they have run.
        let restore =
            |it: Box<ParsedInput>| it.restore(source, &mut self.commands, &mut self.spans);
        let is_resumed = connection.parsed.is_some();
        let (mut at, mut stopped) = (connection.parsed.take().map_or(0, restore), false);
        while at < len && !stopped {
            let first = self.spans.len() as u32;
            let parsed = connection.parser.parse(&bytes[at..], limits, &mut self.spans);
            let (consumed, line) = match parsed {
                Ok(Parsed::Command { consumed }) => (consumed, None),
                Ok(Parsed::Inline { consumed, line }) => {
                    self.lines.push(line);
                    (consumed, Some(self.lines.len() as u32 - 1))
                }
                Ok(Parsed::Empty { consumed }) => {
                    connection.session.journal.iter_mut().for_each(|it| it.on_settled());
                    at += consumed;
                    continue;
                }
                Ok(Parsed::Incomplete { want }) => {
                    connection.want = u32::try_from(want).unwrap_or(u32::MAX);
                    break;
                }
                Err(error) => {
                    connection.session.protocol_error = Some(error);
                    break;
                }
            };
            let spans = (first, self.spans.len() as u32);
            self.commands.push(Command { source, frame: at as u32, spans, line });
            at += consumed;
            // The requests after AUTH are parsed under the limits of an authenticated client.
            stopped = is_unauthenticated && at < len;
        }
        connection.session.is_pipelined = self.commands.len() > before + 1;
        let commands = before..self.commands.len();
        self.sources.push(Source {
            connection: key,
            scratch,
            len,
            consumed: at,
            commands,
            stopped,
            is_resumed,
        });
    }

    /// Runs the parsed commands.
    pub(super) fn run(
        &mut self,
        worker: &mut Worker,
        connections: &mut Slab<Connection>,
        mut lists: Lists<'_>,
    ) {
        let mut prepared = [Prepared::default(); PREFETCH];
        // A reply does not wait for a record that is already released. A lease must be checked
        // after the command has run, so under a lease every reply waits.
        let asks = worker.executor.is_gated() && !worker.executor.is_leased();
        let released = if asks { worker.replica.released() } else { Lsn::ZERO };
        let mut done = 0;
        worker.set_in_batch(true);
        while let Some(Range { start, end }) = self.next_group(done, connections) {
            self.prefetch(worker, connections, start..end, &mut prepared);
            for (at, (command, prepared)) in
                (start..).zip(self.commands[start..end].iter().zip(&prepared))
            {
                let source = &mut self.sources[command.source as usize];
                let Some(connection) = connections.get_mut(source.connection) else { continue };
                if connection.is_held() {
                    continue;
                }
                if connection.exceeds_congestion_bound() {
                    connection.congested = true;
                    connection.parser = Parser::new();
                    source.consumed = command.frame as usize;
                    continue;
                }
                let is_tracking = connection.session.is_tracking();
                if is_tracking {
                    connection.write_queued_invalidations(&worker.node);
                }
                let bytes =
                    bytes_of(command, source, &self.scratch, &self.lines, &connection.input);
                let args = args_of(command, bytes, &self.spans);
                let position = connection.out.position();
                let is_queued = connection.is_forwarding() && worker.replica.topology().merges();
                let Connection { session, out, upstream, .. } = connection;
                let ran = match upstream {
                    _ if is_tracking => worker.run_tracked(session, args, prepared, out),
                    Some(upstream) if is_queued => upstream.run(worker, session, args, prepared),
                    _ => worker.run(session, args, prepared, out),
                };
                forward::count_command(session, ran.flow, out, position);
                match ran.flow {
                    Flow::Continue if is_queued && !is_tracking => {}
                    Flow::Continue => {
                        worker.stats.note_sizes(session, prepared, args, out.position() - position);
                    }
                    Flow::Close => connection.closing = true,
                    Flow::Forward => {
                        if forward::enqueue(session, upstream, args, worker) {
                            lists.forwards.push(source.connection);
                        }
                    }
                    Flow::Retry | Flow::Wait => {
                        let rest = &self.commands[at..source.commands.end];
                        connection.parsed = source.pause(worker, rest, &self.spans);
                        lists.park(source.connection, connection, ran.flow, worker);
                    }
                }

                lists.hold_reply(source.connection, connection, position, ran, released, worker);
            }
            done = end;
        }
        worker.set_in_batch(false);
        self.finish(worker.now_ms(), connections, &mut lists);
    }

    /// The commands from `start` on that are prefetched together. A command that is likely to wait
    /// for a read barrier goes alone, because the rest of its pipeline would wait too.
    #[inline]
    fn next_group(
        &mut self,
        mut start: usize,
        connections: &Slab<Connection>,
    ) -> Option<Range<usize>> {
        let last = self.commands[..start].last().map(|it| &self.sources[it.source as usize]);
        if let Some(last) = last.filter(|it| !it.is_resumed) {
            let connection = connections.get(last.connection);
            self.expects_barrier = connection.is_some_and(|it| it.parsed.is_some());
        }
        loop {
            let source = &self.sources[self.commands.get(start)?.source as usize];
            if connections.get(source.connection).is_some_and(|it| !it.is_held()) {
                let is_new = start == source.commands.start && !source.is_resumed;
                let len = if is_new && self.expects_barrier { 1 } else { PREFETCH };
                return Some(start..self.commands.len().min(start + len));
            }
            start = source.commands.end;
        }
    }

    /// Looks up a batch of commands, prefetches their keys and starts their timer.
    fn prefetch(
        &self,
        worker: &mut Worker,
        connections: &Slab<Connection>,
        range: Range<usize>,
        prepared: &mut [Prepared; PREFETCH],
    ) {
        for (command, prepared) in self.commands[range.clone()].iter().zip(&mut *prepared) {
            let source = &self.sources[command.source as usize];
            let connection = connections.get(source.connection).filter(|it| !it.is_held());
            let Some(connection) = connection else {
                *prepared = Prepared::default();
                continue;
            };
            let bytes = bytes_of(command, source, &self.scratch, &self.lines, &connection.input);
            let args = args_of(command, bytes, &self.spans);
            *prepared = worker.prepare(&connection.session, args);
        }
        worker.prefetch::<PREFETCH>(&prepared[..range.len()], &epoch::pin());
        worker.begin_commands();
    }

    /// Keeps the unconsumed input of each source, and lists the connections that have output.
    fn finish(&mut self, now_ms: u64, connections: &mut Slab<Connection>, lists: &mut Lists<'_>) {
        for source in self.sources.drain(..) {
            let Some(connection) = connections.get_mut(source.connection) else { continue };
            keep_rest(&source, &self.scratch, connection);
            if connection.parked {
                pin_blocked_read(connection, &self.limits);
            }
            connection.session.publish(now_ms);
            let parsed = &self.commands[source.commands];
            let done = parsed.partition_point(|it| (it.frame as usize) < source.consumed);
            connection.session.record.commands.add(done as i64);
            if connection.input.len() > self.input_max {
                tracing::warn!(
                    "closing client {}: {} bytes of requests exceed client-query-buffer-limit",
                    connection.session.address.id,
                    connection.input.len()
                );
                self.counts.overflows += 1;
                connection.abort();
            }
            if source.stopped && !connection.is_held() {
                connection.parked = true;
                lists.parked.push(source.connection);
                *lists.needs_turn = true;
            }
            if let Some(error) = connection.session.protocol_error
                && !connection.is_held()
            {
                if connection.is_forwarding() {
                    // The error is reported after the outstanding replies.
                    connection.parked = true;
                    connection.parser = Parser::new();
                    lists.parked.push(source.connection);
                    continue;
                }
                let text = format!("ERR {error}");
                Reply::new(&mut connection.out, connection.session.protocol).error(&text);
                connection.closing = true;
            }
            if !connection.out.is_empty() || connection.closing {
                connection.enlist(source.connection, lists.flush);
            }
        }
        self.commands.clear();
        self.spans.clear();
        self.spans.shrink_to(SPANS_KEPT);
        self.lines.clear();
        self.used = 0;
    }
}

/// Keeps the bytes that have not run in the connection's input.
fn keep_rest(source: &Source, scratch: &[u8], connection: &mut Connection) {
    match source.scratch {
        _ if connection.closing => connection.input = Vec::new(),
        Some(start) if source.consumed < source.len => {
            let rest = &scratch[start + source.consumed..start + source.len];
            connection.input.extend_from_slice(rest);
        }
        Some(_) => {}
        None if source.consumed == connection.input.len() => connection.input = Vec::new(),
        None => {
            connection.input.drain(..source.consumed);
        }
    }
}

/// Replaces a read that has just blocked, at the start of the input, with its pinned form.
fn pin_blocked_read(connection: &mut Connection, limits: &Limits) {
    if let Some(waiting) = &mut connection.session.waiting
        && std::mem::take(&mut waiting.replaces_input)
        && let Some(waiter) = &waiting.waiter
        && let Ok(Parsed::Command { consumed } | Parsed::Inline { consumed, .. }) =
            Parser::new().parse(&connection.input, limits, &mut Vec::new())
    {
        let mut frame = Vec::new();
        forward::put_command(&mut frame, waiter.request.args());
        connection.input.splice(..consumed, frame);
        connection.parsed = None;
    }
}

/// Grows `input` for the frame at its start: to its full length once enough of it has arrived, and
/// otherwise by doubling.
fn make_room(input: &mut Vec<u8>, want: usize) {
    if input.capacity() - input.len() >= READ_BYTES / 2 {
        return;
    }
    let missing = want.saturating_sub(input.len());
    if missing > 0 && input.len() >= want / TRUSTED_PART {
        input.reserve_exact(missing + READ_BYTES);
    } else {
        input.reserve(READ_BYTES);
    }
}

fn bytes_of<'a>(
    command: &Command,
    source: &Source,
    scratch: &'a [u8],
    lines: &'a [Vec<u8>],
    input: &'a [u8],
) -> &'a [u8] {
    match (command.line, source.scratch) {
        (Some(line), _) => &lines[line as usize],
        (None, Some(start)) => &scratch[start + command.frame as usize..],
        (None, None) => &input[command.frame as usize..],
    }
}

fn args_of<'a>(command: &Command, bytes: &'a [u8], spans: &'a [Span]) -> Args<'a> {
    Args::new(bytes, &spans[command.spans.0 as usize..command.spans.1 as usize])
}

/// Closes the connection once its remaining output has been sent.
fn hang_up(connection: &mut Connection) {
    connection.closing = true;
}

/// Handles a read error, and returns whether to retry the read.
fn on_read_error(connection: &mut Connection, error: &std::io::Error) -> bool {
    match error.kind() {
        ErrorKind::WouldBlock => false,
        ErrorKind::Interrupted => true,
        _ => {
            hang_up(connection);
            false
        }
    }
}
