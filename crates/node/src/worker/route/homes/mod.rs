//! Routing of homed keys: a command runs in the region that is the home of its keys. An
//! ordered command on keys without a rule runs in the [`default`] home.
//!
//! The client's own node or proxy sends it straight to that region's leader. No other node forwards
//! it again, so one log decides whether it has run.

mod default;
mod errors;
mod majority;
mod transaction;

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::RegionId;
use trefoil_commands::types::may_block;
use trefoil_commands::{Flags, RouteClass, Traits, WriteKind};
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::topology::Mode;
use trefoil_replication::multi_leader::homes::{HomeTable, KeyHome};
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::{Command, Kind, Route, Router, Target};
use crate::homes::Footprint;
use crate::session::Session;
use crate::table::{Entry, Locking, Run};
use crate::worker::executor::HomePause;

impl Router<'_> {
    /// Returns `None` if this region handles the command.
    #[inline]
    pub(super) fn route_by_home(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Option<Route> {
        if self.executor.is_nested() {
            return None;
        }
        let is_ordered = self.needs_default_home(session, command);
        let table = self.executor.homes().table.as_deref()?;
        if !command.follows_forwarded && is_home_of_only_key(table, session, command, is_ordered) {
            return None;
        }
        let route = self.route_any_by_home(table, session, command, is_ordered)?;
        if matches!(route, Route::Wait) {
            self.retry_later();
        } else if is_ordered {
            session.routes().homes.is_returned = false;
        }
        Some(route)
    }

    /// Whether [`Router::route_by_home`] certainly leaves a command on one key to this region.
    #[inline]
    pub(super) fn is_plain_by_home(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
    ) -> bool {
        let may_be_ordered = || {
            entry.spec.flags.has(Flags::WRITE)
                && self.state.topology.mode == Mode::MultiLeader
                && (entry.has(Traits::RENEWS) || entry.spec.kind_of(args) == WriteKind::Ordered)
        };
        if !self.executor.homes().has_rules && !session.has_home_state() && !may_be_ordered() {
            return true;
        }
        self.is_served_by_home(session, Command::new(session, entry, args))
    }

    #[inline(never)]
    fn is_served_by_home(&mut self, session: &mut Session, command: Command<'_>) -> bool {
        let is_ordered = self.needs_default_home(session, command);
        let table = self.executor.homes().table.as_deref();
        table.is_none_or(|table| is_home_of_only_key(table, session, command, is_ordered))
    }

    fn route_any_by_home(
        &self,
        table: &HomeTable,
        session: &mut Session,
        command @ Command { entry, args, kind, .. }: Command<'_>,
        is_ordered: bool,
    ) -> Option<Route> {
        session.set_majority_home(false);
        let state = &mut session.routes().homes;
        state.current = None;
        state.is_ordered = false;
        state.uses_copy = false;
        let last_write = state.last_write;
        match kind {
            _ if command.is_queued => None,
            Kind::Read | Kind::Write => {
                let mut footprint = Footprint::of(table, session.db, entry, args);
                if is_ordered {
                    footprint.order(table);
                } else if let Some(route) =
                    self.follow_to_default_home(table, session, command, footprint)
                {
                    return Some(route);
                }
                self.route_footprint(table, session, command, footprint)
            }
            Kind::Watch if session.queue().is_none() => {
                self.route_watch(table, session, command, is_ordered)
            }
            Kind::End | Kind::Unwatch => self.route_end(table, session, command, is_ordered),
            Kind::Asks if entry.spec.route == RouteClass::CountsReplicas => {
                let home =
                    last_write.filter(|it| *it != table.directory().own && table.has_home(*it))?;
                Some(self.route_to_region(table, session, home, kind))
            }
            _ => None,
        }
    }

    fn route_footprint(
        &self,
        table: &HomeTable,
        session: &mut Session,
        command: Command<'_>,
        footprint: Footprint,
    ) -> Option<Route> {
        let home = footprint.home();
        if home.is_none() && session.needs_homed_keys() {
            return Some(Route::DismissToOwner);
        }
        if footprint.first.is_some() {
            note_home(session, command, footprint);
        }
        let is_served = footprint.is_served(table);
        if is_served && footprint.flushes_majority {
            session.set_majority_home(true);
        }
        if is_served && !footprint.is_majority {
            return None;
        }
        if footprint.other.is_none() && self.may_use_copy(session, command) {
            session.set_majority_home(false);
            session.routes().homes.uses_copy = true;
            return None;
        }
        if is_served {
            return None;
        }
        let remote = home.filter(|home| *home != table.directory().own);
        let is_flush_free = footprint.is_ordered && footprint.flushed_home.is_none();
        Some(match (footprint.awaits, footprint.other, remote) {
            (Some(_), _, Some(_)) if session.is_peer() => Route::DismissToOwner,
            (Some(version), ..) => self.pause(table, session, HomePause::Change(version)),
            (_, Some(other), _) => Route::Redirect(errors::mixed(table, home, other).into()),
            (.., Some(home)) if !footprint.flushes || is_flush_free => {
                self.route_to_region(table, session, home, command.kind)
            }
            _ => Route::refuse(errors::flush(table, footprint.flushed_home.or(remote))),
        })
    }

    /// Whether a command stays in this region although its keys are not served here.
    fn may_use_copy(&self, session: &Session, command: Command<'_>) -> bool {
        let (Command { entry, args, kind, .. }, settings) = (command, &self.replica.settings);
        let only_reads = match kind {
            Kind::Read => !may_block(&entry.spec, args),
            Kind::End => session.queue().is_some_and(|it| !it.flags().has(Flags::WRITE)),
            _ => false,
        };
        // Such a follower refuses writes by itself, and runs scripts and transactions as reads.
        let is_read_only = self.executor.is_following()
            && settings.freshness.follower_writes() != FollowerWrites::Forward;
        (only_reads && session.reads_copies(settings) && !session.is_watching())
            || (is_read_only && kind != Kind::Read)
            || session.read_stream_generation().is_some()
    }

    pub(super) fn route_to_region(
        &self,
        table: &HomeTable,
        session: &Session,
        home: RegionId,
        kind: Kind,
    ) -> Route {
        match table.reachable_leader(home) {
            _ if session.is_peer() => Route::DismissToOwner,
            Some(node) => Route::Forward(Target { home: Some(home), ..Target::new(node, kind) }),
            None => self.pause(table, session, HomePause::Unreachable(home)),
        }
    }

    /// Delays a command. Once the pause has lasted for `leader-wait`, commands fail at once.
    fn pause(&self, table: &HomeTable, session: &Session, pause: HomePause) -> Route {
        let wait_ms = self.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        let since_ms = self.executor.homes().paused_since_ms.get(&pause);
        match since_ms.is_none_or(|it| self.executor.now_ms().abs_diff(*it) < wait_ms) {
            true => Route::Wait,
            // The client's node decides whether the client keeps waiting.
            false if session.is_peer() => Route::DismissToOwner,
            false => Route::refuse(errors::paused(table, pause)),
        }
    }

    /// Why a script may not call a command. It may use only keys with the home of its own.
    pub(in crate::worker) fn refusal_by_home(
        &self,
        session: &mut Session,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<String> {
        let table = self.executor.homes().table.as_deref()?;
        let is_ordered = session.is_ordered_by_home();
        let home = session.routes().homes.current.filter(|_| !is_ordered);
        let mut footprint = Footprint::default();
        let is_majority = home.is_some() && session.routes().homes.is_majority;
        footprint.add(KeyHome { home, is_local: home.is_none(), is_majority, awaits: None });
        footprint.add_command(table, session.db, entry, args);
        if !is_ordered && default::is_ordered(entry, args) && self.orders_for(session) {
            footprint.order(table);
        }
        if footprint.is_ordered {
            return Some(errors::UNDECLARED_ORDERED.into());
        }
        let reads_copy = session.uses_copy() && !entry.spec.flags.has(Flags::WRITE);
        match footprint {
            Footprint { other: Some(other), .. } => Some(errors::undeclared(table, home, other)),
            Footprint { flushed_home: home @ Some(_), .. } => Some(errors::flush(table, home)),
            Footprint { flushes_majority: true, .. } if !session.has_majority_home() => {
                Some(errors::PARTLY_MAJORITY.into())
            }
            _ if reads_copy || footprint.is_served(table) => None,
            _ => Some(Refusal::UndeclaredHomeChanging.text().into()),
        }
    }
}

/// Whether the command has one key, which this region serves. That is the usual case.
#[inline]
fn is_home_of_only_key(
    table: &HomeTable,
    session: &mut Session,
    command: Command<'_>,
    is_ordered: bool,
) -> bool {
    if !matches!(command.entry.run, Run::Data(_, Locking::Single)) {
        return false;
    }
    if table.is_empty() && !is_ordered && !session.has_home_state() {
        return true;
    }
    let mut footprint = Footprint::of(table, session.db, command.entry, command.args);
    if is_ordered {
        footprint.order(table);
    }
    let is_refused = footprint.home().is_none() && session.needs_homed_keys();
    if !footprint.is_served(table) || footprint.is_majority || is_refused {
        return false;
    }
    note_home(session, command, footprint);
    true
}

#[inline]
fn note_home(session: &mut Session, command: Command<'_>, footprint: Footprint) {
    let writes = match command.kind {
        Kind::Write => !command.is_queued,
        Kind::End => session.queue().is_some_and(|queue| queue.flags().has(Flags::WRITE)),
        _ => false,
    };
    session.set_majority_home(footprint.is_majority);
    let state = &mut session.routes().homes;
    state.current = footprint.home();
    state.is_majority = footprint.is_majority;
    state.is_ordered = footprint.is_ordered;
    state.uses_copy = false;
    if footprint.is_ordered {
        state.on_ordered();
    }
    if writes {
        // After the handoff, this region's log has the write of a default or majority home too.
        state.last_write =
            footprint.home().filter(|_| !footprint.is_ordered && !footprint.is_majority);
    }
}
