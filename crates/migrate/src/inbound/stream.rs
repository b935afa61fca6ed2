//! Applies the source's command stream, and acknowledges what Trefoil has committed.

use std::collections::VecDeque;
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_commands::Events;
use trefoil_replica::export::redis_links::{LinkPhase, Position, Progress};
use trefoil_replica::feed::outbox::Kind;

use super::POLL;
use super::cluster::Part;
use super::ingest::Ingest;
use crate::clock::wall_ms;
use crate::command::{Command, CommandParser};
use crate::error::Fault;
use crate::files::Event;
use crate::link::{HEARTBEAT, Link, TIMEOUT};
use crate::replay::handler;

const COMMIT_POLL: Duration = Duration::from_millis(2);
/// Bounds the time for which a batch of small writes holds the gate.
const BATCH_TRANSACTIONS_MAX: usize = 1_000;

/// Runs until the link fails.
pub(super) fn run(
    ingest: &mut Ingest<'_>,
    link: &mut Link,
    mut position: Position,
) -> Result<(), Fault> {
    let replica = &*ingest.context.replica;
    let mut parser = CommandParser::default();
    parser.db = position.db;
    link.window.offset = position.offset;
    let last_lsn = || replica.keyspace.sequencer().last_lsn();
    let (mut uncommitted, mut committed) = (VecDeque::from([(last_lsn(), position.offset)]), 0);
    ingest.report(|status| status.enter(LinkPhase::Streaming));
    loop {
        let has_more = apply_batch(ingest, link, &mut parser, &mut position)?;
        if uncommitted.back().map_or(committed, |&(_, offset)| offset) < position.offset {
            uncommitted.push_back((last_lsn(), position.offset));
        }
        let released = replica
            .released_in(ingest.role_generation, None)
            .unwrap_or(Lsn::ZERO)
            .min(replica.acknowledged());
        // Each advance is acknowledged, which also answers REPLCONF GETACK.
        let mut is_due = link.sent_at.elapsed() >= HEARTBEAT;
        while let Some((_, offset)) = uncommitted.pop_front_if(|(lsn, _)| *lsn <= released) {
            (committed, is_due) = (offset, true);
        }
        ingest.report(|status| {
            status.committed_offset = committed;
            status.received_offset = link.window.offset + link.window.unread().len() as u64;
            status.received_ms =
                wall_ms().saturating_sub(link.received_at.elapsed().as_millis() as u64);
        });
        // A source without further writes sends nothing that would show the link to work again.
        if ingest.report(|status| status.lag_bytes()) == Some(0) {
            ingest.set_stopped(false)?;
            ingest.release();
        }
        if is_due {
            link.send_command(&[b"REPLCONF", b"ACK", committed.to_string().as_bytes()])?;
        }
        ingest.check_current()?;
        if !has_more {
            link.receive(if uncommitted.is_empty() { POLL } else { COMMIT_POLL }, TIMEOUT)?;
        }
    }
}

/// Applies received transactions. Returns whether more may be buffered.
fn apply_batch(
    ingest: &mut Ingest<'_>,
    link: &mut Link,
    parser: &mut CommandParser,
    position: &mut Position,
) -> Result<bool, Fault> {
    let mut count = 0;
    let result = loop {
        if ingest.is_full() || count == BATCH_TRANSACTIONS_MAX {
            break Ok(true);
        }
        let mut commands = match parser.next(&mut link.window) {
            Ok(Some(commands)) => commands,
            other => break other.map(|_| false),
        };
        if !ingest.is_open() {
            ingest.replayer.skips.configure(&ingest.context.replica.settings);
            ingest.store(Progress::Unknown)?;
        }
        commands.retain(|command| ingest.part.is_none_or(|part| part.concerns(command)));
        let logged = ingest.replayer.writer.log.len();
        if let Some(part) = ingest.part.filter(|_| commands.iter().any(Part::is_sweeping)) {
            part.apply_sweeping(ingest, &commands)?;
        } else {
            match ingest.replayer.apply(Event::Transaction(&commands)) {
                Ok(()) => publish(ingest, &commands, logged),
                Err(fault) if ingest.replayer.writer.log.len() == logged => break Err(fault),
                // No position describes a transaction that was applied in part.
                Err(fault) => return Err(fault),
            }
        }
        (position.offset, position.db) = (link.window.offset, parser.db);
        count += 1;
    };
    if ingest.is_open() {
        ingest.store(Progress::At(position))?;
        ingest.set_stopped(result.is_err())?;
        ingest.release();
    }
    result
}

/// Delivers a transaction's keyspace notifications and messages.
fn publish(ingest: &Ingest<'_>, commands: &[Command], logged: usize) {
    ingest.notify(logged, || match commands {
        [only] => handler(only).map(|it| it.spec.events(only.args())).unwrap_or_default(),
        _ => Events::default(),
    });
    for command in commands {
        for (name, kind) in [("publish", Kind::Plain), ("spublish", Kind::Shard)] {
            if let (true, Some(channel), Some(payload)) =
                (command.is(0, name), command.arg(1), command.arg(2))
            {
                ingest.context.replica.tell(kind, channel, payload);
            }
        }
    }
}
