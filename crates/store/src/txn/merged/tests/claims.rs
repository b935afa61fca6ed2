//! Concurrent pops and lock grants are conflicts, and other concurrent removals are not.

use super::Command::*;
use super::*;

type Body = fn(&mut Txn<'_>, &Key<'_>);

const POP: Body = |txn, key| txn.edit_list(key).expect("a list").take(0, 1);
const POP_SECOND: Body = |txn, key| txn.edit_list(key).expect("a list").take(1, 1);
const POP_ALL: Body = |txn, key| txn.edit_list(key).expect("a list").take(0, 2);
const TRIM: Body = |txn, key| txn.edit_list(key).expect("a list").remove(0, 1);
const DELETE: Body = |txn, key| _ = txn.delete(key);
const SPOP: Body = |txn, key| _ = txn.edit_set(key).expect("a set").take(b"a");
const SREM: Body = |txn, key| _ = txn.edit_set(key).expect("a set").remove(b"a");
const SADD_SPOP: Body = |txn, key| {
    txn.edit_set(key).expect("a set").add(b"a");
    SPOP(txn, key);
};
const GETDEL: Body = |txn, key| {
    txn.note_taken(key);
    txn.delete(key);
};
const LOCK: Body = |txn, key| {
    txn.put(key, b"1"[..].into(), Deadline::None);
    txn.note_granted(key, b"1");
};
const LOCK_UNLOCK: Body = |txn, key| {
    LOCK(txn, key);
    txn.delete(key);
};
const COUNTER: Body = |txn, key| {
    txn.put(key, b"0"[..].into(), Deadline::None);
    txn.note_granted(key, b"0");
};
const JOBS: &[Command] = &[Push(b'a'), Push(b'b')];

impl Region {
    fn claim(&mut self, body: Body) {
        let key = self.keyspace.key(b"k");
        body(&mut Txn::single(&self.keyspace, &mut self.writer, 0, &key), &key);
        self.publish();
    }

    /// Runs `body` as a script does.
    fn claim_tentatively(&mut self, body: Body, result: Result<(), ()>) {
        let key = self.keyspace.key(b"k");
        let mut txn = Txn::single(&self.keyspace, &mut self.writer, 0, &key);
        let _ = txn.tentatively(|txn| {
            body(txn, &key);
            result
        });
        txn.commit();
        self.publish();
    }

    /// The conflicts, oldest first. The follower must have the same ones.
    fn duplicates(&self) -> String {
        let [leader, follower] = [&self.keyspace, &self.follower].map(|keyspace| {
            keyspace.conflicts().expect("a region").newest().cloned().collect::<Vec<_>>()
        });
        assert_eq!(leader, follower);
        let lines =
            leader.iter().rev().map(|it| format!("{}:{}", it.kind(), it.name.escape_ascii()));
        lines.collect::<Vec<_>>().join(" ")
    }
}

fn prepared(before: &[Command]) -> Vec<Region> {
    let mut regions = regions();
    regions[0].run(b"k", before);
    deliver_all(&mut regions);
    regions
}

fn expect(regions: &mut [Region], expected: &str, case: &str) {
    deliver_all(regions);
    for region in &*regions {
        assert_eq!(region.duplicates(), expected, "{case}");
        assert_eq!(region.contents(), regions[0].contents(), "{case}");
    }
}

#[test]
fn only_concurrent_claims_of_the_same_thing_are_duplicates() {
    let member: &[Command] = &[AddMember(b'a')];
    let cases: [(&[Command], Body, Body, &str); 15] = [
        (JOBS, POP, POP, "duplicate-pop:a"),
        (JOBS, POP_ALL, POP_ALL, "duplicate-pop:a duplicate-pop:b"),
        (JOBS, POP_ALL, POP_SECOND, "duplicate-pop:b"),
        (JOBS, POP, POP_SECOND, ""),
        (JOBS, POP, TRIM, ""),
        (JOBS, POP_ALL, DELETE, ""),
        (member, SPOP, SPOP, "duplicate-pop:a"),
        (member, SPOP, SREM, ""),
        (member, SPOP, SADD_SPOP, ""),
        (&[], SADD_SPOP, SADD_SPOP, ""),
        (&[Set(1)], GETDEL, GETDEL, "duplicate-pop:"),
        (&[Set(1)], DELETE, DELETE, ""),
        (&[], LOCK, LOCK, "duplicate-lock:"),
        (&[], LOCK_UNLOCK, LOCK_UNLOCK, "duplicate-lock:"),
        (&[], COUNTER, COUNTER, ""),
    ];
    for (number, (before, first, second, expected)) in cases.into_iter().enumerate() {
        // In some round, the element's metadata is compacted in one region only.
        for (rounds, is_script) in (0..4).flat_map(|it| [(it, false), (it, true)]) {
            let mut regions = prepared(before);
            (0..rounds).for_each(|_| compact(&mut regions));
            regions[0].claim(first);
            compact(&mut regions);
            match is_script {
                true => regions[1].claim_tentatively(second, Ok(())),
                false => regions[1].claim(second),
            }
            expect(&mut regions, expected, &format!("case {number}, {rounds}, {is_script}"));
        }
    }
}

#[test]
fn a_lock_that_changes_hands_is_no_duplicate_and_leaves_nothing_behind() {
    let mut regions = regions();
    for at in [0, 1, 1, 2, 0] {
        regions[at].claim(LOCK_UNLOCK);
        expect(&mut regions, "", "in turn");
    }
    assert!(regions[0].keyspace.claims_memory() > 0);
    (0..3).for_each(|_| compact(&mut regions));
    for region in &regions {
        assert_eq!((region.keyspace.claims_memory(), region.follower.claims_memory()), (0, 0));
    }
}

#[test]
fn a_record_that_arrives_again_is_counted_once() {
    let mut regions = prepared(JOBS);
    (0..2).for_each(|at| regions[at].claim(POP));
    deliver_all(&mut regions);
    regions.iter_mut().for_each(|region| region.received = [0; REGIONS]);
    expect(&mut regions, "duplicate-pop:a", "again");
}

#[test]
fn a_new_leader_knows_the_claims_of_its_predecessor() {
    let mut regions = prepared(JOBS);
    (0..2).for_each(|at| regions[at].claim(POP));
    regions[0].fail_over();
    expect(&mut regions, "duplicate-pop:a", "after a failover");
}

#[test]
fn nothing_is_claimed_by_a_primary_or_an_undone_script() {
    let cases: [fn(&mut Region); 3] = [
        |region| {
            region.set_term(1);
            region.claim(POP);
        },
        |region| region.claim(|txn, key| txn.without_claims(|txn| POP(txn, key))),
        |region| region.claim_tentatively(POP, Err(())),
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let mut regions = prepared(JOBS);
        case(&mut regions[0]);
        regions[1].claim(POP);
        expect(&mut regions, "", &format!("case {number}"));
    }
}

#[test]
fn a_stored_pop_without_a_claim_is_no_duplicate() {
    let mut regions = frozen::reopen(frozen::POP_WITHOUT_CLAIM);
    assert!(deliver(&mut regions, 0, 1));
    regions[1].claim(POP);
    expect(&mut regions, "", "without a claim");
    assert_eq!(list(&mut regions[2]), "b");
}
