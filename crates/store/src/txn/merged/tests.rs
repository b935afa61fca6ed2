//! Convergence tests: regions write the same keys with real transactions, and they and their
//! followers must end up equal.

mod claims;
mod conflicts;
mod counters;
mod deadlines;
mod deferred;
mod detached;
mod direct;
mod expiry;
mod flush;
mod frozen;
mod histories;
mod json;
mod large_writes;
mod model;
mod order;
mod patches;
mod pieces;
mod provisional;
mod purge;
mod repair;
mod streams;
mod strings;
mod tentative;
mod terms;

use std::ops::ControlFlow;

use trefoil_clock::{Hlc, MatrixClock, Origin, RegionId};

use super::*;
use crate::apply::{Record, Stop, apply, apply_exclusive, apply_live, load_piece};
use crate::collection::{Direction, Field, Score};
use crate::crdt::clock_of_bytes;
use crate::hyperloglog::{Encoding, Registers, Update};
use crate::key::{Key, STRIPES};
use crate::record::{LogBatch, Note, Stamp};
use crate::txn::tests::{contents, keyspace, records, writer};
use crate::txn::{Deadline, WrongType};
use crate::walk::piece;

const REGIONS: usize = 3;

/// A client command. There are few keys and names, so that writes collide.
#[derive(Clone, Copy, Debug)]
enum Command {
    Set(u8),
    /// One of a few values, with memcached attributes that vary more.
    SetItem(u8, Deadline),
    SetKeepingDeadline(u8),
    Append,
    Increase(i8),
    Delete,
    Evict,
    /// Writes the whole value again, as a RENAME to this key would.
    PutWhole,
    /// A rate limiter: increments, and lets a new counter expire after this many milliseconds.
    CountRequest(u8),
    /// Expires after this many milliseconds, or never.
    Expire(Option<u8>),
    /// Deletes the key or its fields if they have expired, as the background scan does.
    Sweep,
    ExpireField(u8, u8),
    SetField(u8, u8),
    IncreaseField(u8, i8),
    RemoveField(u8),
    AddMember(u8),
    RemoveMember(u8),
    Score(u8, u8),
    IncreaseScore(u8, i8),
    RemoveScored(u8),
    Push(u8),
    /// Inserts before this index, or at the end.
    Insert(u8, u8),
    Replace(u8, u8),
    /// Removes a range: start index and count.
    Take(u8, u8),
    /// Raises a register of a HyperLogLog to a rank. Rank 0 only creates the sketch.
    Raise(u16, u8),
    /// Writes a whole sketch with one register set, keeping the deadline. A dense one is not
    /// canonical.
    SetSketch(u16, Encoding),
    Flush,
    Stream(streams::StreamCommand),
    Json(json::JsonCommand),
    Large(strings::StringCommand),
}

/// A region with a leader and one follower.
struct Region {
    keyspace: Keyspace,
    writer: Writer,
    follower: Keyspace,
    /// The origin of the current leader's records. Each new leader uses a new one.
    origin: Origin,
    /// Its version vector.
    clock: VersionVector,
    horizon: MatrixClock,
    /// Its local records in order, each with its version vector.
    log: Vec<(Dot, VersionVector, Vec<u8>)>,
    /// The same records with whole strings, which are delivered instead of a state transfer.
    substitutes: Vec<Vec<u8>>,
    /// How many records of each region it has merged.
    received: [usize; REGIONS],
    /// All records that the leader has logged.
    records: Vec<(Stamp, Vec<u8>)>,
    saving: Option<Saving>,
    /// The sender of the state transfer in progress, and its version vector at the start.
    taking: Option<(usize, VersionVector)>,
    /// Keeps stable metadata, and merges every record by the full join.
    remembers_all: bool,
    /// Gives every write a dot map at once, and merges every record by the full join.
    is_eager: bool,
}

/// A half-written snapshot.
struct Saving {
    start: Stamp,
    standing: Vec<u8>,
    pieces: Vec<Vec<u8>>,
}

impl Saving {
    /// Takes the pieces of every second stripe.
    fn take(&mut self, keyspace: &Keyspace, from: u16) {
        for stripe in (from..STRIPES as u16).step_by(2) {
            let mut place = Some(0);
            while let Some(at) = place.filter(|_| keyspace.has_table(0)) {
                let mut out = Vec::new();
                let taken = piece(keyspace, 0, stripe, at, self.start.lsn, &mut out);
                for mut large in taken.large {
                    while large.encode_part(&mut out) {}
                }
                place = taken.next_place;
                self.pieces.push(out);
            }
        }
    }
}

impl Region {
    fn new(number: u32) -> Region {
        let mut horizon = MatrixClock::default();
        let others = (0..REGIONS as u32).filter(|&other| other != number).map(RegionId);
        horizon.set_others(&VersionVector::default(), others);
        Region {
            keyspace: merging_keyspace(Origin(number)),
            writer: writer(),
            follower: merging_keyspace(Origin(number)),
            origin: Origin(number),
            clock: VersionVector::default(),
            horizon,
            log: Vec::new(),
            substitutes: Vec::new(),
            received: [0; REGIONS],
            records: Vec::new(),
            saving: None,
            taking: None,
            remembers_all: false,
            is_eager: false,
        }
    }

    /// Runs commands in one transaction. A command that hits the wrong type does nothing.
    fn run(&mut self, name: &[u8], commands: &[Command]) {
        let key = self.keyspace.key(name);
        let mut txn = match commands.iter().any(|command| matches!(command, Command::Flush)) {
            true => Txn::exclusive(&self.keyspace, &mut self.writer, 0),
            false => Txn::single(&self.keyspace, &mut self.writer, 0, &key),
        };
        commands.iter().for_each(|&command| {
            let _ = carry_out(&mut txn, &key, command);
        });
        txn.commit();
        self.publish();
    }

    /// Sends new log records to the follower, and queues the local ones for the other regions.
    fn publish(&mut self) {
        for (stamp, effects) in records(&self.writer.log.take(LogBatch::default())) {
            self.publish_record(stamp, effects);
        }
    }

    fn publish_record(&mut self, stamp: Stamp, effects: Vec<u8>) {
        follow(&self.follower, stamp, &effects);
        self.records.push((stamp, effects.clone()));
        match Effect::decode(&mut &effects[..]) {
            Ok(Effect::Note(
                Note::Merged { clock, .. } | Note::Kept { clock, .. } | Note::Holds { clock },
            )) => {
                self.clock.join(&clock_of_bytes(clock).expect("a clock"));
            }
            Ok(Effect::Note(Note::Progress { .. } | Note::State { .. })) => {}
            Ok(Effect::Note(Note::Spans { shards: partitions })) if partitions.is_empty() => {}
            _ => {
                let dot = Dot { stamp: stamp.hlc, origin: self.origin };
                self.clock.advance(dot);
                self.log.push((dot, self.clock.clone(), effects));
            }
        }
    }

    /// Promotes the follower.
    fn fail_over(&mut self) {
        std::mem::swap(&mut self.keyspace, &mut self.follower);
        self.origin.0 += REGIONS as u32;
        self.stand();
    }

    /// Logs the region's progress and drops stable metadata.
    fn stand(&mut self) {
        let (held, stable) = match self.remembers_all {
            true => Default::default(),
            false => (self.horizon.held(&self.clock), self.horizon.stable(&self.clock)),
        };
        let before = self.keyspace.standing().expect("a region");
        let standing = RegionProgress { origin: self.origin, held, stable, ..before };
        stand(&self.keyspace, &mut self.writer, standing, true);
        self.keyspace.drop_stable_metadata();
        // Some leaders compact their deferred writes, which must not change any result.
        let is_limited = self.is_eager || self.origin.0 % 4 == 1;
        self.keyspace.compact_metadata(if is_limited { 0 } else { u64::MAX });
        if self.origin.0 % 4 == 2 {
            let crdt = self.keyspace.crdt().expect("it merges");
            let stripes = (0..2).map(|key| self.keyspace.key(&[b'k', key]).stripe());
            stripes.for_each(|stripe| fold_slice(crdt, &mut crdt.keys(0, stripe)));
        }
        self.publish();
    }

    /// Starts a snapshot, or finishes it and restarts the follower from it and the log.
    fn restart(&mut self) {
        let Some(mut saving) = self.saving.take() else {
            if self.keyspace.is_ahead() {
                return;
            }
            let start = self.keyspace.sequencer().last();
            let standing = self.keyspace.standing_to_bytes().expect("a region");
            let mut saving = Saving { start, standing, pieces: Vec::new() };
            saving.take(&self.keyspace, 0);
            self.saving = Some(saving);
            return;
        };
        saving.take(&self.keyspace, 1);
        let (loaded, mut writer) = (merging_keyspace(Origin(99)), writer());
        loaded.restore_standing(&saving.standing).expect("the encoding is valid");
        for piece in &saving.pieces {
            load_piece(&loaded, &mut writer, piece).expect("the encoding is valid");
        }
        let unconfirmed =
            self.keyspace.provisional().is_some_and(|it| !it.unconfirmed().is_empty());
        if let Some(end) = self.keyspace.conflicts_to_bytes().filter(|_| unconfirmed) {
            loaded.restore_standing(&end).expect("the encoding is valid");
        }
        for (stamp, effects) in self.records.iter().filter(|(at, _)| at.lsn > saving.start.lsn) {
            apply(&loaded, &mut writer, *stamp, effects).expect("the encoding is valid");
        }
        let last = self.keyspace.sequencer().last();
        loaded.sequencer().resume(last.lsn, last.hlc);
        self.follower = loaded;
    }

    fn number(&self) -> usize {
        self.origin.0 as usize % REGIONS
    }

    fn contents(&self) -> Vec<(Vec<u8>, Vec<u8>, Option<u64>)> {
        let contents = contents(&self.keyspace, 0);
        assert_eq!(contents, super::super::tests::contents(&self.follower, 0), "a follower");
        contents
    }
}

fn merging_keyspace(origin: Origin) -> Keyspace {
    keyspace().with_crdt(origin)
}

fn follow(follower: &Keyspace, stamp: Stamp, effects: &[u8]) {
    let mut writer = writer();
    let record = Record { stamp, effects };
    match apply_live(follower, &mut writer, &[record]).stop {
        None => {}
        Some(Stop::NeedsExclusive) => {
            apply_exclusive(follower, &mut writer, record).expect("the encoding is valid");
        }
        Some(Stop::Malformed(error)) => panic!("{error}"),
    }
}

fn text(value: u8) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn carry_out(txn: &mut Txn<'_>, key: &Key<'_>, command: Command) -> Result<(), WrongType> {
    let now_ms = txn.now_ms();
    let deadline_in = |ms: u8| now_ms + u64::from(ms);
    match command {
        Command::Set(value) => drop(txn.put(key, (&text(value)[..]).into(), Deadline::None)),
        Command::SetKeepingDeadline(it) => _ = txn.put(key, text(it)[..].into(), Deadline::Keep),
        Command::SetItem(seed, deadline) => set_item(txn, key, seed, deadline),
        Command::Append if txn.string(key)?.is_none() => {}
        Command::Append => txn.append(key, b"0"),
        Command::Increase(by) => {
            let before = txn.string(key)?.and_then(|it| number(it.bytes())).unwrap_or(0);
            let sum = (before + i64::from(by)).to_string();
            txn.increase(key, Some(i64::from(by).into()), sum.as_bytes());
        }
        Command::Delete => drop(txn.delete(key)),
        Command::PutWhole => large_writes::put_whole(txn, key),
        Command::Evict => drop(txn.evict(key)),
        Command::CountRequest(window) => deadlines::count_request(txn, key, window)?,
        Command::Expire(after) => drop(txn.set_deadline(key, after.map(deadline_in))),
        Command::Sweep => drop(txn.delete_expired(key)),
        Command::ExpireField(name, after) => {
            let deadline = Some(deadline_in(after));
            txn.edit_hash(key)?.put(Field { name: &[name], value: b"5", deadline });
        }
        Command::SetField(name, value) => drop(txn.edit_hash(key)?.set(&[name], &text(value))),
        Command::IncreaseField(name, by) => {
            let mut hash = txn.edit_hash(key)?;
            let before = hash.view().get(&[name]).map(|it| (number(it.value), it.deadline));
            let (before, deadline) = before.unwrap_or_default();
            let sum = (before.unwrap_or(0) + i64::from(by)).to_string();
            let field = Field { name: &[name], value: sum.as_bytes(), deadline };
            hash.increase(field, Some(i64::from(by).into()));
        }
        Command::RemoveField(name) => drop(txn.edit_hash(key)?.remove(&[name])),
        Command::AddMember(name) => drop(txn.edit_set(key)?.add(&[name])),
        Command::RemoveMember(name) => drop(txn.edit_set(key)?.remove(&[name])),
        Command::Score(name, score) => {
            txn.edit_sorted_set(key)?.put(&[name], Score::new(score.into()).expect("a number"));
        }
        Command::IncreaseScore(name, by) => {
            let mut sorted = txn.edit_sorted_set(key)?;
            let before = sorted.view().score(&[name]).unwrap_or_default();
            let by = f64::from(by) / 10.0;
            let score = Score::new(before.value() + by).expect("a number");
            sorted.increase(&[name], score, by);
        }
        Command::RemoveScored(name) => drop(txn.edit_sorted_set(key)?.remove(&[name])),
        Command::Push(value) => txn.edit_list(key)?.push(&[value]),
        Command::Insert(index, value) => txn.edit_list(key)?.insert(index.into(), &[value]),
        Command::Replace(index, value) => {
            let mut list = txn.edit_list(key)?;
            if u64::from(index) < list.len() {
                list.replace(index.into(), &[value]);
            }
        }
        Command::Take(start, count) => txn.edit_list(key)?.remove(start.into(), count.into()),
        Command::Raise(index, rank) => {
            let updates = Update::new(index, rank).into_iter();
            txn.raise_registers(key, updates, Encoding::Sparse).map_err(|_| WrongType)?;
        }
        Command::SetSketch(index, encoding) => set_sketch(txn, key, index, encoding),
        Command::Large(command) => strings::run(txn, key, command),
        Command::Flush => txn.flush(0),
        Command::Stream(command) => drop(streams::run(txn, key, command)?),
        Command::Json(command) => json::run(txn, key, command)?,
    }
    Ok(())
}

fn set_item(txn: &mut Txn<'_>, key: &Key<'_>, seed: u8, deadline: Deadline) {
    let item = crate::Item::with_flags((seed % 3).into())
        .stamped(Hlc(seed.into()), crate::CasIssuer::default());
    txn.put_with_item(key, (&text(seed % 2)[..]).into(), Some(item), deadline);
}

fn set_sketch(txn: &mut Txn<'_>, key: &Key<'_>, index: u16, encoding: Encoding) {
    let mut registers = Registers::default();
    registers.extend(Update::new(index, 2));
    txn.put(key, (&registers.encode(encoding)[..]).into(), Deadline::Keep);
}

/// Delivers one region's next record to another, unless a causal dependency is missing. Returns
/// whether it was delivered.
fn deliver(regions: &mut [Region], from: usize, to: usize) -> bool {
    let at = regions[to].received[from];
    let Some((dot, clock, effects)) = regions[from].log.get(at).cloned() else { return false };
    let to = &mut regions[to];
    let is_known = |end: Dot| end == dot || to.clock.covers(end);
    if from == to.number() || !clock.ends().all(is_known) {
        return false;
    }
    let foreign = Foreign { dot, others: Shards::NONE, clock: &clock, effects: &effects };
    let admission = to.admit(&foreign);
    let mut try_merge = |is_alone| {
        let options = MergeOptions { is_alone, admission, ..MergeOptions::default() };
        merge_as(&to.keyspace, &mut to.writer, &foreign, &options).expect("the encoding is valid")
    };
    let merged = match try_merge(to.remembers_all || to.is_eager) {
        Merged::NeedsExclusive => try_merge(true),
        merged => merged,
    };
    if merged == Merged::TooEarly {
        return false;
    }
    if merged == Merged::NeedsState {
        let to = to.number();
        strings::supply_result(regions, from, to);
        return true;
    }
    to.judge();
    to.publish();
    to.received[from] += 1;
    to.horizon.on_acked(RegionId(from as u32), &clock);
    true
}

/// Runs the first or the second half of a state transfer.
fn transfer(regions: &mut [Region], from: usize, to: usize) {
    let begun = regions[to].taking.take();
    let from = begun.as_ref().map_or(from, |(from, _)| *from);
    if from == to {
        return;
    }
    let (half, clock) = match &begun {
        None => (0, regions[from].keyspace.clock()),
        Some((_, clock)) => (1, clock.clone()),
    };
    for stripe in (half..STRIPES as u16).step_by(2) {
        for table in regions[from].keyspace.tables().collect::<Vec<_>>() {
            let mut sent = Vec::new();
            encode_stripe_state(&regions[from].keyspace, (table, stripe), false, &mut sent);
            let Ok(Effect::Note(note)) = Effect::decode(&mut &sent[..]) else {
                panic!("this is no state")
            };
            let to = &mut regions[to];
            merge_state(&to.keyspace, &mut to.writer, &note).expect("the encoding is valid");
        }
    }
    let region = &mut regions[to];
    match begun {
        None => region.taking = Some((from, clock)),
        Some(_) => drop(hold(&region.keyspace, &mut region.writer, &clock)),
    }
    region.publish();
}

fn deliver_all(regions: &mut [Region]) {
    while (0..REGIONS * REGIONS).filter(|at| deliver(regions, at / REGIONS, at % REGIONS)).count()
        > 0
    {}
}

/// Exchanges progress between all regions, which then drop stable metadata.
fn compact(regions: &mut [Region]) {
    let sent: Vec<_> =
        regions.iter().map(|it| (it.clock.clone(), it.horizon.held(&it.clock))).collect();
    for (to, region) in regions.iter_mut().enumerate() {
        for (from, (holds, knows)) in sent.iter().enumerate().filter(|(from, _)| *from != to) {
            // A version vector arrives only after the records that it covers.
            if region.clock.includes(holds) {
                region.horizon.on_acked(RegionId(from as u32), holds);
                region.horizon.on_held(RegionId(from as u32), knows);
            }
        }
        region.stand();
    }
}

fn regions() -> Vec<Region> {
    (0..REGIONS as u32).map(Region::new).collect()
}

/// Runs `before` everywhere, then `first` and `second` concurrently in two regions, and checks the
/// merged result.
fn check(before: &[Command], first: &[Command], second: &[Command], expected: &str) {
    for swapped in [false, true] {
        let mut regions = regions();
        regions[0].run(b"k", before);
        deliver_all(&mut regions);
        let (a, b) = if swapped { (1, 0) } else { (0, 1) };
        regions[a].run(b"k", first);
        regions[b].run(b"k", second);
        deliver_all(&mut regions);
        let shown: Vec<String> = regions.iter().map(|region| show(&region.contents())).collect();
        assert_eq!(shown, [expected; REGIONS], "{first:?} and {second:?}");
    }
}

fn show(contents: &[(Vec<u8>, Vec<u8>, Option<u64>)]) -> String {
    let names =
        |&byte: &u8| char::from(if byte < 10 && byte != b'\n' { b'a' + byte } else { byte });
    contents.iter().flat_map(|(_, value, _)| value.iter().map(names)).collect()
}

#[test]
fn concurrent_command_pairs_merge_as_specified() {
    use Command::*;
    let set = &[Set(5)][..];
    check(set, &[Increase(1)], &[Increase(2)], "8");
    check(&[], &[Increase(1)], &[Increase(2)], "3");
    check(set, &[Increase(1)], &[Delete], "1");
    check(&[SetField(0, 1)], &[Delete], &[SetField(1, 2)], "b\n2");
    check(&[AddMember(0)], &[AddMember(0)], &[RemoveMember(0)], "a");
    check(&[AddMember(0), AddMember(1)], &[RemoveMember(0)], &[RemoveMember(1)], "");
    check(&[SetField(0, 1)], &[IncreaseField(0, 2)], &[IncreaseField(0, 3)], "a\n6");
    check(&[Score(0, 1)], &[IncreaseScore(0, 1)], &[IncreaseScore(0, 2)], "1.3\na");
    check(set, &[Flush], &[Increase(1)], "1");
    check(set, &[Set(7), Increase(1)], &[Increase(2), Increase(2)], "12");
}

/// A region's list, as text.
fn list(region: &mut Region) -> String {
    let key = region.keyspace.key(b"k");
    let mut txn = Txn::single(&region.keyspace, &mut region.writer, 0, &key);
    let mut text = String::new();
    if let Some(list) = txn.list(&key).expect("a list") {
        list.walk(Direction::Forward, 0, |value| {
            text.push(value[0].into());
            ControlFlow::Continue(())
        });
    }
    text
}

#[test]
fn concurrent_list_edits_keep_their_positions() {
    use Command::*;
    let push = |text: &str| text.bytes().map(Push).collect::<Vec<_>>();
    let insert = |at: u8, text: &str| {
        text.bytes().zip(at..).map(|(it, at)| Insert(at, it)).collect::<Vec<_>>()
    };
    for (first, second, expected) in [
        (push("x"), push("y"), "abcdxy"),
        (insert(0, "x"), push("y"), "xabcdy"),
        // Runs of consecutive inserts don't interleave.
        (insert(2, "xyz"), insert(2, "123"), "abxyz123cd"),
        (vec![Take(0, 1)], vec![Take(0, 2)], "cd"),
        (vec![Take(1, 1)], insert(1, "x"), "axcd"),
        (vec![Replace(1, b'x')], vec![Replace(1, b'y')], "aycd"),
        (vec![Replace(1, b'x')], vec![Take(0, 4)], "x"),
        (vec![Delete], push("y"), "y"),
    ] {
        let mut regions = regions();
        regions[0].run(b"k", &push("abcd"));
        deliver_all(&mut regions);
        (0..3).for_each(|_| compact(&mut regions));
        regions[0].run(b"k", &first);
        regions[1].run(b"k", &second);
        deliver_all(&mut regions);
        let shown: Vec<String> = regions.iter_mut().map(list).collect();
        assert_eq!(shown, [expected; REGIONS], "{first:?} and {second:?}");
    }
}

#[test]
fn followers_apply_a_large_list_removal() {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::Push(1); 4_000]);
    regions[0].run(b"k", &[Command::Take(7, 200); 15]);
    deliver_all(&mut regions);
    let shown: Vec<usize> = regions.iter().map(|region| region.contents()[0].1.len()).collect();
    assert_eq!(list(&mut regions[1]).len(), 1_000);
    assert_eq!(shown, [shown[0]; REGIONS]);
}

#[test]
fn causally_stable_writes_leave_no_metadata() {
    let mut regions = regions();
    for (at, region) in regions.iter_mut().enumerate() {
        region.run(b"n", &[Command::Increase(1)]);
        region.run(b"h", &[Command::SetField(at as u8, 1)]);
    }
    deliver_all(&mut regions);
    assert!(regions.iter().all(|region| region.keyspace.unsettled() == 2));
    (0..3).for_each(|_| compact(&mut regions));
    assert!(regions.iter().all(|region| region.keyspace.unsettled() == 0));
    regions[2].run(b"n", &[Command::Increase(1)]);
    deliver_all(&mut regions);
    assert!(regions.iter().all(|region| region.contents()[1].1 == b"4"));
}

#[test]
fn a_lagging_peer_does_not_resurrect_a_deleted_key_on_a_new_region() {
    let mut regions = regions();
    regions[0].run(b"key", &[Command::Set(1)]);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    regions[0].run(b"key", &[Command::Delete]);
    regions[1].run(b"other", &[Command::Set(2)]);
    let mut new = Region::new(2);
    let stripe = new.keyspace.key(b"key").stripe() as u16;
    for region in &regions[..2] {
        let mut sent = Vec::new();
        encode_stripe_state(&region.keyspace, (0, stripe), true, &mut sent);
        let Ok(Effect::Note(note)) = Effect::decode(&mut &sent[..]) else {
            panic!("this is no state")
        };
        merge_state(&new.keyspace, &mut new.writer, &note).expect("the encoding is valid");
    }
    new.publish();
    assert_eq!(show(&new.contents()), "");
}

#[test]
fn an_increment_concurrent_with_an_expiry_keeps_the_deadline() {
    let mut regions = regions();
    regions[0].run(b"n", &[Command::Set(5), Command::Expire(Some(10))]);
    deliver_all(&mut regions);
    regions[1].run(b"n", &[Command::Increase(1)]);
    regions[0].writer.now_ms += 20;
    // The access finds the key expired.
    regions[0].run(b"n", &[Command::Delete]);
    deliver_all(&mut regions);
    for region in &regions {
        let contents = region.contents();
        assert_eq!(contents, [(b"n".to_vec(), b"1".to_vec(), Some(1_000_010))]);
    }
}

/// Adds to the score of a member.
fn increase(region: &mut Region, by: f64) {
    let key = region.keyspace.key(b"z");
    let mut txn = Txn::single(&region.keyspace, &mut region.writer, 0, &key);
    let mut sorted = txn.edit_sorted_set(&key).expect("a sorted set");
    let before = sorted.view().score(b"m").unwrap_or_default().value();
    sorted.increase(b"m", Score::new(before + by).expect("a number"), by);
    drop(sorted);
    txn.commit();
    region.publish();
}

#[test]
fn an_increment_that_became_stable_during_a_snapshot_counts_once() {
    let mut regions = regions();
    assert_eq!(regions[1].keyspace.key(b"z").stripe() % 2, 1, "it comes into the second half");
    increase(&mut regions[0], ((1u64 << 53) - 1) as f64);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    regions[1].restart();
    increase(&mut regions[0], 1.0);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    regions[1].restart();
    regions[1].fail_over();
    increase(&mut regions[0], 2.0);
    deliver_all(&mut regions);
    let shown: Vec<_> = regions.iter().map(Region::contents).collect();
    assert!(shown.iter().all(|contents| contents[0].1 == b"9007199254740994\nm"), "{shown:?}");
}

#[test]
fn scores_that_are_rounded_are_added_up_exactly() {
    let mut regions = regions();
    increase(&mut regions[0], 1e16);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    for _ in 0..3 {
        increase(&mut regions[1], 1.0);
    }
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    increase(&mut regions[2], 1.0);
    deliver_all(&mut regions);
    let expected = b"10000000000000004\nm";
    assert!(regions.iter().all(|region| region.contents()[0].1 == expected));
}
