//! The short route of a command that has one key and runs on this leader. If it needs a primary, an
//! earlier command of its batch must have found that here.
//!
//! It only ever agrees with [`Router::route`]. Whatever it is unsure of takes that full route.

use trefoil_clock::Shards;
use trefoil_commands::{Flags, Traits};
use trefoil_replication::leaderless::Term;
use trefoil_store::KeyHash;
use trefoil_store::key::shard_of_slot;
use trefoil_wire::Args;

use super::conditional::{Need, may_claim_token};
use super::zones::may_leave_zone;
use crate::session::Session;
use crate::table::Entry;
use crate::worker::route::apply::set_scope;
use crate::worker::route::{Route, Router, Scope};

impl Router<'_> {
    /// Routes a command on the only key `key`, if it is plain. The session has no restrictions, and
    /// the node no special condition but its mode. Returns false if it needs the full route.
    #[inline]
    pub(in crate::worker) fn try_route_plain(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        key: KeyHash,
    ) -> bool {
        let Some(scope) = self.plain_scope(session, entry, args, key) else { return false };
        set_scope(session, &Route::Local(scope));
        true
    }

    #[inline]
    fn plain_scope(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        key: KeyHash,
    ) -> Option<Scope> {
        let is_write = entry.spec.flags.has(Flags::WRITE);
        let is_special = entry.spec.flags.has(Flags::BLOCKING)
            || entry.has(Traits::KEY_PATTERNS)
            || may_claim_token(entry, args)
            || session.has_replies_in_term()
            || session.watched_partitions().is_some()
            || self.is_impaired();
        if is_special || !self.serves_now(session, is_write) {
            return None;
        }
        if !self.is_plain_by_home(session, entry, args) {
            return None;
        }
        let partitions =
            self.state.topology.has_partitions().then(|| Shards::from(shard_of_slot(key.slot())));
        if partitions.is_some_and(|it| !self.replica.merging.served().includes(it)) {
            return None;
        }
        if is_write && session.orders_across_zones(self.node) && may_leave_zone(entry, args) {
            return None;
        }
        let term = match is_write && self.needs_primary(session, entry, args) {
            true => Some(self.known_term(session, partitions.unwrap_or(Shards::COMMON))?),
            false => None,
        };
        if partitions.is_some() {
            self.executor.set_within(session.freshness.as_ref().and_then(|it| it.within));
        }
        Some(Scope { partitions, term })
    }

    #[inline]
    fn needs_primary(&mut self, session: &Session, entry: &Entry, args: Args<'_>) -> bool {
        let ordered = self.state.clearance.ordered(self.replica);
        ordered.need_of(entry, args) != Need::None
            && self.replica.merging.serializes(self.replica, session.quorums(self.node))
    }

    #[inline]
    fn known_term(&mut self, session: &mut Session, partitions: Shards) -> Option<Term> {
        let is_special =
            session.is_homed() || (session.is_peer() && session.routes().is_recovered_by_follower);
        self.state.clearance.term(partitions, !session.is_from_member()).filter(|_| !is_special)
    }

    /// Whether this node leads, and has no reason to refuse or delay the session's command.
    #[inline]
    fn serves_now(&mut self, session: &Session, is_write: bool) -> bool {
        let replica = self.replica;
        let generation = replica.replication.role_generation();
        let peer_generation = session.freshness.as_ref().and_then(|it| it.peer_generation);
        !self.executor.is_following()
            && !self.executor.is_nested()
            && peer_generation.is_none_or(|it| it == generation)
            && session.read_stream_generation().is_none()
            && self.state.clearance.serves(replica, is_write)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ShardId;
    use trefoil_config::settings::Settings;
    use trefoil_store::slot::slot_of;

    use super::*;
    use crate::table::{Locking, OwnedArgs, Run, TABLE};
    use crate::testing::{START_MS, TestNode};
    use crate::worker::route::{Command, Kind};

    fn member(flags: &str) -> TestNode {
        crate::worker::install_commands(std::iter::empty(), &[]);
        let settings = Settings::default();
        let text = format!("region a regions a=h:1,b=h:2,c=h:3 {flags}");
        let words: Vec<_> = text.split_whitespace().map(str::as_bytes).collect();
        let pairs: Vec<_> = words.chunks(2).map(|pair| (pair[0], pair[1])).collect();
        trefoil_config::put(&settings, &pairs).unwrap();
        TestNode::with_settings(1, settings)
    }

    /// The names of the commands that take the short route on `key`. The full one must agree.
    fn plain_commands(node: &mut TestNode, key: &str, option: &str) -> Vec<&'static str> {
        let (mut client, mut names) = (node.client(), Vec::new());
        let worker = &mut node.workers[0];
        worker.begin_turn(START_MS);
        let hash = worker.replica.keyspace.key(key.as_bytes()).hash();
        for entry in
            TABLE.entries().iter().filter(|it| matches!(it.run, Run::Data(_, Locking::Single)))
        {
            let mut words = OwnedArgs::default();
            for word in [entry.spec.name, key, "1", option, option] {
                words.push(&[word.as_bytes()]);
            }
            let (args, session) = (words.args(), &mut client.session);
            let Some(scope) = worker.router().plain_scope(session, entry, args, hash) else {
                continue;
            };
            let command = Command::new(session, entry, args);
            let route = worker.router().route(session, command);
            assert!(
                matches!(route, Route::Local(it) if it == scope),
                "{} {option}",
                entry.spec.name
            );
            assert_eq!(worker.refusal_in_region(entry), None);
            assert!(matches!(command.kind, Kind::Read | Kind::Write));
            names.push(entry.spec.name);
        }
        _ = worker.end_turn();
        names
    }

    #[test]
    fn the_short_route_agrees_with_the_full_one() {
        let quorums = "r quorum w quorum";
        let partition = |key: &str| -> ShardId { shard_of_slot(slot_of(key.as_bytes())) };
        assert_ne!(partition("here"), partition("away"));
        // Whether GET, SET, SADD and SET NX are plain on a key that the node stores.
        for (flags, expected) in [
            // The default home has yet to ask the other regions.
            (String::new(), [true, true, true, false]),
            ("n 2".into(), [true; 4]),
            (quorums.into(), [true, true, false, false]),
            (format!("{quorums} n 3"), [true, true, false, false]),
            (format!("{quorums} n 3 ordered-writes conditional"), [true, true, true, false]),
            ("region-joins yes".into(), [false; 4]),
        ] {
            let mut node = member(&flags);
            if node.node.topology().has_partitions() {
                node.node.replica.merging.quorum_marks().set_served(partition("here").into());
                assert_eq!(plain_commands(&mut node, "away", "1"), [""; 0]);
            }
            let [plain, conditional, ..] =
                ["1", "NX", "W", "GET", "*"].map(|it| plain_commands(&mut node, "here", it));
            let [get, set, sadd] = ["get", "set", "sadd"].map(|name| plain.contains(&name));
            assert_eq!([get, set, sadd, conditional.contains(&"set")], expected, "{flags}");
        }
    }
}
