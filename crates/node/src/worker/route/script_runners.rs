//! Sends SCRIPT FLUSH, SCRIPT KILL, FUNCTION KILL and FUNCTION STATS to the other nodes that run a
//! client's scripts. Each node has its own script cache and its own running scripts.

use std::sync::Arc;

use trefoil_clock::Shards;
use trefoil_commands::Flags;
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::merging::state::Endpoint;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::{Kind, Route, Router};
use crate::fan_out::Part;
use crate::session::Session;
use crate::table::{Entry, TABLE};
use crate::worker::{Flow, Worker};

impl Worker {
    /// Forwards the current command. Returns `None` if the client's scripts all run on this node.
    pub fn forward_to_script_runners(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let may_forward = !self.is_in_exec() && !session.is_from_member();
        let entry = TABLE.by_id(session.command).filter(|_| may_forward)?;
        let route = self.router().route_to_script_runners(session, entry, args)?;
        self.apply(session, entry, route, out)
    }
}

impl Router<'_> {
    fn route_to_script_runners(
        &mut self,
        session: &Session,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<Route> {
        let (settings, slots) = (&self.replica.settings, self.executor.slots());
        let writes = settings.freshness.follower_writes();
        let leader = self.state.follower.leader;
        let leader =
            leader.filter(|_| self.executor.is_following() && writes == FollowerWrites::Forward);
        let table = slots.table.as_ref().filter(|_| session.forwards_to_shards(settings));
        let endpoints: Vec<Arc<Endpoint>> = match (table, leader) {
            (Some(table), _) => {
                let others = table.data_shards().into_iter().filter(|shard| *shard != table.own);
                let shards = others.chain(leader.map(|_| table.own));
                shards.filter_map(|shard| slots.endpoints.get(&shard).cloned()).collect()
            }
            // A busy leader does not report its position, which the usual stream waits for.
            (None, Some(node))
                if entry.spec.flags.has(Flags::ALLOW_BUSY)
                    && !self.node.topology().is_leaderless() =>
            {
                let link = self.replica.replication.leader()?;
                vec![Arc::new(Endpoint { node, host: link.host, port: link.port })]
            }
            (None, Some(_)) => return Some(self.route_to_leader(Kind::Asks)),
            (None, None) => {
                let has_primaries = session.has_both_quorums(self.node);
                let forwards = self.replica.replication.is_leading()
                    && (self.node.topology().is_leaderless() || has_primaries);
                if forwards { self.replica.merging.reachable_peers() } else { Vec::new() }
            }
        };
        let part = |endpoint| Part::of((entry, args), &[], (endpoint, Shards::NONE), |_| false);
        (!endpoints.is_empty()).then(|| Route::Split(endpoints.into_iter().map(part).collect()))
    }
}
