//! Admission: whether this node can take a command's writes now.
//!
//! A pause, a log backlog and lagging eviction delay a command. A failing log, one that has stalled
//! for `ack-timeout`, and full memory refuse it. A script or ONCE may turn out to write nothing, so
//! it is refused only at its first write ([`Executor::check_first_write`]).
//!
//! The router has already decided that the command belongs on this node.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{CommandError, Flags, Traits};
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::Held;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::memory::Room;
use super::{Executor, Permit, UNPUBLISHED_MAX};
use crate::session::Session;
use crate::table::Entry;

/// What a command is about to do.
#[derive(Clone, Copy)]
pub(crate) struct Intent {
    pub(crate) writes: Writes,
    pub(crate) memory: Memory,
    /// The id of the connection, which counts as blocked while a pause holds it.
    pub(crate) client: Option<u64>,
}

/// What a command changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Writes {
    /// It only reads, although it may delete the expired keys that it finds.
    Nothing,
    /// It is a transaction that publishes messages and changes no key.
    Messages,
    /// It runs a script that may write.
    Perhaps,
    /// It is ONCE, which writes unless its reply is stored already.
    UnlessRepeated,
    /// It changes keys.
    Keys,
    /// It changes replicated settings. Operators need those on a slow disk too, so it does not wait
    /// for the log's backlog.
    Catalog,
    /// Like `Catalog`, for a change that releases log. It must run on a full disk too.
    Release,
}

/// How `maxmemory` applies to a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Memory {
    /// Not at all.
    Ignored,
    /// Keys are evicted first, but it runs in any case.
    Evicts,
    /// It waits for eviction, and is refused if nothing can be evicted.
    Required,
    /// Like `Required`, but the refusal is left to its first write.
    RequiredToWrite,
    /// It is refused if memory is full, and evicts nothing.
    RequiredWithoutEviction,
}

/// Why a command does not run now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Denial {
    /// It has done nothing, and is routed again when the worker is woken.
    Wait,
    Refused(Obstacle),
}

/// Why a write fails; see [`Executor::error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    NotLeader,
    LogFailing,
    /// A write or sync of the log hangs.
    LogStalled,
    /// There are too few followers, because the leader is an interim one.
    NoLeader,
    TooFewFollowers,
    OutOfMemory,
    /// The data has moved to another cluster.
    Fenced,
}

impl From<Obstacle> for Denial {
    fn from(obstacle: Obstacle) -> Denial {
        Denial::Refused(obstacle)
    }
}

/// Proof that a command was admitted in this turn. [`Executor::lock`] needs it.
#[derive(Clone, Copy)]
pub(crate) struct Admission {
    pub(super) intent: Intent,
    pub(super) turn: u32,
    pub(super) is_following: bool,
    /// Whether memory is full. It is unknown if the worker was outside the gate.
    pub(super) is_out_of_memory: Option<bool>,
    /// Set if the first write of a script has to be refused for this reason.
    pub(super) lack_of_followers: Option<Obstacle>,
}

impl Admission {
    /// Whether the first write of a script would be refused for lack of followers.
    pub(crate) fn lacks_followers(&self) -> bool {
        self.lack_of_followers.is_some()
    }
}

impl Intent {
    /// The intent of a data command that has started earlier, and only installs its result.
    #[inline]
    pub(crate) fn to_complete(entry: &Entry, client: u64) -> Intent {
        let writes =
            if entry.spec.flags.has(Flags::WRITE) { Writes::Keys } else { Writes::Nothing };
        Intent { writes, memory: Memory::Ignored, client: Some(client) }
    }
}

impl Executor {
    /// The intent of a data command.
    #[inline]
    pub(crate) fn intent_of(&self, entry: &Entry, args: Args<'_>, client: u64) -> Intent {
        let memory = if entry.has(Traits::APPENDS_CHANGES) {
            self.memory_for_changes(args)
        } else if entry.spec.flags.has(Flags::DENYOOM) {
            Memory::Required
        } else {
            Memory::Evicts
        };
        Intent { memory, ..Intent::to_complete(entry, client) }
    }

    /// Decides whether a command may go on to take its locks.
    #[inline(always)]
    pub(crate) fn admit(&mut self, intent: Intent) -> Result<Admission, Denial> {
        self.admit_for(None, intent)
    }

    /// Like [`Executor::admit`]. The session decides how long the command waits for a stalled log.
    #[inline(always)]
    pub(crate) fn admit_for(
        &mut self,
        session: Option<&Session>,
        intent: Intent,
    ) -> Result<Admission, Denial> {
        match intent.writes {
            Writes::Catalog => self.check_can_commit()?,
            Writes::Release if self.replica.log.is_displaced() => self.check_can_commit()?,
            Writes::Release => self.check_can_replicate()?,
            _ => {}
        }
        self.check_pause(intent)?;
        if matches!(intent.writes, Writes::Perhaps | Writes::UnlessRepeated | Writes::Keys) {
            self.check_fence(intent)?;
            if self.writer.log.len() > UNPUBLISHED_MAX {
                self.publish();
            }
            if self.belongs_on_leader(intent.writes) {
                return Err(Denial::Wait);
            }
            if self.has_log_backlog() {
                self.await_log(session, intent.writes)?;
            }
            if intent.writes == Writes::Keys {
                self.check_log()?;
            }
        }
        let is_out_of_memory =
            if self.gate.is_inside() { Some(self.check_room(intent.memory)?) } else { None };
        let lack_of_followers =
            if intent.writes == Writes::Perhaps { self.check_followers().err() } else { None };
        let (turn, is_following) = (self.turn, self.is_following());
        Ok(Admission { intent, turn, is_following, is_out_of_memory, lack_of_followers })
    }

    /// Decides on the first write of a script or ONCE. `grows` says whether it needs memory. Later
    /// writes are never refused, which would leave the work half done.
    pub(super) fn check_first_write(&self, permit: &Permit, grows: bool) -> Result<(), Obstacle> {
        if self.is_following() || self.replica.follows_redis() {
            return Err(Obstacle::NotLeader);
        }
        self.check_log()?;
        self.check_stall()?;
        permit.lack_of_followers.map_or(Ok(()), Err)?;
        if grows && permit.is_out_of_memory { Err(Obstacle::OutOfMemory) } else { Ok(()) }
    }

    /// Whether this node leads, and has the log and the followers to commit a record.
    #[cold]
    pub(super) fn check_can_commit(&self) -> Result<(), Obstacle> {
        self.check_log()?;
        self.check_can_replicate()
    }

    #[cold]
    fn check_can_replicate(&self) -> Result<(), Obstacle> {
        if self.is_following() {
            return Err(Obstacle::NotLeader);
        }
        self.check_followers().map_err(|_| Obstacle::TooFewFollowers)
    }

    #[inline(always)]
    pub(super) fn check_pause(&self, intent: Intent) -> Result<(), Denial> {
        match self.replica.held(self.writer.now_ms) {
            Some(held) if held == Held::All || intent.writes != Writes::Nothing => {
                intent.client.into_iter().for_each(|client| self.replica.note_held(client));
                Err(Denial::Wait)
            }
            _ => Ok(()),
        }
    }

    /// Stops a write that was routed before the fence. A running transaction is not stopped.
    #[inline]
    pub(super) fn check_fence(&self, intent: Intent) -> Result<(), Denial> {
        let is_barred = self.replica.is_fenced()
            && self.nested.is_none()
            && !matches!(intent.writes, Writes::Nothing | Writes::Catalog | Writes::Release);
        if is_barred { Err(Obstacle::Fenced.into()) } else { Ok(()) }
    }

    /// Fails while the disk is full or failing.
    #[inline]
    pub(crate) fn check_log(&self) -> Result<(), Obstacle> {
        match self.replica.log.health() {
            LogHealth::Writing => Ok(()),
            LogHealth::Refusing | LogHealth::Stalled => Err(Obstacle::LogFailing),
        }
    }

    /// Fails once the log has stalled for `ack-timeout`. The time is the log's and not a command's,
    /// so a pipeline waits once, and later clients do not pile up.
    fn check_stall(&self) -> Result<(), Obstacle> {
        let timeout_ms = self.replica.settings.freshness.ack_timeout_ms.load(Relaxed);
        let is_over = (1..=self.replica.log.stalled_ms()).contains(&timeout_ms);
        if is_over && self.has_log_backlog() { Err(Obstacle::LogStalled) } else { Ok(()) }
    }

    /// Delays or refuses a command while the log holds writes back. It passes one that will be
    /// refused at its first write.
    #[cold]
    fn await_log(&self, session: Option<&Session>, writes: Writes) -> Result<(), Denial> {
        // A short hold is only backpressure, so it spares a client that closes without reading.
        if self.replica.log.is_stalled() && session.is_some_and(|it| it.has_given_up(self.now_ms()))
        {
            return Err(Obstacle::LogStalled.into());
        }
        let waits_out = session.is_some_and(|it| it.waits_out_outages(&self.node));
        match self.check_log().and_then(|()| self.check_stall()) {
            Ok(()) => Err(Denial::Wait),
            Err(Obstacle::LogStalled) if waits_out => Err(Denial::Wait),
            Err(obstacle) if writes == Writes::Keys => Err(obstacle.into()),
            Err(_) => Ok(()),
        }
    }

    #[inline]
    fn has_log_backlog(&self) -> bool {
        self.replica.log.holds_writes()
    }

    /// Fails if this leader has too few followers for writes.
    pub(crate) fn check_followers(&self) -> Result<(), Obstacle> {
        match self.replica.replication.is_blocked() {
            false => Ok(()),
            true if self.replica.control_plane.is_interim() => Err(Obstacle::NoLeader),
            true => Err(Obstacle::TooFewFollowers),
        }
    }

    /// Fails if `maxmemory` is exceeded and nothing can be evicted.
    pub(crate) fn check_memory(&mut self) -> Result<(), Obstacle> {
        if self.room() == Room::None { Err(Obstacle::OutOfMemory) } else { Ok(()) }
    }

    /// Evicts what the policy allows. Returns whether a later write must be refused.
    #[inline(always)]
    pub(super) fn check_room(&mut self, memory: Memory) -> Result<bool, Denial> {
        let limit = self.replica.settings.data_limit();
        let room = match memory {
            _ if limit == 0 => return Ok(false),
            Memory::Ignored => Room::Enough,
            Memory::RequiredWithoutEviction => self.room_without_eviction(limit),
            Memory::Evicts | Memory::Required | Memory::RequiredToWrite => self.make_room(limit),
        };
        match (room, memory) {
            (Room::Enough, _) | (_, Memory::Evicts) => Ok(false),
            (Room::Soon, _) => Err(Denial::Wait),
            (Room::None, Memory::RequiredToWrite) => Ok(true),
            (Room::None, _) => Err(Obstacle::OutOfMemory.into()),
        }
    }

    /// Whether the node has lost leadership since the command was routed. A follower that forwards
    /// no writes runs a script until it tries to write.
    #[inline]
    fn belongs_on_leader(&self, writes: Writes) -> bool {
        let forwards =
            || self.replica.settings.freshness.follower_writes() == FollowerWrites::Forward;
        self.is_following() && (writes != Writes::Perhaps || forwards())
    }

    /// Whether expiry and eviction have to stop, because a client's write would wait or fail.
    pub(super) fn holds_background_writes(&self) -> bool {
        self.has_log_backlog()
            || self.check_log().is_err()
            || self.replica.held(self.writer.now_ms).is_some()
    }

    /// The error reply for an obstacle.
    #[cold]
    pub(crate) fn error(&self, obstacle: Obstacle) -> CommandError {
        CommandError::Refused(match obstacle {
            Obstacle::NotLeader => Refusal::ReadOnly,
            Obstacle::LogFailing if self.replica.log.is_displaced() => Refusal::DirectoryReplaced,
            Obstacle::LogFailing => Refusal::LogFailing,
            Obstacle::LogStalled => Refusal::LogStalled,
            Obstacle::NoLeader => Refusal::NoLeader,
            Obstacle::TooFewFollowers => Refusal::TooFewFollowers,
            Obstacle::Fenced => match self.replica.fence() {
                Some(fence) => return fence.error().into(),
                None => Refusal::ReadOnly,
            },
            Obstacle::OutOfMemory => return self.out_of_memory_error(),
        })
    }
}
