//! One replica and two others, message by message.

use trefoil_clock::{Dot, Hlc, Origin};

use super::*;

const ONE: RegionId = RegionId(1);
const TWO: RegionId = RegionId(2);
const NEARBY: Quorums = Quorums { reads: LOCAL, writes: LOCAL };

fn clock(stamp: u64) -> VersionVector {
    let mut clock = VersionVector::default();
    clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
    clock
}

fn at(lsn: u64) -> Position {
    Position { epoch: Epoch(3), lsn: Lsn(lsn) }
}

fn tell(holds: Position, asks: u64) -> Tell<'static> {
    let shards = Shards::ALL.bits();
    Tell { shards, holds, asks, waits: true, ..Tell::default() }
}

/// Without a clock, so nobody promises anything.
fn now(end: u64) -> Now<'static> {
    Now { epoch: Epoch(3), end: Lsn(end), last: &|| Lsn::ZERO, steady_ms: u64::MAX }
}

#[test]
fn a_write_is_held_by_as_many_as_have_said_so() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    quorum.gate(QUORUMS.iter().position(|word| *word == "all").expect("a word") as u8);
    assert_eq!(
        (quorum.held(1, Shards::COMMON), quorum.held(2, Shards::COMMON)),
        (Lsn(u64::MAX), Lsn(0))
    );
    let releases = |region, holds| quorum.on_message(region, &tell(holds, 0), &now(9)).releases;
    assert!(!releases(ONE, at(7)), "nobody waits for one alone");
    assert!(releases(TWO, at(5)));
    assert!(!releases(TWO, at(4)), "an old message");
    let other_reign = Position { epoch: Epoch(2), lsn: Lsn(8) };
    assert!(!releases(TWO, other_reign));
    let held = [2, 3, 4].map(|replicas| quorum.held(replicas, Shards::COMMON).0);
    assert_eq!(held, [7, 5, 0], "nobody is the fourth one");
    quorum.begin_reign(1);
    assert_eq!(quorum.held(2, Shards::COMMON), Lsn(0));
}

#[test]
fn a_question_is_answered_behind_what_was_acknowledged_when_it_came() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one"]));
    assert!(quorum.on_message(ONE, &tell(at(0), 4), &now(9)).asks);
    assert!(!quorum.on_message(ONE, &tell(at(0), 4), &now(20)).asks, "the same question");
    let answers = |told| quorum.says(ONE, Lsn(told), Lsn(20), true).answers;
    assert_eq!([0, 8, 9, 10].map(answers), [0, 0, 4, 4]);
    // Asked over another link, by another process.
    quorum.leave(ONE);
    assert_eq!(answers(10), 0);
}

#[test]
fn an_answer_counts_once_all_is_here_that_its_speaker_had_seen() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    quorum.draw(2, Shards::COMMON);
    assert_eq!(quorum.question(u64::MAX).0, 1);
    let told =
        |stamp, answers| Told { at: at(stamp), clock: clock(stamp), answers, leases: Shards::NONE };
    quorum.on_told(ONE, told(5, 1));
    quorum.on_told(ONE, told(6, 1));
    assert_eq!(quorum.look(&clock(4), Lsn(30), u64::MAX), News::default());
    assert_eq!(quorum.look(&clock(5), Lsn(31), u64::MAX), News { answered: true, merged: true });
    assert_eq!(
        [1, 2, 3].map(|replicas| quorum.answered(replicas, Shards::COMMON)),
        [u64::MAX, 1, 0]
    );
    // It is said to be held once this log has it.
    assert_eq!(quorum.says(ONE, Lsn(0), Lsn(30), true).holds, Position::default());
    assert_eq!(quorum.says(ONE, Lsn(0), Lsn(31), true).holds, at(5));
    assert!(quorum.has_told());
}

#[test]
fn who_falls_behind_goes_on_with_the_last_that_was_told() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one"]));
    for stamp in 1..=1_000 {
        quorum.on_told(
            ONE,
            Told { at: at(stamp), clock: clock(stamp), answers: 0, leases: Shards::NONE },
        );
    }
    let holds = |stamp| {
        quorum.look(&clock(stamp), Lsn(1), u64::MAX);
        quorum.says(ONE, Lsn(0), Lsn(1), true).holds
    };
    assert_eq!([40, 1_000].map(holds), [at(40), at(1_000)]);
}

#[test]
fn who_dials_anew_is_still_reachable() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    quorum.set_heard(ONE, true);
    quorum.leave(ONE);
    let asks_two = || quorum.is_needed(TWO, 2, Shards::COMMON);
    assert_eq!((quorum.reachable(Shards::COMMON), asks_two()), (2, false), "one is enough");
    quorum.set_heard(ONE, false);
    assert!(asks_two());
    assert_eq!((quorum.reachable(Shards::COMMON), quorum.replicas()), (1, 3));
}

#[test]
fn a_local_quorum_is_more_than_half_of_a_zone() {
    let quorum =
        Quorum::new(&RegionMap::named(&["east/a", "west/a", "west/b", "east/b", "east/c"]));
    let (far, near) = ([RegionId(1), RegionId(2)], [RegionId(3), RegionId(4)]);
    let local = usize::from(LOCAL);
    let holds = |region| {
        quorum.on_message(region, &tell(at(7), 0), &now(9));
    };
    far.into_iter().for_each(holds);
    let held = || [2, 3, local].map(|replicas| quorum.held(replicas, Shards::COMMON).0);
    assert_eq!(held(), [7, 7, 0]);
    holds(near[1]);
    assert_eq!(held(), [7, 7, 7]);
    far.into_iter().for_each(|region| quorum.set_heard(region, true));
    let lack = quorum.lacks(NEARBY, Shards::COMMON).expect("nobody is near").to_string();
    assert_eq!(lack, "2 of 3 replicas in this zone are needed, 1 can be reached");
    quorum.set_heard(near[0], true);
    assert_eq!(quorum.lacks(NEARBY, Shards::COMMON), None);
    let asked = |replicas: usize| {
        let is_needed = |region: &RegionId| quorum.is_needed(*region, replicas, Shards::COMMON);
        far.iter().chain(&near).copied().filter(is_needed).collect::<Vec<_>>()
    };
    assert_eq!((asked(2), asked(local)), (vec![near[0]], vec![near[0]]), "who is near comes first");
    quorum.draw(LOCAL, Shards::COMMON);
    assert_eq!(quorum.most().0, local);
    quorum.draw(2, Shards::COMMON);
    assert_eq!(asked(quorum.most().0).len(), 4, "whoever needs two may have any");
}

#[test]
fn who_is_alone_in_a_zone_is_its_quorum() {
    let quorum = Quorum::new(&RegionMap::named(&["east/a", "west/a", "west/b"]));
    assert_eq!(quorum.held(LOCAL.into(), Shards::COMMON), Lsn(u64::MAX));
    assert_eq!((quorum.need(LOCAL).needed, quorum.lacks(NEARBY, Shards::COMMON)), (1, None));
    let quorum = Quorum::new(&RegionMap::named(&["a", "b", "c"]));
    assert_eq!(quorum.need(LOCAL).needed, 2, "without zones all are near");
    quorum.begin(&BTreeSet::from([ONE]));
    assert_eq!(quorum.need(LOCAL).replicas, 2, "the last one is new");
    quorum.set_heard(TWO, true);
    assert_eq!(quorum.need(LOCAL).replicas, 3);
}

#[test]
fn who_is_new_counts_once_he_is_heard() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    quorum.begin(&BTreeSet::new());
    assert_eq!(quorum.replicas(), 3, "all begin together");
    quorum.begin(&BTreeSet::from([TWO]));
    assert_eq!(quorum.replicas(), 3, "new ones are named at the end");
    quorum.begin(&BTreeSet::from([ONE]));
    assert_eq!(quorum.replicas(), 2);
    quorum.set_heard(TWO, true);
    quorum.set_heard(TWO, false);
    assert_eq!(quorum.replicas(), 3);
}

#[test]
fn nobody_has_to_say_that_he_holds_what_was_let_go() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    let (gone, other) = (ShardId(3), ShardId(4));
    let held = |shards| quorum.held(2, shards);
    let releases = quorum.releases();
    quorum.on_left(gone);
    assert_eq!(held(gone.into()), Lsn(u64::MAX));
    assert_eq!(held(Shards::from(gone).with(other.into())), Lsn(0), "the other one is here");
    assert_ne!(quorum.releases(), releases);
    quorum.set_here(Shards::from(gone));
    assert_eq!(held(gone.into()), Lsn(0), "it came back");
}

#[test]
fn nobody_is_asked_while_all_others_show_nothing_that_is_not_here() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    quorum.gate(1);
    [ONE, TWO].into_iter().for_each(|region| quorum.set_heard(region, true));
    quorum.draw(2, Shards::COMMON);
    let (question, wants) = quorum.question(1_000);
    assert_eq!(wants, Shards::COMMON);
    let answer = |region, leases| {
        quorum.on_told(region, Told { at: at(5), clock: clock(5), answers: question, leases });
        quorum.look(&clock(5), Lsn(1), 1_001);
    };
    answer(ONE, Shards::COMMON);
    assert!(
        !quorum.is_leased(2, Shards::COMMON, 1_002),
        "the other one may show something to its clients"
    );
    answer(TWO, Shards::COMMON);
    assert!(
        quorum.is_leased(2, Shards::COMMON, 1_099) && !quorum.is_leased(2, Shards::COMMON, 1_100),
        "from when it was asked"
    );
    assert!(!quorum.is_leased(3, Shards::COMMON, 1_002), "one alone may have shown something");
    assert!(!quorum.lease_ends(Shards::COMMON, 1_050) && quorum.lease_ends(Shards::COMMON, 1_051));
}

#[test]
fn whoever_may_show_something_of_a_shard_has_to_promise() {
    let quorum = Quorum::new(&RegionMap::divided(&["zero", "one", "two", "three"], Some(3)));
    let (shard, three) = (Shards::from(ShardId(5)), RegionId(3));
    let serves = ShardOwnership { serves: shard, ..ShardOwnership::default() };
    let takes = ShardOwnership { takes: shard, ..ShardOwnership::default() };
    let is_leased = || quorum.is_leased(2, shard, 1_002);
    quorum.set_here(shard);
    quorum.gate(1);
    for region in [ONE, TWO, three] {
        quorum.set_heard(region, true);
        quorum.on_lies(region, serves, shard);
    }
    quorum.draw(2, shard);
    let (answers, wants) = quorum.question(1_000);
    assert_eq!(wants, shard);
    for region in [ONE, TWO] {
        quorum.on_told(region, Told { at: at(5), clock: clock(5), answers, leases: shard });
    }
    quorum.look(&clock(5), Lsn(1), 1_001);
    assert!(!is_leased(), "the third one has it, too");
    quorum.on_lies(three, ShardOwnership::default(), Shards::ALL);
    assert!(!is_leased(), "that may be long ago");
    quorum.on_lies(three, ShardOwnership::default(), Shards::NONE);
    assert!(is_leased());
    quorum.on_lies(three, takes, shard);
    assert!(!is_leased(), "it is about to have it");
    quorum.on_lies(three, ShardOwnership::default(), Shards::NONE);
    quorum.begin_reign(1);
    assert!(!is_leased(), "what was promised was promised to the reign before");
}

#[test]
fn who_writes_to_a_shard_promises_the_others_only() {
    let quorum = Quorum::new(&RegionMap::divided(&["zero", "one", "two"], Some(2)));
    let [written, other] = [5, 6].map(|shard| Shards::from(ShardId(shard)));
    quorum.gate(1);
    quorum.on_listens(ONE, true);
    quorum.on_writes(written, 1_000);
    let last = || Lsn(30);
    let now = Now { epoch: Epoch(3), end: Lsn(9), last: &last, steady_ms: 1_200 };
    let wants_leases = written.with(other).bits();
    quorum.on_message(ONE, &Tell { wants_leases, ..tell(at(9), 1) }, &now);
    assert_eq!(quorum.says(ONE, Lsn(30), Lsn(40), true).leases, other);
    quorum.end_promises(1_319);
    let released = |shards| quorum.promised(shards, || LastWrites::new(Lsn(10), Lsn(40))).0;
    assert_eq!([written, other].map(released), [0, 0], "as if all had been promised before");
    quorum.on_message(
        ONE,
        &Tell { wants_leases, ..tell(at(9), 2) },
        &Now { steady_ms: 1_300, ..now },
    );
    quorum.end_promises(1_320);
    assert_eq!([written, other].map(released), [u64::MAX, 9]);
}

#[test]
fn who_is_refused_or_far_away_does_not_ask_for_leases_for_a_while() {
    for (leases, answered_ms) in [(Shards::NONE, 1_001), (Shards::COMMON, 1_051)] {
        let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
        quorum.gate(1);
        [ONE, TWO].into_iter().for_each(|region| quorum.set_heard(region, true));
        let asks = |sent_ms, leases, answered_ms| {
            quorum.draw(2, Shards::COMMON);
            let (answers, wants) = quorum.question(sent_ms);
            quorum.on_told(ONE, Told { at: at(5), clock: clock(5), answers, leases });
            quorum.look(&clock(5), Lsn(1), answered_ms);
            !wants.is_empty()
        };
        assert!(asks(1_000, leases, answered_ms));
        // Answers to who did not want it to last are no refusals.
        let wants =
            [1, 500, 999, 1_000].map(|ms| asks(answered_ms + ms, Shards::NONE, answered_ms + ms));
        assert_eq!(wants, [false, false, false, true]);
    }
}

#[test]
fn replies_wait_for_who_was_promised_to_lack_nothing_that_they_show() {
    let quorum = Quorum::new(&RegionMap::named(&["zero", "one", "two"]));
    quorum.gate(1);
    quorum.on_listens(ONE, true);
    let last = || Lsn(30);
    let hears = |region, holds, asks, steady_ms| {
        let now = Now { epoch: Epoch(3), end: Lsn(9), last: &last, steady_ms };
        quorum.on_message(
            region,
            &Tell { wants_leases: u64::from(asks > 0), ..tell(at(holds), asks) },
            &now,
        );
    };
    let written = || LastWrites::new(Lsn(10), Lsn(40));
    let released = || quorum.released(2, Shards::COMMON, written).0;
    hears(TWO, 20, 0, 1_000);
    hears(ONE, 0, 0, 1_000);
    assert_eq!(released(), 0, "it was promised something before a restart, perhaps");
    assert!(quorum.end_promises(1_120) && !quorum.end_promises(1_120));
    assert_eq!(released(), 40, "what others wrote they hold");
    hears(ONE, 9, 1, 2_000);
    assert_eq!(released(), 9);
    let answers = |told| quorum.says(ONE, Lsn(told), Lsn(40), true);
    assert_eq!((answers(29).answers, answers(30).answers), (0, 1), "behind all that may be shown");
    assert_eq!(answers(30).leases, Shards::COMMON);
    hears(ONE, 10, 0, 2_001);
    assert_eq!(released(), 40);
    assert_eq!(quorum.owes(ONE, &written()), None);
    quorum.merging(
        (Some(TWO), ShardId(0)),
        || Lsn(25),
        || assert_eq!(released(), 10, "of whatever is merged"),
    );
    assert_eq!((released(), quorum.owes(ONE, &written())), (10, Some(Lsn(25))));
    quorum.merging((Some(ONE), ShardId(0)), || Lsn(35), || ());
    hears(ONE, 25, 0, 2_002);
    assert_eq!(released(), 40, "what it made itself it has");
    // Who writes promises nothing.
    quorum.on_writes(Shards::COMMON, 2_003);
    hears(ONE, 25, 2, 2_100);
    assert!(answers(40).leases.is_empty() && quorum.end_promises(2_120));
    assert_eq!(released(), 40);
}
