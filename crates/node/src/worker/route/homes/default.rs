//! Decides which commands the default home runs (ADR 87).

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Flags, Traits};
use trefoil_replication::multi_leader::homes::HomeTable;
use trefoil_wire::Args;

use crate::homes::Footprint;
use crate::session::Session;
use crate::table::{Entry, Run};
use crate::worker::route::merging::{Need, Ordered, may_claim_token};
use crate::worker::route::{Command, Kind, Route, Router};

impl Router<'_> {
    /// Whether a command runs in the default home if any of its keys has no rule.
    #[inline]
    pub(super) fn needs_default_home(&mut self, session: &Session, command: Command<'_>) -> bool {
        let Command { entry, args, kind, .. } = command;
        let is_candidate = match kind {
            Kind::Write => is_ordered(entry, args) || entry.has(Traits::RENEWS),
            // The leader returns an `mg` that turns out to need a token.
            Kind::Read => may_claim_token(entry, args) && session.is_returned(),
            Kind::Watch => true,
            Kind::End => command.is_exec(),
            _ => false,
        };
        is_candidate
            && !command.is_queued
            && self.orders_for(session)
            && self.confirm(session, command)
    }

    fn confirm(&mut self, session: &Session, command: Command<'_>) -> bool {
        let Command { entry, args, kind, .. } = command;
        match (kind, session.queue()) {
            (Kind::Write, _) if is_ordered(entry, args) => true,
            (Kind::Write, _) => self.renews_lock(session, session.db, entry, args),
            (Kind::End, Some(queue)) => {
                Ordered::Declared.need_of_calls(queue) != Need::None
                    || queue.calls().any(|it| self.renews_lock(session, it.db, it.entry, it.args))
            }
            _ => kind != Kind::End,
        }
    }

    /// Whether a default home orders the session's commands. With a read and a write quorum, the
    /// client has asked for the primaries of leaderless mode instead.
    pub(super) fn orders_for(&self, session: &Session) -> bool {
        let default = self.executor.homes().table.as_deref().and_then(HomeTable::default_home);
        default.is_some_and(|it| !it.is_local || it.awaits.is_some())
            && !session.has_both_quorums(self.node)
    }

    /// A region that is cut off must not renew a lock, because the home lets it expire. A proxy or
    /// a lagging follower cannot tell what the key is, but learns it when its leader returns the
    /// command.
    fn renews_lock(&mut self, session: &Session, db: u8, entry: &Entry, args: Args<'_>) -> bool {
        let table = self.executor.homes().table.as_deref();
        // The default home's leader runs the command in either case, unless it needs a majority.
        let serves = |table: &HomeTable| {
            table.default_home().is_some_and(|home| table.serves(home) && !home.is_majority)
        };
        let runs_here = !self.executor.is_following()
            && !self.state.topology.is_proxy()
            && table.is_some_and(serves);
        entry.has(Traits::RENEWS)
            && !runs_here
            && (session.is_returned() || self.executor.may_be_lock(db, args.get(1)))
            && !is_planted(Defect::RenewalStaysLocal)
    }

    /// Sends a plain command after the session's ordered ones that are in flight. Here it would
    /// wait for their replies, and the next ordered one would take another round trip.
    pub(super) fn follow_to_default_home(
        &self,
        table: &HomeTable,
        session: &mut Session,
        Command { entry, kind, follows_forwarded, .. }: Command<'_>,
        footprint: Footprint,
    ) -> Option<Route> {
        let default = table.default_home().filter(|it| follows_forwarded && it.awaits.is_none())?;
        let home = default.home?;
        let may_move = session.freshness.as_ref().is_some_and(|it| it.at_home == Some(home))
            && footprint.only_follows_default()
            && matches!(entry.run, Run::Data(..))
            && !entry.spec.flags.has(Flags::BLOCKING)
            && kind != Kind::Scan
            && !entry.has(Traits::EXTERNAL_EFFECTS)
            && !session.is_tracking();
        (may_move && session.routes().homes.take_place_behind())
            .then(|| self.route_to_region(table, session, home, kind))
    }
}

#[inline]
pub(super) fn is_ordered(entry: &Entry, args: Args<'_>) -> bool {
    Ordered::Declared.need_of(entry, args) != Need::None
}
