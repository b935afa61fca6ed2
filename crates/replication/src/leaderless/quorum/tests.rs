//! One replica's quorum core, message by message.

use trefoil_clock::{Dot, Hlc, Origin, ShardId};
use trefoil_store::crdt::LastWrites;

use super::QuorumAction::{AcknowledgeAfter, ReleaseReplies, ResumeReads};
use super::*;
use crate::leaderless::{LOCAL, QUORUMS};

const ONE: RegionId = RegionId(1);
const TWO: RegionId = RegionId(2);
const NEARBY: Quorums = Quorums { reads: LOCAL, writes: LOCAL };

fn partitioned(names: &[&str], n: Option<usize>) -> Membership {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    Membership::new(&names, 0, RegionId(0), n)
}

fn named(names: &[&str]) -> Membership {
    partitioned(names, None)
}

impl Quorum {
    fn receive(
        &mut self,
        id: RegionId,
        message: &RecordBatch<'_>,
        log: &LocalLog<'_>,
    ) -> Vec<QuorumAction> {
        let mut out = Vec::new();
        self.on_message(id, message, log, &mut out);
        self.validate();
        out
    }

    fn merge(&mut self, clock: &VersionVector, merged: Lsn, steady_ms: u64) -> Vec<QuorumAction> {
        let mut out = Vec::new();
        self.on_merged(clock, merged, steady_ms, &mut out);
        self.validate();
        out
    }
}

fn clock(stamp: u64) -> VersionVector {
    let mut clock = VersionVector::default();
    clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
    clock
}

fn at(lsn: u64) -> Position {
    Position { epoch: Epoch(3), lsn: Lsn(lsn) }
}

fn message(holds: Position, asks: u64) -> RecordBatch<'static> {
    let partitions = Shards::ALL.bits();
    RecordBatch {
        shards: partitions,
        acked: holds,
        barrier: asks,
        wants_ack: true,
        ..RecordBatch::default()
    }
}

/// Without a clock, so that no leases are granted.
fn now(end: u64) -> LocalLog<'static> {
    LocalLog { epoch: Epoch(3), end: Lsn(end), last: &|| Lsn::ZERO, steady_ms: u64::MAX }
}

#[test]
fn a_write_quorum_counts_current_acknowledgements() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.require_acks(QUORUMS.iter().position(|level| *level == "all").expect("a word") as u8);
    assert_eq!(
        (quorum.held(1, Shards::COMMON), quorum.held(2, Shards::COMMON)),
        (Lsn(u64::MAX), Lsn(0))
    );
    let mut releases =
        |peer, holds| quorum.receive(peer, &message(holds, 0), &now(9)) == [ReleaseReplies];
    assert!(!releases(ONE, at(7)), "no reply waits for a single replica");
    assert!(releases(TWO, at(5)));
    assert!(!releases(TWO, at(4)), "an old message");
    let other_epoch = Position { epoch: Epoch(2), lsn: Lsn(8) };
    assert!(!releases(TWO, other_epoch));
    let held = [2, 3, 4].map(|replicas| quorum.held(replicas, Shards::COMMON).0);
    assert_eq!(held, [7, 5, 0], "no fourth replica exists");
    quorum.begin_epoch(1);
    assert_eq!(quorum.held(2, Shards::COMMON), Lsn(0));
}

#[test]
fn a_response_follows_the_records_acknowledged_before_the_barrier() {
    let mut quorum = Quorum::new(&named(&["zero", "one"]));
    assert!(quorum.receive(ONE, &message(at(0), 4), &now(9)).contains(&QuorumAction::Send));
    assert!(
        !quorum.receive(ONE, &message(at(0), 4), &now(20)).contains(&QuorumAction::Send),
        "the same barrier"
    );
    let answers = |sent| quorum.respond(ONE, Lsn(sent), Lsn(20)).answers;
    assert_eq!([0, 8, 9, 10].map(answers), [0, 0, 4, 4]);
    quorum.on_disconnect(ONE);
    assert_eq!(quorum.respond(ONE, Lsn(10), Lsn(20)).answers, 0);
}

#[test]
fn a_response_counts_once_its_dependencies_are_merged() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.request_barrier(2, Shards::COMMON);
    assert_eq!(quorum.next_barrier(u64::MAX).0, 1);
    let sent = |stamp, answers| Delivered {
        at: at(stamp),
        clock: clock(stamp),
        answers,
        leases: Shards::NONE,
        doubts: Shards::NONE,
    };
    quorum.on_delivered(ONE, sent(5, 1));
    quorum.on_delivered(ONE, sent(6, 1));
    assert_eq!(quorum.merge(&clock(4), Lsn(30), u64::MAX), []);
    assert_eq!(
        quorum.merge(&clock(5), Lsn(31), u64::MAX),
        [ResumeReads, AcknowledgeAfter(Lsn(31))]
    );
    assert_eq!(
        [1, 2, 3].map(|replicas| quorum.answered(replicas, Shards::COMMON)),
        [u64::MAX, 1, 0]
    );
    // The position is acknowledged once the local log has it.
    assert_eq!(quorum.respond(ONE, Lsn(0), Lsn(30)).holds, Position::default());
    assert_eq!(quorum.respond(ONE, Lsn(0), Lsn(31)).holds, at(5));
    assert!(quorum.has_delivered());
}

#[test]
fn a_full_queue_keeps_the_newest_message() {
    let mut quorum = Quorum::new(&named(&["zero", "one"]));
    // The last message requests no acknowledgement.
    for stamp in 1..=1_001 {
        quorum.on_delivered(
            ONE,
            Delivered {
                at: at(stamp % 1_001),
                clock: clock(stamp),
                answers: 0,
                leases: Shards::NONE,
                doubts: Shards::NONE,
            },
        );
    }
    let holds = |stamp| {
        quorum.merge(&clock(stamp), Lsn(1), u64::MAX);
        quorum.respond(ONE, Lsn(0), Lsn(1)).holds
    };
    assert_eq!([40, 1_001].map(holds), [at(40), at(1_000)]);
}

#[test]
fn a_reconnecting_peer_stays_reachable() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.set_up(ONE, true);
    quorum.on_disconnect(ONE);
    let marks = quorum.watermarks();
    let asks_two = || marks.is_preferred(TWO, 2, Shards::COMMON);
    assert_eq!((quorum.reachable(Shards::COMMON), asks_two()), (2, false), "one is enough");
    quorum.set_up(ONE, false);
    assert!(asks_two());
    assert_eq!((quorum.reachable(Shards::COMMON), quorum.replicas()), (1, 3));
}

#[test]
fn a_stand_in_that_accepts_no_more_hints_is_neither_counted_nor_preferred() {
    let members = partitioned(&["zero", "one", "two"], Some(2));
    let mut quorum = Quorum::new(&members);
    let partition = Shards::DATA.without(members.shards_of(ONE)).iter().take(1).collect();
    for (peer, keeps) in [(ONE, partition), (TWO, Shards::NONE)] {
        let serves = members.shards_of(peer).among(Shards::DATA);
        quorum.on_ownership(peer, ShardOwnership { serves, keeps, takes: Shards::NONE }, serves);
        quorum.set_up(peer, true);
    }
    let preferred =
        |quorum: &Quorum| [ONE, TWO].map(|peer| quorum.is_preferred(peer, 2, partition));
    quorum.receive(ONE, &message(at(5), 0), &now(9));
    assert_eq!((quorum.held(2, partition), preferred(&quorum)), (Lsn(5), [true, false]));
    let partitions = Shards::ALL.without(partition).bits();
    quorum.receive(ONE, &RecordBatch { shards: partitions, ..message(at(9), 0) }, &now(9));
    assert_eq!((quorum.held(2, partition), preferred(&quorum)), (Lsn(0), [false, true]));
}

#[test]
fn a_local_quorum_is_more_than_half_of_a_zone() {
    let mut quorum = Quorum::new(&named(&["east/a", "west/a", "west/b", "east/b", "east/c"]));
    let (far, near) = ([RegionId(1), RegionId(2)], [RegionId(3), RegionId(4)]);
    let local = usize::from(LOCAL);
    let marks = quorum.watermarks();
    let mut holds = |peer| {
        quorum.receive(peer, &message(at(7), 0), &now(9));
    };
    far.into_iter().for_each(&mut holds);
    let held = || [2, 3, local].map(|replicas| marks.held(replicas, Shards::COMMON).0);
    assert_eq!(held(), [7, 7, 0]);
    holds(near[1]);
    assert_eq!(held(), [7, 7, 7]);
    far.into_iter().for_each(|peer| quorum.set_up(peer, true));
    let lack =
        quorum.unavailable(NEARBY, Shards::COMMON).expect("no nearby replica is up").to_string();
    assert_eq!(lack, "2 of 3 replicas in this zone are needed, 1 can be reached");
    quorum.set_up(near[0], true);
    assert_eq!(quorum.unavailable(NEARBY, Shards::COMMON), None);
    let asked = |replicas: usize| {
        let is_preferred = |peer: &RegionId| quorum.is_preferred(*peer, replicas, Shards::COMMON);
        far.iter().chain(&near).copied().filter(is_preferred).collect::<Vec<_>>()
    };
    assert_eq!((asked(2), asked(local)), (vec![near[0]], vec![near[0]]), "this zone comes first");
    quorum.request_barrier(LOCAL, Shards::COMMON);
    assert_eq!(quorum.largest_quorums().0, local);
    quorum.request_barrier(2, Shards::COMMON);
    assert_eq!(asked(quorum.largest_quorums().0).len(), 4, "whoever needs two may have any");
}

#[test]
fn a_zones_only_node_is_its_quorum() {
    let quorum = Quorum::new(&named(&["east/a", "west/a", "west/b"]));
    assert_eq!(quorum.held(LOCAL.into(), Shards::COMMON), Lsn(u64::MAX));
    assert_eq!((quorum.need(LOCAL).needed, quorum.unavailable(NEARBY, Shards::COMMON)), (1, None));
    let mut quorum = Quorum::new(&named(&["a", "b", "c"]));
    assert_eq!(quorum.need(LOCAL).needed, 2, "without zones all are near");
    quorum.on_known_writers(&SortedSet::from([ONE]));
    assert_eq!(quorum.need(LOCAL).replicas, 2, "the last one is new");
    quorum.set_up(TWO, true);
    assert_eq!(quorum.need(LOCAL).replicas, 3);
}

#[test]
fn a_new_peer_counts_once_it_connects() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.on_known_writers(&SortedSet::new());
    assert_eq!(quorum.replicas(), 3, "all begin together");
    quorum.on_known_writers(&SortedSet::from([TWO]));
    assert_eq!(quorum.replicas(), 3, "new ones are named at the end");
    quorum.on_known_writers(&SortedSet::from([ONE]));
    assert_eq!(quorum.replicas(), 2);
    quorum.set_up(TWO, true);
    quorum.set_up(TWO, false);
    assert_eq!(quorum.replicas(), 3);
}

#[test]
fn a_dropped_partition_needs_no_acknowledgements() {
    let quorum = Quorum::new(&named(&["zero", "one", "two"]));
    let (gone, other) = (ShardId(3), ShardId(4));
    let held = |partitions| quorum.held(2, partitions);
    let releases = quorum.releases();
    quorum.on_dropped(gone);
    assert_eq!(held(gone.into()), Lsn(u64::MAX));
    assert_eq!(held(Shards::from(gone).with(other.into())), Lsn(0), "the other one is here");
    assert_ne!(quorum.releases(), releases);
    quorum.set_served(Shards::from(gone));
    assert_eq!(held(gone.into()), Lsn(0), "it came back");
}

#[test]
fn leases_from_all_peers_replace_barriers() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.require_acks(1);
    [ONE, TWO].into_iter().for_each(|peer| quorum.set_up(peer, true));
    quorum.request_barrier(2, Shards::COMMON);
    let (barrier, wants) = quorum.next_barrier(1_000);
    assert_eq!(wants, Shards::COMMON);
    let marks = quorum.watermarks();
    let mut answer = |peer, leases| {
        quorum.on_delivered(
            peer,
            Delivered {
                at: at(5),
                clock: clock(5),
                answers: barrier,
                leases,
                doubts: Shards::NONE,
            },
        );
        quorum.merge(&clock(5), Lsn(1), 1_001);
    };
    answer(ONE, Shards::COMMON);
    assert!(
        !marks.is_leased(2, Shards::COMMON, 1_002),
        "the other one may show something to its clients"
    );
    answer(TWO, Shards::COMMON);
    assert!(
        quorum.is_leased(2, Shards::COMMON, 1_099) && !quorum.is_leased(2, Shards::COMMON, 1_100),
        "from when it was asked"
    );
    assert!(!quorum.is_leased(3, Shards::COMMON, 1_002), "one alone may have shown something");
    assert!(
        !quorum.is_lease_expiring(Shards::COMMON, 1_050)
            && quorum.is_lease_expiring(Shards::COMMON, 1_051)
    );
}

#[test]
fn every_possible_replica_must_grant_a_lease() {
    let mut quorum = Quorum::new(&partitioned(&["zero", "one", "two", "three"], Some(3)));
    let (partition, three) = (Shards::from(ShardId(5)), RegionId(3));
    let serves = ShardOwnership { serves: partition, ..ShardOwnership::default() };
    let takes = ShardOwnership { takes: partition, ..ShardOwnership::default() };
    let marks = quorum.watermarks();
    let is_leased = || marks.is_leased(2, partition, 1_002);
    quorum.set_served(partition);
    quorum.require_acks(1);
    for peer in [ONE, TWO, three] {
        quorum.set_up(peer, true);
        quorum.on_ownership(peer, serves, partition);
    }
    quorum.request_barrier(2, partition);
    let (answers, wants) = quorum.next_barrier(1_000);
    assert_eq!(wants, partition);
    for peer in [ONE, TWO] {
        quorum.on_delivered(
            peer,
            Delivered {
                at: at(5),
                clock: clock(5),
                answers,
                leases: partition,
                doubts: Shards::NONE,
            },
        );
    }
    quorum.merge(&clock(5), Lsn(1), 1_001);
    assert!(!is_leased(), "the third one has it, too");
    quorum.on_ownership(three, ShardOwnership::default(), Shards::ALL);
    assert!(!is_leased(), "that may be long ago");
    quorum.on_ownership(three, ShardOwnership::default(), Shards::NONE);
    assert!(is_leased());
    quorum.on_ownership(three, takes, partition);
    assert!(!is_leased(), "the peer is acquiring the partition");
    quorum.on_ownership(three, ShardOwnership::default(), Shards::NONE);
    quorum.begin_epoch(1);
    assert!(!is_leased(), "leases end with their epoch");
}

#[test]
fn a_writer_grants_leases_only_on_other_partitions() {
    let mut quorum = Quorum::new(&partitioned(&["zero", "one", "two"], Some(2)));
    let [written, other] = [5, 6].map(|partition| Shards::from(ShardId(partition)));
    quorum.require_acks(1);
    quorum.on_subscribe(ONE, true);
    quorum.on_write(written, 1_000);
    let last = || Lsn(30);
    let now = LocalLog { epoch: Epoch(3), end: Lsn(9), last: &last, steady_ms: 1_200 };
    let wants_leases = written.with(other).bits();
    quorum.receive(ONE, &RecordBatch { wants_leases, ..message(at(9), 1) }, &now);
    assert_eq!(quorum.respond(ONE, Lsn(30), Lsn(40)).leases, other);
    quorum.expire_grants(1_319);
    let marks = quorum.watermarks();
    let released =
        |partitions| marks.lease_bound(partitions, || LastWrites::new(Lsn(10), Lsn(40))).0;
    assert_eq!([written, other].map(released), [0, 0], "as if all had been promised before");
    quorum.receive(
        ONE,
        &RecordBatch { wants_leases, ..message(at(9), 2) },
        &LocalLog { steady_ms: 1_300, ..now },
    );
    quorum.expire_grants(1_320);
    assert_eq!([written, other].map(released), [u64::MAX, 9]);
}

#[test]
fn refused_or_slow_lease_requests_back_off() {
    for (leases, answered_ms) in [(Shards::NONE, 1_001), (Shards::COMMON, 1_051)] {
        let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
        quorum.require_acks(1);
        [ONE, TWO].into_iter().for_each(|peer| quorum.set_up(peer, true));
        let mut asks = |sent_ms, leases, answered_ms| {
            quorum.request_barrier(2, Shards::COMMON);
            let (answers, wants) = quorum.next_barrier(sent_ms);
            quorum.on_delivered(
                ONE,
                Delivered { at: at(5), clock: clock(5), answers, leases, doubts: Shards::NONE },
            );
            quorum.merge(&clock(5), Lsn(1), answered_ms);
            !wants.is_empty()
        };
        assert!(asks(1_000, leases, answered_ms));
        // A response without a lease is no refusal if none was requested.
        let wants =
            [1, 500, 999, 1_000].map(|ms| asks(answered_ms + ms, Shards::NONE, answered_ms + ms));
        assert_eq!(wants, [false, false, false, true]);
    }
}

#[test]
fn replies_wait_for_leaseholders() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.require_acks(1);
    quorum.on_subscribe(ONE, true);
    let last = || Lsn(30);
    let receive = |quorum: &mut Quorum, peer, holds, asks, steady_ms| {
        let now = LocalLog { epoch: Epoch(3), end: Lsn(9), last: &last, steady_ms };
        quorum.receive(
            peer,
            &RecordBatch { wants_leases: u64::from(asks > 0), ..message(at(holds), asks) },
            &now,
        );
    };
    let written = || LastWrites::new(Lsn(10), Lsn(40));
    let marks = quorum.watermarks();
    let released = || marks.released(2, Shards::COMMON, written).0;
    receive(&mut quorum, TWO, 20, 0, 1_000);
    receive(&mut quorum, ONE, 0, 0, 1_000);
    assert_eq!(released(), 0, "a lease may predate the restart");
    assert!(quorum.expire_grants(1_120) && !quorum.expire_grants(1_120));
    assert_eq!(released(), 40, "merged records have two copies");
    receive(&mut quorum, ONE, 9, 1, 2_000);
    assert_eq!(released(), 9);
    let mut answers = |sent| quorum.respond(ONE, Lsn(sent), Lsn(40));
    assert_eq!((answers(29).answers, answers(30).answers), (0, 1), "behind all that may be shown");
    assert_eq!(answers(30).leases, Shards::COMMON);
    receive(&mut quorum, ONE, 10, 0, 2_001);
    assert_eq!(released(), 40);
    assert_eq!(quorum.owed_to(ONE, &written()), None);
    quorum.track_merge(
        (Some(TWO), Shards::COMMON),
        || Lsn(25),
        || assert_eq!(released(), 10, "of whatever is merged"),
    );
    assert_eq!((released(), quorum.owed_to(ONE, &written())), (10, Some(Lsn(25))));
    quorum.track_merge((Some(ONE), Shards::COMMON), || Lsn(35), || ());
    receive(&mut quorum, ONE, 25, 0, 2_002);
    assert_eq!(released(), 40, "the holder has its own writes");
    // A writer grants no leases.
    quorum.on_write(Shards::COMMON, 2_003);
    receive(&mut quorum, ONE, 25, 2, 2_100);
    assert!(quorum.respond(ONE, Lsn(40), Lsn(40)).leases.is_empty() && quorum.expire_grants(2_120));
    assert_eq!(released(), 40);
}

/// Merges a peer's response to the current barrier, and returns that barrier.
fn answer(quorum: &mut Quorum, peer: RegionId, doubts: Shards) -> u64 {
    let (answers, leases) = quorum.next_barrier(0);
    quorum.on_delivered(peer, Delivered { at: at(5), clock: clock(5), answers, leases, doubts });
    quorum.merge(&clock(5), Lsn(20), 0);
    answers
}

#[test]
fn a_response_in_doubt_counts_only_if_it_is_repeated_without_doubt_or_all_copies_respond() {
    for (peer, doubts) in [(ONE, Shards::NONE), (TWO, Shards::ALL)] {
        let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
        quorum.request_barrier(2, Shards::COMMON);
        let barrier = answer(&mut quorum, ONE, Shards::ALL);
        quorum.receive(ONE, &message(at(0), 0), &now(9));
        assert_eq!(quorum.answered(2, Shards::COMMON), 0, "a header alone brings no records");
        answer(&mut quorum, peer, doubts);
        assert_eq!(quorum.answered(2, Shards::COMMON), barrier);
    }
}

#[test]
fn a_response_without_doubt_follows_the_recovered_records() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    quorum.on_possible_loss();
    quorum.receive(ONE, &message(at(0), 4), &now(9));
    answer(&mut quorum, ONE, Shards::NONE);
    let header = quorum.respond(ONE, Lsn(9), Lsn(20));
    assert_eq!((header.answers, header.doubts), (4, Shards::ALL));
    answer(&mut quorum, TWO, Shards::NONE);
    let headers = [19, 20].map(|sent| quorum.respond(ONE, Lsn(sent), Lsn(20)));
    assert_eq!(headers.map(|it| (it.answers, it.doubts)), [(0, Shards::NONE), (4, Shards::NONE)]);
}

#[test]
fn a_read_of_one_replica_needs_a_barrier_while_writers_may_not_count_that_replica() {
    let reads = |quorum: &Quorum, writes, partitions| {
        quorum.effective(Quorums { reads: 1, writes }, partitions).reads
    };
    let mut quorum = Quorum::new(&named(&["zero", "one"]));
    quorum.on_joining();
    assert_eq!([1, 2].map(|writes| reads(&quorum, writes, Shards::COMMON)), [1, 2]);
    answer(&mut quorum, ONE, Shards::NONE);
    assert_eq!(reads(&quorum, 2, Shards::COMMON), 1);

    let mut quorum = Quorum::new(&partitioned(&["zero", "one", "two"], Some(2)));
    let serves = Shards::from(ShardId(1));
    for (peer, expected) in [(ONE, 1), (TWO, 2)] {
        quorum.on_ownership(peer, ShardOwnership { serves, ..ShardOwnership::default() }, serves);
        assert_eq!(reads(&quorum, 2, serves), expected);
    }
}

proptest::proptest! {
    #[test]
    fn a_set_of_partitions_is_decided_like_its_members(
        peers: [([u8; 4], u8, bool, bool); 4],
        partitions in 1..256u64,
        replicas in proptest::sample::select(&[1, 2, 3, LOCAL][..]),
        own in 0..8u64,
    ) {
        let quorum = Quorum::new(&partitioned(&["a/0", "a/1", "a/2", "b/3", "b/4"], Some(3)));
        for (marks, (sets, position, is_up, is_leased)) in quorum.peers().zip(peers) {
            let [serves, keeps, one, other] = sets.map(|bits| Shards::of_bits(bits.into()));
            marks.serves.set(serves);
            marks.stores.set(serves.with(keeps));
            marks.subscribed.set(Shards::ALL.without(one.among(other).among(keeps)));
            marks.doubts.set(one.among(other).among(serves).without(keeps));
            marks.match_lsn.store(u64::from(position % 8), Relaxed);
            marks.answered.store(u64::from(position / 32), Relaxed);
            marks.is_up.store(is_up, Relaxed);
            quorum.grant(marks, if is_leased { one } else { Shards::NONE }, 0);
            let partition = other.iter().next().unwrap_or(ShardId(0));
            quorum.track_merge((Some(marks.id), partition.into()), || Lsn(u64::from(position % 5)), || ());
        }
        let (partitions, size) = (Shards::of_bits(partitions), usize::from(replicas));
        let quorums = Quorums { reads: replicas, writes: replicas };
        let values: [&dyn Fn(Shards) -> u64; 5] = [
            &|it| quorum.held(size, it).0,
            &|it| quorum.answered(size, it),
            &|it| quorum.released(size, it, || LastWrites::new(Lsn(own), Lsn(9))).0,
            &|it| quorum.unavailable(quorums, it).is_none().into(),
            &|it| (!quorum.is_preferred(RegionId(3), size, it)).into(),
        ];
        for (index, value) in values.into_iter().enumerate() {
            let least = partitions.iter().map(|partition| value(partition.into())).min();
            assert_eq!(Some(value(partitions)), least, "value {index}");
        }
    }
}

#[test]
fn a_barrier_is_due_once_the_previous_one_is_answered() {
    let mut quorum = Quorum::new(&named(&["zero", "one", "two"]));
    assert!(!quorum.is_barrier_due());
    quorum.request_barrier(2, Shards::COMMON);
    assert!(quorum.is_barrier_due());
    let answers = quorum.next_barrier(u64::MAX).0;
    quorum.request_barrier(2, Shards::COMMON);
    assert!(!quorum.is_barrier_due());
    let (leases, doubts) = (Shards::NONE, Shards::NONE);
    quorum.on_delivered(ONE, Delivered { at: at(0), clock: clock(0), answers, leases, doubts });
    assert!(quorum.merge(&clock(0), Lsn(1), u64::MAX).contains(&QuorumAction::Send));
    assert!(quorum.is_barrier_due());
}

#[test]
#[should_panic(expected = "a dropped partition is not served")]
fn a_drop_of_a_partition_that_has_clients_is_noticed() {
    let quorum = Quorum::new(&partitioned(&["zero", "one", "two"], Some(2)));
    quorum.set_served(Shards::DATA);
    quorum.on_dropped(ShardId(3));
}
