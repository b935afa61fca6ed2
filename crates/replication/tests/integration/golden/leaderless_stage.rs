//! Plays scripts against the quorum core and the rebalancer of member 0.

use trefoil_clock::{Epoch, Lsn, Position, RegionId, ShardId, Shards};
use trefoil_replication::leaderless::{
    Delivered, LocalLog, Membership, QUORUM, Quorum, RebalanceAction, RebalanceView, Rebalancer,
};
use trefoil_store::crdt::{LastWrites, ShardOwnership};
use trefoil_wire::peer::RecordBatch;

use super::line::Line;
use super::multi_leader_stage::{clock, dot};

pub(crate) struct LeaderlessStage {
    members: Membership,
    quorum: Quorum,
    rebalancer: Rebalancer,
    owned: ShardOwnership,
    now_ms: u64,
    end: Lsn,
}

impl LeaderlessStage {
    pub(crate) fn new(line: &Line) -> LeaderlessStage {
        let n = Some(line.number("n", 0)).filter(|n| *n > 0);
        let members = Membership::new(&["a", "b", "c"].map(String::from), 0, RegionId(0), n);
        let mut quorum = Quorum::new(&members);
        quorum.require_acks(QUORUM);
        for peer in members.others() {
            quorum.set_up(peer, true);
            quorum.on_subscribe(peer, true);
        }
        let serves = Shards::DATA.without(ShardId(line.number("missing", 0)).into());
        let owned = ShardOwnership { serves, ..ShardOwnership::default() };
        LeaderlessStage {
            members,
            quorum,
            rebalancer: Rebalancer::default(),
            owned,
            now_ms: 1,
            end: Lsn(1),
        }
    }

    pub(crate) fn play(&mut self, line: &Line) -> Vec<String> {
        let (quorum, peer) = (&mut self.quorum, || RegionId(line.number_at(0)));
        let leases = if line.has("lease") { Shards::COMMON } else { Shards::NONE };
        let (mut out, mut text) = (Vec::new(), None);
        match line.word.as_str() {
            "write" => self.end = Lsn(line.number_at(0)),
            "read" if quorum.is_leased(2, Shards::COMMON, self.now_ms) => {
                text = Some("served under the read lease".into());
            }
            "read" => {
                quorum.request_barrier(2, Shards::COMMON);
                text = Some(format!("waits for barrier {}", quorum.next_barrier(self.now_ms).0));
            }
            "receive" => {
                let (holds, asks) =
                    (line.position("ack", Position::default()), line.number("barrier", 0));
                let message = RecordBatch {
                    shards: 1,
                    acked: holds,
                    barrier: asks,
                    wants_leases: leases.bits(),
                    ..RecordBatch::default()
                };
                let log = LocalLog {
                    epoch: Epoch(1),
                    end: self.end,
                    last: &|| self.end,
                    steady_ms: self.now_ms,
                };
                quorum.on_message(peer(), &message, &log, &mut out);
            }
            "response" => {
                let (clock, answers) = (clock(line, "clock"), line.number("barrier", 0));
                quorum.on_delivered(
                    peer(),
                    Delivered {
                        at: Position::default(),
                        clock,
                        answers,
                        leases,
                        doubts: Shards::NONE,
                    },
                );
            }
            "merged" => quorum.on_merged(&clock(line, "clock"), self.end, self.now_ms, &mut out),
            "wait" => {
                self.now_ms += line.number_at::<u64>(0);
                quorum.on_timeout(self.now_ms, &mut out);
            }
            "status" => {
                let released =
                    quorum.released(2, Shards::COMMON, || LastWrites::new(self.end, self.end));
                text = Some(format!("released={}", released.0));
            }
            "serves-all" => {
                let owned = ShardOwnership { serves: Shards::DATA, ..ShardOwnership::default() };
                self.rebalancer.peers.on_announcement(peer(), owned, std::iter::empty());
                self.rebalancer.peers.on_stream(peer(), Shards::ALL);
            }
            "copying" => self.rebalancer.on_transfer_part(peer()),
            "copied" => self.rebalancer.on_transfer_end(peer()),
            "disconnect" => self.rebalancer.on_disconnect(peer()),
            "announced" => self.rebalancer.on_announced(dot(line.arg(0))),
            "tick" => text = self.tick(line),
            other => panic!("unknown event {other:?}"),
        }
        self.quorum.validate();
        self.rebalancer.validate();
        out.iter().map(|action| format!("{action:?}")).chain(text).collect()
    }

    fn tick(&mut self, line: &Line) -> Option<String> {
        let action = self.rebalancer.on_timeout(&RebalanceView {
            members: &self.members,
            holdings: self.owned,
            is_clear: true,
            up: &self.members.others().collect(),
            away: None,
            has_caught_up: &|_, _| true,
            clock: &clock(line, "clock"),
            held: &clock(line, "held"),
            answered: &|peer| u64::from(peer.0 <= line.number("responses", 0)),
        })?;
        Some(match action {
            RebalanceAction::Announce(owned) => {
                self.owned = owned;
                format!("announce: serving {}, importing {}", owned.serves.len(), owned.takes.len())
            }
            RebalanceAction::RequestBarrier(_) => {
                self.rebalancer.on_barrier(1);
                "request a read barrier".into()
            }
            RebalanceAction::Drop(shard) => format!("drop shard {}", shard.0),
        })
    }
}
