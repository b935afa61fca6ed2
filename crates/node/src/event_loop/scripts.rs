//! Runs the scripts that need the exclusive gate, after the turn's other commands.
//!
//! While such a script runs, its worker and its session are outside the event loop, and a standby
//! worker takes their place. If the script becomes busy, it calls back into the loop, which then
//! answers BUSY, SCRIPT KILL and SHUTDOWN on this thread's other connections.
//!
//! Invariant: the script's connection is neither read from nor closed until its session is back.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_wire::Args;
use trefoil_wire::resp::{Parsed, Parser, ReplyBuf};

use super::turn::Lists;
use super::{EventLoop, forward};
use crate::mail::Mail;
use crate::session::{Restrictions, Session};
use crate::worker::{Flow, Ran, Supervision, Supervisor, Worker};

pub(super) struct Scripts {
    standby: Option<Box<Worker>>,
    /// The connection whose session is out of the loop.
    pub(super) running: Option<usize>,
    /// Mail that arrived meanwhile. It may concern that session or the real worker.
    pub(super) held_mail: Vec<Mail>,
}

impl Scripts {
    pub(super) fn new(worker: &mut Worker) -> Scripts {
        Scripts {
            standby: Some(Box::new(worker.enable_supervision())),
            running: None,
            held_mail: Vec::new(),
        }
    }
}

impl EventLoop {
    pub(super) fn run_deferred_scripts(&mut self) {
        let mut deferred = self.worker.take_deferred();
        if deferred.is_empty() {
            return;
        }
        self.mark_ready();
        deferred.sort_unstable();
        deferred.dedup();
        self.parked.retain(|&key| {
            deferred.binary_search_by_key(&key, |address| address.slot as usize).is_err()
        });
        let mut worker = self.scripts.standby.take().expect("scripts do not nest");
        std::mem::swap(&mut self.worker, &mut *worker);
        let mut has_run = false;
        for address in deferred {
            let key = address.slot as usize;
            if self.connections.get(key).is_some_and(|it| it.session.address == address) {
                has_run |= self.run_buffered(&mut worker, key);
            }
        }
        std::mem::swap(&mut self.worker, &mut *worker);
        self.scripts.standby = Some(worker);
        for mail in std::mem::take(&mut self.scripts.held_mail) {
            self.on_mail(mail);
        }
        if has_run {
            // Commands that waited for the gate run before another worker can claim it again.
            self.run_parked();
            self.needs_turn |= !self.worker.take_deferred().is_empty();
        }
    }

    /// Runs a parked connection's complete requests and parks it again. Returns whether any ran.
    fn run_buffered(&mut self, worker: &mut Worker, key: usize) -> bool {
        debug_assert!(self.connections[key].parked, "a script's connection must not be read");
        let mut input = std::mem::take(&mut self.connections[key].input);
        let (mut at, mut flow) = (0, Flow::Retry);
        let (mut spans, mut reply) = (Vec::new(), ReplyBuf::new());
        while at < input.len()
            && !self.connections[key].closing
            && !self.connections[key].exceeds_congestion_bound()
        {
            spans.clear();
            let (consumed, line) =
                match Parser::new().parse(&input[at..], &self.turn.limits, &mut spans) {
                    Ok(Parsed::Command { consumed }) => (consumed, None),
                    Ok(Parsed::Inline { consumed, line }) => (consumed, Some(line)),
                    _ => break,
                };
            let args = Args::new(line.as_deref().unwrap_or(&input[at..]), &spans);
            let ran = self.run_detached(worker, key, args, &mut reply);
            self.deliver_reply(worker, key, ran, &mut reply);
            let connection = &mut self.connections[key];
            match ran.flow {
                Flow::Continue => {}
                Flow::Close => connection.closing = true,
                Flow::Forward => {
                    if forward::enqueue(
                        &mut connection.session,
                        &mut connection.upstream,
                        args,
                        worker,
                    ) {
                        self.upstreams.touched.push(key);
                    }
                }
                Flow::Retry | Flow::Wait => {
                    flow = ran.flow;
                    break;
                }
            }
            at += consumed;
        }
        input.drain(..at);
        let (connections, mut lists) = self.split_lists();
        let connection = &mut connections[key];
        connection.input = input;
        connection.parsed = None;
        lists.park(key, connection, flow, worker);
        connection.enlist(key, lists.flush);
        at > 0
    }

    fn run_detached(
        &mut self,
        worker: &mut Worker,
        key: usize,
        args: Args<'_>,
        reply: &mut ReplyBuf,
    ) -> Ran {
        self.connections[key].write_queued_invalidations(&worker.node);
        let slot = &mut self.connections[key].session;
        let placeholder = Session::new(Arc::clone(&slot.record), Restrictions::default());
        let mut session = std::mem::replace(slot, placeholder);
        self.scripts.running = Some(key);
        let ran = worker.run_supervised(&mut session, args, reply, self);
        self.scripts.running = None;
        // After a slow script, the time at which the turn began would make new keys expire early.
        worker.set_now_ms(self.environment.wall_ms());
        self.connections[key].session = session;
        ran
    }

    fn deliver_reply(&mut self, worker: &Worker, key: usize, ran: Ran, reply: &mut ReplyBuf) {
        let (connections, mut lists) = self.split_lists();
        let connection = &mut connections[key];
        let position = connection.out.position();
        while !reply.is_empty() {
            let piece = reply.next_slice(reply.position());
            connection.out.extend(piece);
            reply.advance(piece.len());
        }
        forward::count_command(&mut connection.session, ran.flow, &connection.out, position);
        lists.hold_reply(key, connection, position, ran, Lsn::ZERO, worker);
    }

    fn split_lists(&mut self) -> (&mut slab::Slab<super::Connection>, Lists<'_>) {
        let lists = Lists {
            flush: &mut self.flush,
            parked: &mut self.parked,
            blocked: &mut self.blocked,
            waiting: &mut self.waiting,
            forwards: &mut self.upstreams.touched,
            needs_turn: &mut self.needs_turn,
        };
        (&mut self.connections, lists)
    }
}

impl Supervisor for EventLoop {
    fn keep_links_open(&mut self) {
        if self.links.queue_heartbeats(self.environment.monotonic_ms()) {
            self.links.write();
        }
    }

    fn serve_clients(&mut self) -> Supervision {
        for event in self.environment.poll() {
            self.on_event(event);
        }
        self.read_links();
        self.worker.begin_turn(self.environment.wall_ms());
        self.run_parked();
        self.run_ready();
        let _wake = self.worker.end_turn();
        self.plan_log_write(false);
        self.receive();
        self.flush();
        self.mark_ready();
        if self.is_stopping() { Supervision::Stop } else { Supervision::Continue }
    }

    fn exit(&mut self) -> ! {
        tracing::warn!("exiting while a script is running; all of its writes are discarded");
        self.environment.exit()
    }
}
