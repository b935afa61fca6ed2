//! A deposed primary's records are void for every type, through state transfers and restarts.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::histories::{cases, command};
use super::*;
use crate::catalog::{Change, Namespace};
use crate::crdt::{Basis, KeyHistory, Provisional, Validity};
use crate::txn::change_catalog;

const LINEAGE: &[u8] = &[0, 1];

/// Stands in for the core that decides, which is in a later crate.
impl Region {
    fn term(&self) -> Option<Dot> {
        self.keyspace.catalog().dot(Namespace::Primaries, LINEAGE)
    }

    fn is_void(&self, dot: Dot, term: Dot) -> bool {
        let end = self.keyspace.catalog().get(Namespace::Primaries, LINEAGE);
        let end = end.map(|bytes| clock_of_bytes(&bytes).expect("a clock"));
        Some(term) < self.term() && end.is_some_and(|end| !end.covers(dot))
    }

    pub(super) fn admit(&self, record: &Foreign<'_>) -> Admission {
        match Note::term_in(record.effects, ShardId(0)) {
            Some((term, _)) if self.is_void(record.dot, term) => Admission::Void,
            _ => Admission::Provisional,
        }
    }

    pub(super) fn judge(&self) {
        let writes = self.provisional().writes(Shards::ALL, |_| true).into_iter();
        let void = writes.filter(|it| self.is_void(it.part.dot, it.part.term));
        let (void, term) = (Vec::from_iter(void.map(|it| it.part.dot)), self.term());
        self.provisional().edit(|list| {
            list.judge(ShardId(0), term, |it| {
                it.is_tainted = it.part.is_applied == void.contains(&it.part.dot);
            });
        });
    }

    /// Begins a term with the records that are here. The lineage is only their version vector.
    fn take_over(&mut self) {
        let claim = Change { name: vec![0], value: Some(Vec::new()) };
        change_catalog(&self.keyspace, &mut self.writer, Namespace::Primaries, &[claim]);
        let term = self.keyspace.catalog().dot(Namespace::Primaries, &[0]).expect("it has claimed");
        let lineage = |clock: &_, _: &_| vec![(LINEAGE.to_vec(), term, clock_to_bytes(clock))];
        log_lineages(&self.keyspace, &mut self.writer, lineage);
        self.judge();
        self.writer.terms =
            Some([(ShardId(0), term)].into_iter().collect::<BTreeMap<_, _>>().into());
        self.writer.led = Shards::COMMON;
        self.writer.lacks_majority = false;
        self.publish();
    }

    fn provisional(&self) -> &Provisional {
        self.keyspace.provisional().expect("it merges")
    }

    pub(super) fn is_tainted(&self) -> bool {
        self.judge();
        !self.provisional().tainted().is_empty()
    }

    fn run_plain(&mut self, commands: &[Command], lacks_majority: bool) {
        let terms = self.writer.terms.take();
        self.writer.lacks_majority = lacks_majority;
        self.run(b"k", commands);
        self.writer.lacks_majority = false;
        self.writer.terms = terms;
    }
}

/// Has a region request its tainted keys. Returns how many it takes, and how many are tainted on
/// the peer too.
fn correct(regions: &mut [Region], from: usize, to: usize) -> (usize, usize) {
    correct_with(regions, (from, to), 8, |_| {})
}

/// Like [`correct`], with pieces of `piece_len` bytes. `disturb` can change the notes on their way.
pub(super) fn correct_with(
    regions: &mut [Region],
    (from, to): (usize, usize),
    piece_len: usize,
    disturb: impl FnOnce(&mut Vec<Vec<u8>>),
) -> (usize, usize) {
    regions.iter().for_each(Region::judge);
    let keys = regions[to].provisional().tainted_after(Shards::ALL, None, usize::MAX);
    let Some(request) = KeyRequest::new(&regions[to].keyspace, keys) else { return (0, 0) };
    let request = KeyRequest::of_bytes(&request.to_bytes()).expect("the encoding is valid");
    let Some(mut sample) = request.sample(&regions[from].keyspace, &mut writer(), piece_len) else {
        return (0, 0);
    };
    let mut notes = vec![Vec::new()];
    while sample.encode_next(notes.last_mut().expect("it is not empty")) {
        notes.push(Vec::new());
    }
    disturb(&mut notes);
    let Region { keyspace, writer, .. } = &mut regions[to];
    let mut incoming = IncomingValues::default();
    let mut counts = (0, 0);
    for bytes in &notes {
        while incoming.advance(keyspace) {}
        match Effect::decode(&mut &bytes[..]) {
            Ok(Effect::Note(Note::Sample { clock, stable, effects })) => {
                let Ok(states) = KeyStates::decode(clock, stable, effects) else { break };
                counts.1 = states.tainted.len();
                counts.0 = states.install(keyspace, writer, &mut incoming);
            }
            Ok(Effect::Note(note)) => {
                let Ok(piece) = Piece::decode(&note) else { break };
                incoming.add(keyspace, writer, &piece);
                assert!(writer.log.is_empty(), "a piece logs nothing");
            }
            _ => break,
        }
    }
    regions[to].publish();
    counts
}

/// Sends the state of the key's stripe in place of all records, but for the keys `left_out`.
fn transfer_key(regions: &mut [Region], from: usize, to: usize, left_out: &[&[u8]]) {
    let (mut sent, clock) = (Vec::new(), regions[from].keyspace.clock());
    let stripe = regions[from].keyspace.key(b"k").stripe() as u16;
    encode_stripe_state(&regions[from].keyspace, (0, stripe), false, &mut sent);
    let (region, mut rest) = (&mut regions[to], &sent[..]);
    while let Ok(Effect::Note(note)) = Effect::decode(&mut rest) {
        let Region { keyspace, writer, .. } = region;
        if let Note::Catalog { entries } = note {
            catalog::merge_catalog_state(keyspace, writer, entries);
            continue;
        }
        let stripe = ProvisionalStripe::decode(&note).expect("the encoding is valid");
        let bytes =
            stripe.map(|it| it.without(&left_out.iter().copied().collect(), &keyspace.clock()));
        let instead = bytes.as_deref().and_then(|mut it| Effect::decode(&mut it).ok());
        let note = if let Some(Effect::Note(instead)) = instead { instead } else { note };
        merge_state(keyspace, writer, &note).expect("the encoding is valid");
    }
    hold(&region.keyspace, &mut region.writer, &clock);
    region.publish();
}

/// Region 0 runs `deposed` unseen, and region 1 takes over.
pub(super) fn depose(before: &[Command], deposed: &[Command]) -> Vec<Region> {
    let mut regions = regions();
    regions[0].take_over();
    before.iter().for_each(|it| regions[0].run(b"k", &[*it]));
    deliver_all(&mut regions);
    deposed.iter().for_each(|it| regions[0].run(b"k", &[*it]));
    regions[1].writer.now_ms += 1;
    regions[1].take_over();
    regions
}

fn commands() -> impl Strategy<Value = Vec<Command>> {
    let is_ordered = |it: &Command| !matches!(it, Command::Flush);
    prop::collection::vec(command().prop_filter("a flush is never void", is_ordered), 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(300)))]

    #[test]
    fn void_records_leave_no_trace(
        [before, deposed, dependent, successor, after] in [(); 5].map(|()| commands()),
        by_state: bool,
        restarts in 0..4,
    ) {
        let mut regions = depose(&before, &deposed);
        if !regions[0].log[regions[1].received[0]..].is_empty() {
            regions[0].run_plain(&dependent, false);
        }
        successor.iter().for_each(|it| regions[1].run(b"k", &[*it]));
        let expected = regions[1].contents();
        regions[0].restart();
        if restarts == 1 {
            regions[0].restart();
        }
        while deliver(&mut regions, 1, 2) {}
        if by_state {
            transfer_key(&mut regions, 0, 1, &[b"k"]);
        }
        deliver_all(&mut regions);
        if restarts > 0 {
            if restarts == 2 {
                regions[0].restart();
            }
            regions[0].fail_over();
        }
        correct(&mut regions, 1, 0);
        if restarts == 3 {
            regions[0].restart();
            regions[0].fail_over();
        }
        for region in &regions {
            prop_assert!(!region.is_tainted());
            prop_assert_eq!(region.contents(), expected.clone());
        }
        // The metadata is right too, or concurrent writes would now merge differently.
        for (at, command) in after.iter().enumerate() {
            regions[at % REGIONS].run_plain(&[*command], true);
        }
        deliver_all(&mut regions);
        prop_assert_eq!(regions[0].contents(), regions[1].contents());
        prop_assert_eq!(regions[2].contents(), regions[1].contents());
    }

    #[test]
    fn writes_without_a_majority_converge_beside_valid_provisional_ones(
        [before, provisional, alone, concurrent, after] in [(); 5].map(|()| commands()),
        is_stable: bool,
    ) {
        let mut regions = regions();
        before.iter().for_each(|it| regions[0].run(b"k", &[*it]));
        deliver_all(&mut regions);
        if is_stable {
            compact(&mut regions);
        }
        regions[0].take_over();
        provisional.iter().for_each(|it| regions[0].run(b"k", &[*it]));
        alone.iter().for_each(|it| regions[0].run_plain(&[*it], true));
        concurrent.iter().for_each(|it| regions[2].run_plain(&[*it], true));
        regions[0].fail_over();
        after.iter().for_each(|it| regions[0].run_plain(&[*it], true));
        deliver_all(&mut regions);
        prop_assert_eq!(regions[0].contents(), regions[1].contents());
        prop_assert_eq!(regions[2].contents(), regions[1].contents());
    }
}

#[test]
fn a_write_that_stands_carries_no_void_removal_along() {
    use Command::*;
    let cases: [(&[Command], Command, Command); 7] = [
        (&[Push(0)], Take(0, 1), Push(1)),
        (&[AddMember(0)], RemoveMember(0), AddMember(1)),
        (&[SetField(0, 1)], Delete, IncreaseField(0, 2)),
        (&[Score(0, 1)], Evict, Score(1, 1)),
        (&[Set(5)], Delete, Increase(1)),
        (&[AddMember(0), AddMember(1)], RemoveMember(0), RemoveMember(1)),
        (&[Push(0), Push(1)], Take(1, 1), Take(0, 1)),
    ];
    for (before, void, alone) in cases {
        let [with_void, without] = [&[void][..], &[]].map(|deposed| {
            let mut regions = depose(before, deposed);
            regions[0].run_plain(&[alone], true);
            deliver_all(&mut regions);
            _ = [0, 2].map(|to| correct(&mut regions, 1, to));
            assert_eq!(regions[0].contents(), regions[1].contents());
            match alone {
                // The positions of its elements differ.
                Push(_) | Take(..) => {
                    String::from_iter(BTreeSet::from_iter(list(&mut regions[1]).chars()))
                }
                _ => show(&regions[1].contents()),
            }
        });
        assert!(!without.is_empty());
        assert_eq!(with_void, without, "{alone:?} after {void:?}");
    }
}

#[test]
fn a_correction_is_remembered_while_the_log_or_a_copy_needs_it() {
    let mut regions = depose(&[Command::Set(1)], &[Command::Set(2)]);
    let void = regions[0].keyspace.sequencer().last_lsn();
    deliver_all(&mut regions);
    let Region { keyspace, writer, .. } = &mut regions[0];
    let read = Txn::single(keyspace, writer, 0, &keyspace.key(b"k")).basis();
    let validities =
        |region: &Region| [Basis::Record(void), read].map(|it| region.keyspace.validity(it));
    assert_eq!(validities(&regions[0]), [Validity::Pending; 2]);
    correct(&mut regions, 1, 0);
    let (region, key) = (&mut regions[0], (0, &b"k"[..]));
    let at = region.keyspace.sequencer().last_lsn();
    region.provisional().edit(|list| list.confirm(ShardId(0), at));
    assert_eq!(validities(region), [Validity::Void; 2]);

    let loaded = merging_keyspace(Origin(99));
    let snapshot = region.keyspace.conflicts_to_bytes().expect("it has a correction");
    loaded.restore_standing(&snapshot).expect("the encoding is valid");
    for keyspace in [&region.keyspace, &region.follower, &loaded] {
        let undone = keyspace.provisional().expect("it merges").undone();
        let history = [Lsn(void.0 - 1), void, at, at.next()].map(|lsn| undone.history(key, lsn));
        use KeyHistory::*;
        assert_eq!(history, [Intact, Wrong, Wrong, Corrected]);
        assert!(undone.is_void(void) && !undone.take_applied_skipped());
        let last = Lsn(at.0 + 10);
        for (minute, floor) in (1..).zip([void, at, at, last]) {
            assert!(!undone.is_empty());
            undone.prune(floor, last, minute * 60_000);
        }
        assert!(undone.is_empty());
    }
}

#[test]
fn an_increment_without_a_majority_outlives_the_void_one_before_it() {
    let mut regions = depose(&[Command::Increase(1)], &[Command::Increase(10)]);
    regions[0].run_plain(&[Command::Increase(100)], true);
    deliver_all(&mut regions);
    assert_eq!([0, 2].map(|to| correct(&mut regions, 1, to)), [(1, 0); 2]);
    assert_eq!(regions.iter().map(|it| show(&it.contents())).collect::<Vec<_>>(), ["101"; 3]);
}

#[test]
fn a_state_transfer_loses_no_write_to_a_tainted_key() {
    let mut regions = depose(&[], &[Command::AddMember(0)]);
    regions[0].run_plain(&[Command::AddMember(1)], true);
    transfer_key(&mut regions, 0, 1, &[]);
    assert!(regions[1].is_tainted());
    deliver_all(&mut regions);
    assert_eq!(correct(&mut regions, 1, 0), (0, 1));
    let region = &mut regions[0];
    keep_tainted(&region.keyspace, &mut region.writer, &(0, b"k"[..].into()));
    region.publish();
    assert_eq!(correct(&mut regions, 0, 1), (1, 0));
    assert!(!regions[0].is_tainted() && !regions[1].is_tainted());
    assert_eq!([0, 1].map(|at| show(&regions[at].contents())), ["a\nb"; 2]);
}

#[test]
fn a_sample_is_not_taken_by_a_replica_with_other_records() {
    let mut regions = depose(&[], &[Command::AddMember(0)]);
    deliver_all(&mut regions);
    regions[1].run(b"k", &[Command::AddMember(1)]);
    assert_eq!(correct(&mut regions, 1, 0), (0, 0));
    assert!(regions[0].is_tainted());
}

#[test]
fn a_lineage_outdates_the_samples_of_a_comparison() {
    let token = |region: &Region| region.keyspace.inspect_key(0, b"k", |_| {}).expect("free").0;
    for earlier in [&[][..], &[Command::AddMember(1)]] {
        let mut regions = depose(earlier, &[Command::AddMember(0)]);
        let before = token(&regions[2]);
        // Region 2 gets the lineage and skips the void record, so the key itself does not change.
        while deliver(&mut regions, 1, 2) {}
        while deliver(&mut regions, 0, 2) {}
        assert_eq!(regions[2].provisional().voided(), 1);
        assert_ne!(token(&regions[2]), before);
    }
}

#[test]
fn a_follower_forgets_what_its_leader_has_confirmed() {
    let mut regions = depose(&[Command::Set(1)], &[]);
    let region = &mut regions[0];
    let end = region.keyspace.sequencer().last_lsn();
    assert_eq!(region.provisional().confirmed(Shards::ALL), Lsn(end.0 - 1));
    let confirm = |lsn| region.provisional().edit(|list| list.confirm(ShardId(0), lsn));
    assert_eq!([confirm(Lsn(end.0 - 1)), confirm(end)], [false, true]);
    let listed = |it: &Region| it.follower.provisional().map(Provisional::unconfirmed);
    assert_eq!(listed(region), Some(Shards::COMMON));
    assert_eq!(log_confirmed(&region.keyspace, &mut region.writer, Lsn::ZERO, end), end);
    region.publish();
    assert_eq!(listed(region), Some(Shards::NONE));
}

#[test]
fn a_record_with_a_flush_takes_effect_and_taints_nothing() {
    let mut regions = depose(&[], &[]);
    regions[0].run(b"k", &[Command::Set(1), Command::Flush, Command::Set(2)]);
    deliver_all(&mut regions);
    for region in &regions {
        assert!(!region.is_tainted());
        assert_eq!(show(&region.contents()), "2");
        assert_eq!(region.follower.provisional().map(Provisional::unconfirmed), Some(Shards::NONE));
    }
}

#[test]
fn a_renewal_that_stands_keeps_its_value_beside_a_void_write_to_its_stripe() {
    let mut regions = regions();
    regions[0].take_over();
    regions[0].run_plain(&[Command::AddMember(0), Command::Expire(Some(10))], true);
    deliver_all(&mut regions);
    regions[0].run(b"{k}other", &[Command::Set(1)]);
    regions[0].run_plain(&[Command::Expire(Some(200))], true);
    let mut expected = regions[0].contents();
    expected.retain(|it| it.0 == b"k");
    assert_eq!(expected.len(), 1);
    regions.iter_mut().for_each(|it| it.writer.now_ms += 50);
    regions[1].take_over();
    regions[1].run(b"k", &[Command::Sweep]);
    while deliver(&mut regions, 1, 2) {}
    assert_eq!(regions[2].contents(), []);
    // The writer that merges has no term.
    regions[0].writer.terms = None;
    deliver_all(&mut regions);
    correct(&mut regions, 1, 0);
    for region in &regions {
        assert_eq!(region.contents(), expected);
    }
}
