//! Routes WATCH and EXEC. A transaction and its watches have one home, or none.
//!
//! A forwarding node does not keep the watched keys, so any change of the rules ends all watches.

use trefoil_clock::RegionId;
use trefoil_replication::multi_leader::homes::{HomeTable, KeyHome};

use super::errors::NOT_FORWARDABLE;
use crate::homes::Footprint;
use crate::session::{HomeWatch, Session};
use crate::worker::route::{Command, Kind, Route, Router, is_about_connection};

impl Router<'_> {
    pub(super) fn route_watch(
        &self,
        table: &HomeTable,
        session: &mut Session,
        command: Command<'_>,
        is_ordered: bool,
    ) -> Option<Route> {
        let mut footprint = Footprint::of(table, session.db, command.entry, command.args);
        if !add_watches(table, session, &mut footprint, is_ordered) {
            if command.follows_forwarded {
                return Some(Route::Wait);
            }
            session.abandon_leader();
            session.unwatch();
            session.lose_watch();
            add_watches(table, session, &mut footprint, is_ordered);
        }
        let route = self.route_footprint(table, session, command, footprint);
        if matches!(route, None | Some(Route::Forward(_))) {
            session.routes().homes.watch = Some(watch_in(
                table,
                footprint.home(),
                footprint.is_ordered,
                footprint.is_majority,
            ));
        }
        route
    }

    /// Routes EXEC, DISCARD and UNWATCH.
    pub(super) fn route_end(
        &self,
        table: &HomeTable,
        session: &mut Session,
        command: Command<'_>,
        is_ordered: bool,
    ) -> Option<Route> {
        let Some(queue) = session.queue().filter(|it| command.is_exec() && !it.is_broken()) else {
            let ends_watches = session.queue().is_some() || command.kind == Kind::Unwatch;
            if ends_watches && session.watches_other_region() {
                if command.follows_forwarded {
                    return Some(Route::Wait);
                }
                session.abandon_leader();
            }
            return None;
        };
        let mut footprint = Footprint::default();
        queue.calls().for_each(|it| footprint.add_command(table, it.db, it.entry, it.args));
        let has_local_commands = queue.calls().any(|it| is_about_connection(it.entry));
        if !add_watches(table, session, &mut footprint, is_ordered)
            || session.has_lost_watch(self.replica.replication.role_generation())
        {
            return Some(Route::AbortWatched);
        }
        match self.route_footprint(table, session, command, footprint)? {
            Route::Forward(_) if has_local_commands => Some(Route::refuse(NOT_FORWARDABLE)),
            // The keys were watched on this node while it forwarded no transactions.
            Route::Forward(_) if session.watched() > 0 => Some(Route::AbortWatched),
            route => Some(route),
        }
    }
}

/// Where keys with this home are watched now.
fn watch_in(
    table: &HomeTable,
    home: Option<RegionId>,
    is_ordered: bool,
    is_majority: bool,
) -> HomeWatch {
    let at = home.and_then(|home| table.directory().leaders.get(&home)).map(|it| it.node);
    HomeWatch { home, is_ordered, is_majority, at, generation: table.generation() }
}

/// Adds the home of the watched keys, and orders the commands if they or the watches need that.
/// Returns false if the watched keys may have changed unnoticed.
fn add_watches(
    table: &HomeTable,
    session: &mut Session,
    footprint: &mut Footprint,
    is_ordered: bool,
) -> bool {
    let is_current =
        |it: &HomeWatch| *it == watch_in(table, it.home, it.is_ordered, it.is_majority);
    // A majority home can move while the rules stay the same.
    let is_at_home = |it: &HomeWatch| {
        let mut homes = table.key_homes().chain(table.default_home());
        it.home.is_none()
            || homes.any(|now| (now.home, now.is_majority) == (it.home, it.is_majority))
    };
    let watch = session.routes().homes.watch.filter(is_current).filter(is_at_home);
    match (session.is_watching(), watch) {
        (false, _) if is_ordered => footprint.order(table),
        (false, _) => {}
        (true, None) => return false,
        (true, Some(HomeWatch { is_ordered: true, .. })) => {
            footprint.add(KeyHome::default());
            footprint.order(table);
        }
        (true, Some(HomeWatch { home, is_majority, .. })) => {
            if is_ordered {
                footprint.order(table);
            }
            footprint.add(KeyHome { home, is_local: home.is_none(), is_majority, awaits: None });
        }
    }
    true
}
