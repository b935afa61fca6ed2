//! Streams the log to one Redis replica and reads its acknowledgements.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use trefoil_clock::Lsn;
use trefoil_commands::parse_u64;
use trefoil_replica::storage::wal::LogPin;
use trefoil_wire::resp::client::encode_command;

use super::Client;
use super::history::{Checkpoint, History};
use super::tail::Tail;
use super::translate::Translator;
use crate::clock::wall_ms;
use crate::command::CommandParser;
use crate::context::Context;
use crate::link::{HEARTBEAT, TIMEOUT};

const IDLE_POLL: Duration = Duration::from_millis(2);
const ACK_LEN_MAX: usize = 4_096;
const UNACKNOWLEDGED_MAX: usize = 10_000;

pub(super) struct Feed<'a> {
    pub(super) context: &'a Context,
    pub(super) client: &'a mut Client,
    pub(super) tail: Tail<'a>,
    pub(super) translator: Translator,
    pub(super) history: Arc<History>,
    pub(super) pin: LogPin,
}

impl Feed<'_> {
    /// Produces the stream from `offset`, and sends it from `resume_at`, until the link fails.
    pub(super) fn run(mut self, mut offset: u64, resume_at: u64) -> io::Result<()> {
        let replica = &*self.context.replica;
        let mut unacknowledged = VecDeque::from([(offset, self.tail.position())]);
        let (mut pinged_at, mut read_bytes) = (Instant::now(), replica.log.bytes_logged());
        loop {
            let mut out = Vec::new();
            let read = self
                .tail
                .read(Lsn(u64::MAX), |_, effects| self.translator.record(effects, &mut out))?;
            let lsn = self.tail.position();
            self.pin.advance(lsn);
            read_bytes = if read == 0 { replica.log.bytes_logged() } else { read_bytes + read };
            let pings = offset >= resume_at && pinged_at.elapsed() >= HEARTBEAT;
            if pings {
                pinged_at = Instant::now();
                encode_command(&mut out, &[b"PING"]);
                self.history.add(Checkpoint {
                    offset: offset + out.len() as u64,
                    lsn,
                    state: self.translator.state,
                });
            }
            let known = out.len().min(resume_at.saturating_sub(offset) as usize);
            offset += out.len() as u64;
            if known < out.len() {
                self.history.extend_to(offset);
                self.send(&out[known..], &mut unacknowledged, read_bytes)?;
            }
            if read > 0 {
                unacknowledged.truncate(UNACKNOWLEDGED_MAX);
                unacknowledged.push_back((offset, lsn));
            }
            if read == 0 || pings {
                self.receive(&mut unacknowledged, read_bytes)?;
            }
        }
    }

    /// A replica reads nothing while it loads the RDB, so this waits for as long as it sends
    /// keepalives.
    fn send(
        &mut self,
        mut bytes: &[u8],
        unacknowledged: &mut VecDeque<(u64, Lsn)>,
        read_bytes: u64,
    ) -> io::Result<()> {
        while !self.client.link.try_send(&mut bytes)? {
            self.receive(unacknowledged, read_bytes)?;
            let link = &self.client.link;
            if link.sent_at.max(link.received_at).elapsed() >= TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    }

    /// Waits briefly for acknowledgements, and fails if the replica may not stay connected.
    fn receive(
        &mut self,
        unacknowledged: &mut VecDeque<(u64, Lsn)>,
        read_bytes: u64,
    ) -> io::Result<()> {
        let (replica, client) = (&self.context.replica, &mut *self.client);
        self.tail.log.check_current()?;
        if !(client.is_authorized)() {
            return Err(io::Error::other("it was killed, or its user has lost access"));
        }
        if replica.log.bytes_logged().saturating_sub(read_bytes)
            > replica.settings.replication.max_retained_log.load(Relaxed)
        {
            return Err(io::Error::other("it lags by more than max-retained-log"));
        }
        // A client of SYNC sends no acknowledgements.
        client.link.receive(
            IDLE_POLL,
            if client.handshake.is_psync() { TIMEOUT } else { Duration::MAX },
        )?;
        while let Some(commands) =
            CommandParser::default().next(&mut client.link.window).map_err(io::Error::other)?
        {
            let offset =
                commands.first().filter(|it| it.is(1, "ack")).and_then(|it| parse_u64(it.arg(2)?));
            if let (Some(offset), Some(row)) =
                (offset, replica.redis.replicas().get_mut(&client.id))
            {
                row.received_ms = wall_ms();
                while let Some((_, lsn)) = unacknowledged.pop_front_if(|(end, _)| *end <= offset) {
                    row.acknowledged = Some(lsn);
                }
            }
        }
        if client.link.window.unread().len() > ACK_LEN_MAX {
            return Err(io::Error::other("it sent an overlong command"));
        }
        Ok(())
    }
}
