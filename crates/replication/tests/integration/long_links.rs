//! A leader and its followers on links with a delay and a bandwidth, in simulated time.

use std::collections::VecDeque;

use trefoil_clock::{
    ClusterId, Epoch, EpochEntry, EpochTable, Hlc, Lsn, NodeId, Position, ShardId,
};
use trefoil_replication::single_leader::{
    AckLevel, AckPolicy, Acks, Follower, FollowerAction, FollowerLog, FollowerOptions, Leader,
    LeaderAction, LeaderOptions, LeaderStart, LinkId, LocalRule, LogState, OnLost, RunHead,
    SnapshotReady,
};
use trefoil_wire::peer::{Append, Chunk, Heartbeat, Message, SnapshotId};

const MB: u64 = 1_000_000;
const RECORD_BYTES: u64 = 1_000;
const RECORDS: u64 = 100_000_000;
const SNAPSHOT_BYTES: u64 = 100_000 * MB;
const TURN_BYTES: u64 = 512 << 10;
const POLICY: AckPolicy =
    AckPolicy { acks: Acks::Async, level: AckLevel::Received, on_lost: OnLost::Block };
static PAYLOAD: [u8; 128 << 10] = [0; 128 << 10];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Traffic {
    FullSync,
    Log,
}
use Traffic::{FullSync, Log};

/// A follower and the path to it, whose queue has no limit.
struct Path {
    follower: Follower,
    /// The messages before the bottleneck, each with its size and the bytes that have yet to pass.
    queue: VecDeque<(Message<'static>, u64, u64)>,
    /// Arrival times, each with a message and its size, or `None` for a part of one.
    arrivals: VecDeque<(u64, Option<(Message<'static>, u64)>)>,
    replies: VecDeque<(u64, Message<'static>)>,
    sent: u64,
    stored: u64,
}

struct World {
    leader: Leader,
    paths: Vec<Path>,
    now_ms: u64,
    round_trip_ms: u64,
    /// Bytes per second on each path.
    rate: u64,
    /// The smallest message of records.
    run_bytes: u64,
}

fn position(lsn: Lsn) -> Position {
    Position { epoch: Epoch(1), lsn }
}

fn log(floor: u64, end: u64) -> LogState {
    let (floor_bytes, end_bytes) = (floor * RECORD_BYTES, end * RECORD_BYTES);
    LogState { end: Lsn(end), durable: Lsn(end), floor: Lsn(floor), end_bytes, floor_bytes }
}

impl Path {
    fn drive(&mut self, now_ms: u64, event: impl FnOnce(&mut Follower, &mut Vec<FollowerAction>)) {
        let mut out = Vec::new();
        event(&mut self.follower, &mut out);
        while !out.is_empty() {
            match out.remove(0) {
                FollowerAction::Send { message } => self.replies.push_back((now_ms, message)),
                FollowerAction::Append { last } => {
                    self.stored = last.0 * RECORD_BYTES;
                    self.follower.on_log(now_ms, last, last, &mut out);
                }
                FollowerAction::WriteChunk { offset, bytes } => {
                    self.stored = offset + bytes;
                    self.follower.on_chunk_written(now_ms, self.stored, &mut out);
                }
                FollowerAction::Close { reason } => panic!("the follower left: {reason:?}"),
                _ => {}
            }
        }
    }

    fn transmit(&mut self, mut bytes: u64, arrival_ms: u64) {
        while let Some((message, size, left)) = self.queue.pop_front_if(|it| it.2 <= bytes) {
            bytes -= left;
            self.arrivals.push_back((arrival_ms, Some((message, size))));
        }
        if let Some((.., left)) = self.queue.front_mut() {
            *left -= bytes;
            self.arrivals.push_back((arrival_ms, None));
        }
    }
}

impl World {
    fn new(traffic: Traffic, round_trip_ms: u64, rate: u64) -> World {
        let options = LeaderOptions::new(NodeId(99), ClusterId(1), ShardId(0));
        let entry = EpochEntry { epoch: Epoch(1), leader: options.node, first_lsn: Lsn(1) };
        let epochs = EpochTable::from_entries(vec![entry]).expect("one epoch");
        let log = log(if traffic == Log { 0 } else { RECORDS }, RECORDS);
        let start = LeaderStart { epochs, log, committed: log.end, members: Vec::new() };
        let leader = Leader::new(options, start, POLICY, LocalRule::Appended, 0);
        let mut world = World {
            leader,
            paths: Vec::new(),
            now_ms: 0,
            round_trip_ms,
            rate,
            run_bytes: RECORD_BYTES,
        };
        world.connect();
        world
    }

    fn connect(&mut self) {
        let link = LinkId(self.paths.len() as u64);
        let (node, fence, now_ms) =
            (NodeId(u128::from(link.0) + 1), self.leader.fence(), self.now_ms);
        let options = FollowerOptions {
            node,
            cluster: fence.cluster,
            shard: fence.shard,
            adopts: false,
            client_port: 0,
            link_timeout_ms: 5_000,
        };
        let follower = Follower::new(options, FollowerLog::default());
        let (queue, arrivals, replies) = Default::default();
        let mut path = Path { follower, queue, arrivals, replies, sent: 0, stored: 0 };
        path.drive(now_ms, |follower, out| follower.on_link(now_ms, fence.sender, out));
        self.paths.push(path);
        self.lead(|leader, now_ms, out| {
            leader.on_link(now_ms, link, node, out);
            leader.allow(now_ms, link, 0, out);
        });
    }

    fn lead(&mut self, event: impl FnOnce(&mut Leader, u64, &mut Vec<LeaderAction>)) {
        let (leader, now_ms, clock, mut out) = (&mut self.leader, self.now_ms, Hlc(0), Vec::new());
        event(leader, now_ms, &mut out);
        while !out.is_empty() {
            let (link, message, size) = match out.remove(0) {
                LeaderAction::Send { link, message } => (link, message, 0),
                LeaderAction::Heartbeat { link, id, end, commit, safe } => {
                    (link, Message::Heartbeat(Heartbeat { id, end, commit, safe, clock }), 0)
                }
                LeaderAction::Stream { link, prev, bytes_max, commit, .. } => {
                    let size = bytes_max.next_multiple_of(self.run_bytes);
                    leader.on_streamed(
                        now_ms,
                        link,
                        Lsn(prev.lsn.0 + size / RECORD_BYTES),
                        size,
                        &mut out,
                    );
                    (
                        link,
                        Message::Append(Append {
                            prev,
                            commit,
                            clock,
                            flush: false,
                            runs: &PAYLOAD,
                        }),
                        size,
                    )
                }
                LeaderAction::SendChunk { link, snapshot, offset, bytes_max } => {
                    let bytes = &PAYLOAD[..bytes_max as usize];
                    leader.charge_sync(now_ms, link, bytes.len());
                    leader.on_chunk_sent(now_ms, link, bytes_max, &mut out);
                    (link, Message::Chunk(Chunk { snapshot, offset, bytes }), bytes_max)
                }
                LeaderAction::TakeSnapshot { start_min: end } => {
                    let (snapshot, start) = (SnapshotId(1), position(end));
                    leader.on_snapshot_ready(
                        now_ms,
                        SnapshotReady { snapshot, start, end, bytes: SNAPSHOT_BYTES },
                        &mut out,
                    );
                    continue;
                }
                LeaderAction::Close { reason, .. } => panic!("the leader closed: {reason:?}"),
                _ => continue,
            };
            let path = &mut self.paths[link.0 as usize];
            path.sent += size;
            path.queue.push_back((message, size, size));
        }
    }

    fn step(&mut self, at: usize) {
        let (now_ms, fence, link) = (self.now_ms, self.leader.fence(), LinkId(at as u64));
        let path = &mut self.paths[at];
        path.transmit(self.rate / 1_000, now_ms + self.round_trip_ms / 2);
        while let Some((_, arrival)) = path.arrivals.pop_front_if(|it| it.0 <= now_ms) {
            path.drive(now_ms, |follower, out| match arrival {
                Some((message, size)) => {
                    let (first, count) = (follower.end().lsn.next(), (size / RECORD_BYTES) as u32);
                    follower.on_message(
                        now_ms,
                        &fence,
                        &message,
                        &[RunHead { epoch: Epoch(1), first, count }],
                        out,
                    );
                }
                None => _ = follower.on_partial_message(now_ms, out),
            });
        }
        path.drive(now_ms, |follower, out| follower.on_timeout(now_ms, out));
        let (fence, sent, delay_ms) = (path.follower.fence(), path.sent, self.round_trip_ms / 2);
        while let Some((_, reply)) =
            self.paths[at].replies.pop_front_if(|it| it.0 + delay_ms <= now_ms)
        {
            self.lead(|leader, now_ms, out| leader.on_message(now_ms, link, &fence, &reply, out));
        }
        let burst = self.paths[at].sent - sent;
        assert!(burst <= TURN_BYTES + self.run_bytes.max(PAYLOAD.len() as u64), "{burst} bytes");
    }

    /// Returns the bytes per second that the followers have stored together.
    fn run(&mut self, seconds: u64) -> u64 {
        let stored = |world: &World| world.paths.iter().map(|path| path.stored).sum::<u64>();
        let (before, links) = (stored(self), self.paths.len());
        for _ in 0..1_000 * seconds {
            self.now_ms += 1;
            (0..links).for_each(|at| self.step(at));
            self.lead(|leader, now_ms, out| {
                if leader.deadline().is_some_and(|at_ms| at_ms <= now_ms) {
                    leader.on_timeout(now_ms, out);
                }
                (0..links as u64).for_each(|at| leader.allow(now_ms, LinkId(at), TURN_BYTES, out));
            });
        }
        self.leader.validate();
        (stored(self) - before) / seconds
    }

    fn in_flight(&self) -> u64 {
        self.paths[0].sent - self.paths[0].stored
    }
}

#[test]
fn the_window_fills_the_link_and_then_stops_growing() {
    for traffic in [FullSync, Log] {
        for (round_trip_ms, rate) in
            [(1, 400 * MB), (150, 12 * MB), (150, 125 * MB), (600, 40 * MB)]
        {
            let (mut world, case) =
                (World::new(traffic, round_trip_ms, rate), (traffic, round_trip_ms, rate));
            world.run(1 + 10 * round_trip_ms / 1_000);
            assert!(world.run(10) > rate * 95 / 100, "{case:?}");
            assert!(
                world.in_flight() <= (2 * rate * round_trip_ms / 1_000).max(9 * MB),
                "{case:?}"
            );
        }
    }
}

#[test]
fn the_window_has_a_limit() {
    let mut world = World::new(FullSync, 1_000, 400 * MB);
    world.run(12);
    assert!((60 * MB..=64 << 20).contains(&world.run(4)));
}

#[test]
fn the_estimates_follow_a_path_that_gets_longer() {
    let mut world = World::new(FullSync, 20, 50 * MB);
    world.run(2);
    world.round_trip_ms = 150;
    world.run(15);
    let row = world.leader.rows(world.now_ms)[0];
    assert!((Some(150)..Some(160)).contains(&row.round_trip_ms), "{row:?}");
    let sync = row.sync.expect("it is running");
    assert!((49 * MB..51 * MB).contains(&sync.rate), "{sync:?}");
    assert!((1_950_000..2_030_000).contains(&sync.left_ms), "{sync:?}");
}

#[test]
fn no_link_times_out_when_its_rate_falls_to_one_megabit() {
    for traffic in [FullSync, Log] {
        let mut world = World { run_bytes: MB, ..World::new(traffic, 150, 50 * MB) };
        world.run(3);
        world.rate = 125_000;
        world.run(9);
        let sent = world.paths[0].sent;
        assert!(world.run(16) > 100_000);
        assert_eq!(world.paths[0].sent, sent, "the window has shrunk");
    }
}

#[test]
fn full_syncs_share_the_bandwidth_limit_and_the_log_ignores_it() {
    for limit in [1_000, 10 * MB] {
        let mut world = World::new(FullSync, 150, 50 * MB);
        world.leader.set_sync_bandwidth(limit, false);
        world.connect();
        world.run(2);
        assert!(world.run(4).abs_diff(limit) <= limit / 20);
        assert!(world.paths.iter().all(|path| path.stored > 2 * limit));
    }
    let mut world = World::new(Log, 1, 50 * MB);
    world.leader.set_sync_bandwidth(1_000, false);
    assert!(world.run(1) > 45 * MB);
}

#[test]
fn the_limit_is_lifted_if_writes_wait_or_too_much_log_is_retained() {
    let causes: [fn(&mut Leader, u64, &mut Vec<LeaderAction>); 4] = [
        |leader, _, _| leader.set_sync_bandwidth(0, false),
        |leader, _, _| leader.set_sync_bandwidth(MB, true),
        |leader, _, out| {
            leader.set_policy(AckPolicy { acks: Acks::Sync, ..POLICY }, out);
        },
        |leader, now_ms, out| leader.on_log(now_ms, log(RECORDS, RECORDS + 600_000), out),
    ];
    for (at, cause) in causes.into_iter().enumerate() {
        let mut world = World::new(FullSync, 1, 50 * MB);
        world.leader.set_sync_bandwidth(MB, false);
        assert!(world.run(1) < 2 * MB);
        world.lead(cause);
        assert!(world.run(1) > 45 * MB, "cause {at}");
    }
}
