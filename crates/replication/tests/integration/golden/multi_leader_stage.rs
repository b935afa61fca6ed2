//! Plays scripts against causal stability in region 0.

use trefoil_clock::{Dot, Epoch, Hlc, Origin, RegionId, Shards, VersionVector};
use trefoil_replication::multi_leader::{Members, Stability};
use trefoil_store::crdt::{RegionProgress, ShardOwnership};

use super::line::Line;

pub(crate) struct MultiLeaderStage(Stability);

impl MultiLeaderStage {
    pub(crate) fn new(line: &Line) -> MultiLeaderStage {
        let mut stability = Stability::new(&report(line), &Members::new(RegionId(0), 3, 0));
        stability.on_epoch_start(dot(line.arg(0)));
        MultiLeaderStage(stability)
    }

    pub(crate) fn play(&mut self, line: &Line) -> Vec<String> {
        let mut logged = None;
        match line.word.as_str() {
            "report" => self.0.on_report(RegionId(line.number_at(0)), Shards::ALL, &report(line)),
            "tick" => logged = self.0.on_timeout(report(line), false),
            other => panic!("unknown event {other:?}"),
        }
        self.0.validate();
        Vec::from_iter(logged.map(|it| {
            let [acked, held, stable] =
                [it.acked, it.held, it.stable].map(|clock| clock.end(it.origin).0);
            format!("log acked=0@{acked} held=0@{held} stable=0@{stable}")
        }))
    }
}

fn report(line: &Line) -> RegionProgress {
    let [clock, acked, held, stable] =
        ["clock", "acked", "held", "stable"].map(|key| clock(line, key));
    RegionProgress {
        origin: dot("0@0").origin,
        clock,
        acked,
        held,
        stable,
        holdings: ShardOwnership::default(),
    }
}

/// `2@14`: member and timestamp.
pub(crate) fn dot(text: &str) -> Dot {
    let (member, stamp) = text.split_once('@').expect("a dot");
    let origin = Origin::of_region(RegionId(member.parse().expect("a member")), Epoch(1));
    Dot { stamp: Hlc(stamp.parse().expect("a timestamp")), origin }
}

/// `key=0@5,2@14`; empty if the key is absent.
pub(crate) fn clock(line: &Line, key: &str) -> VersionVector {
    let mut clock = VersionVector::default();
    line.get(key).iter().flat_map(|it| it.split(',')).for_each(|it| clock.advance(dot(it)));
    clock
}
