//! JSON writes on detached keys merge like writes in place.

use proptest::prelude::*;
use trefoil_json::Number;

use super::histories::{Step, command, go_through, steps, take_step};
use super::json::JsonCommand::{self, *};
use super::json::{START, all, concurrently, shown};
use super::*;
use crate::txn::DetachedKeys;
use crate::types::Elements;
use crate::types::json::Json;

/// Commands that have run on a detached key.
pub(super) struct Detached {
    name: Vec<u8>,
    detached: DetachedKeys,
    writer: Writer,
}

impl Region {
    pub(super) fn detach(&mut self, name: &[u8], commands: &[Command]) -> Detached {
        let key = self.keyspace.key(name);
        let detached =
            Txn::single(&self.keyspace, &mut self.writer, 0, &key).detach_keys([(0, name)]);
        let mut writer = detached.writer(&mut self.writer);
        let mut txn = detached.txn(&mut writer, 0);
        commands.iter().for_each(|&command| _ = carry_out(&mut txn, &key, command));
        txn.commit();
        Detached { name: name.into(), detached, writer }
    }

    pub(super) fn adopt(&mut self, Detached { name, detached, mut writer }: Detached) -> bool {
        let key = self.keyspace.key(&name);
        let mut txn = Txn::single(&self.keyspace, &mut self.writer, 0, &key);
        let is_adopted = txn.adopt(&detached, &mut writer);
        assert!(txn.commit().written.is_none() || is_adopted);
        self.publish();
        is_adopted
    }

    fn run_detached(&mut self, commands: &[JsonCommand]) {
        let detached = self.detach(b"k", &all(commands));
        assert!(self.adopt(detached));
    }
}

/// Delivers everything, and returns the document that all regions and their followers then have.
fn converged(regions: &mut [Region]) -> String {
    take_step(regions, &Step::CatchUp);
    assert!(regions.iter().all(|region| region.contents() == regions[0].contents()));
    shown(&mut regions[0], b"k")
}

#[test]
fn concurrent_increments_and_insertions_are_all_kept() {
    for is_stable in [false, true] {
        let mut regions = concurrently(&[], &[], is_stable);
        let one = Add("n", Number::Integer(1));
        // Equal clocks, so that only the origin tells the new items apart.
        regions.iter_mut().for_each(|region| region.writer.now_ms = 2_000_000);
        regions[0].run_detached(&[one, Push("l", "3"), Remove("o.x")]);
        regions[1].run_detached(&[one, one, Push("l", "4"), Extend("s", r#""b""#)]);
        regions[2].writer.now_ms += 1;
        regions[2].run(b"k", &all(&[one, Push("l", "5"), Set("o.y", "2")]));
        assert_eq!(converged(&mut regions), r#"{"n":5,"s":"ab","l":[1,2,3,4,5],"o":{"y":2}}"#);
    }
}

#[test]
fn a_merge_that_changes_the_value_voids_the_write() {
    let mut regions = concurrently(&[], &[], true);
    let detached = regions[0].detach(b"k", &all(&[Set("n", "7")]));
    regions[1].run(b"k", &all(&[Remove("o.x")]));
    assert!(deliver(&mut regions, 1, 0));
    assert!(!regions[0].adopt(detached));
    assert_eq!(converged(&mut regions), START.replace(r#""x":1"#, ""));
}

#[test]
fn a_write_observes_merges_that_left_the_key_as_it_was() {
    let mut regions = regions();
    let detached = regions[0].detach(b"k", &all(&[Set("", "[]"), Push("", "1")]));
    regions[1].writer.now_ms += 9;
    regions[1].run(b"k", &all(&[Set("", START)]));
    assert!(deliver(&mut regions, 1, 0) && deliver(&mut regions, 1, 2));
    regions[1].run(b"k", &[Command::Delete]);
    assert!(deliver(&mut regions, 1, 0));
    assert!(regions[0].adopt(detached));
    assert_eq!(converged(&mut regions), "[1]");
    assert!(regions.iter().all(|region| region.keyspace.unsettled() == 0));
}

#[test]
fn hidden_edits_are_swept() {
    let mut regions = concurrently(&all(&[Set("o.y", "2")]), &all(&[Set("o", "{}")]), false);
    regions[2].run_detached(&[Set("n", "5")]);
    converged(&mut regions);
    let Region { keyspace, writer, .. } = &mut regions[0];
    let key = keyspace.key(b"k");
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    assert_eq!(txn.peek_elements::<Json>(&key).expect("JSON").map(Json::element_count), Some(3));
}

#[test]
fn an_expired_key_is_hidden_from_a_read_and_replaced_by_a_write() {
    let mut regions = concurrently(&[Command::Expire(Some(10))], &[], true);
    regions.iter_mut().for_each(|region| region.writer.now_ms += 20);
    let Detached { detached, mut writer, .. } = regions[0].detach(b"k", &[]);
    let key = regions[0].keyspace.key(b"k");
    assert!(matches!(detached.txn(&mut writer, 0).elements::<Json>(&key), Ok(None)));
    assert!(writer.log.is_empty(), "another region may have renewed it");
    regions[0].run_detached(&[Set("", "[]")]);
    assert_eq!(converged(&mut regions), "[]");
    assert_eq!(regions[1].contents()[0].2, None);
}

#[test]
fn an_effect_that_cannot_be_staged_changes_nothing() {
    let mut regions = concurrently(&[], &[], true);
    let detached = regions[0].detach(b"k", &[Command::Delete, Command::Set(1)]);
    assert!(!regions[0].adopt(detached));
    assert_eq!(converged(&mut regions), START);
}

#[test]
fn a_large_remote_value_is_stored_only_if_it_wins() {
    let large = |item: &str| &*format!("[{}]", [item; 20_000].join(",")).leak();
    let (first, second) = (large("1"), large("2"));
    let mut regions = concurrently(&all(&[Set("o", first)]), &all(&[Set("o", second)]), false);
    regions[2].run(b"k", &all(&[Set("o.19999", "3")]));
    let expected = START.replace(r#"{"x":1}"#, &second.replace("2]", "3]"));
    assert!(converged(&mut regions) == expected);
}

proptest! {
    #[test]
    fn documents_converge(
        steps in steps(prop_oneof![
            30 => any::<u64>().prop_map(|seed| Command::Json(Random(seed))),
            2 => Just(Command::Delete),
            3 => command(),
        ]),
        sources in prop::collection::vec(0..REGIONS, 60),
    ) {
        let is_json = |command: &Command| matches!(command, Command::Json(_) | Command::Delete);
        let detach = |(step, from)| match step {
            Step::Run(at, key, commands) if commands.iter().all(is_json) => {
                Step::RunDetached(at, key, commands, from)
            }
            step => step,
        };
        let regions = go_through(&Vec::from_iter(steps.into_iter().zip(sources).map(detach)), true);
        prop_assert_eq!(regions[0].contents(), regions[1].contents());
        prop_assert_eq!(regions[0].contents(), regions[2].contents());
    }
}
