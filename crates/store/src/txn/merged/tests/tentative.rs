//! Tentative writes merge like direct ones, and those that are rolled back never reach the CRDT
//! metadata.

use proptest::prelude::*;

use super::histories::{Step, check_convergence, command, go_through, steps, take_step};
use super::*;

impl Region {
    /// Runs the commands and rolls them back, then runs them again and confirms them.
    pub(super) fn run_tentatively(&mut self, name: &[u8], commands: &[Command]) {
        for ending in [Err(()), Ok(())] {
            let (key, clock) =
                (self.keyspace.key(name), self.keyspace.crdt().map(CrdtState::clock));
            let mut txn = Txn::single(&self.keyspace, &mut self.writer, 0, &key);
            let _ = txn.tentatively(|txn| {
                commands.iter().for_each(|&command| _ = carry_out(txn, &key, command));
                assert_eq!(txn.keyspace.crdt().map(CrdtState::clock), clock);
                ending
            });
            txn.commit();
        }
        self.publish();
    }
}

fn tentative(step: &Step) -> Step {
    match step {
        Step::Run(at, key, commands) if !commands.iter().any(|it| matches!(it, Command::Flush)) => {
            Step::RunTentatively(*at, *key, commands.clone())
        }
        step => step.clone(),
    }
}

#[test]
fn a_list_that_is_locked_after_the_first_write_may_have_newer_elements() {
    let mut regions = regions();
    let Region { keyspace, writer: first, .. } = &mut regions[0];
    let (early, late, mut second) = (keyspace.key(b"early"), keyspace.key(b"k"), writer());
    let mut txn = Txn::single(keyspace, first, 0, &early);
    let result = txn.tentatively(|txn| {
        carry_out(txn, &early, Command::Push(0))?;
        let mut other = Txn::single(keyspace, &mut second, 0, &late);
        carry_out(&mut other, &late, Command::Push(1))?;
        carry_out(&mut other, &late, Command::Push(3))?;
        other.commit();
        assert!(txn.try_reach(0, &late));
        let inserts = [Command::Insert(1, 2), Command::Push(4), Command::Insert(0, 0)];
        inserts.into_iter().try_for_each(|command| carry_out(txn, &late, command))
    });
    assert_eq!((result, txn.commit().written), (Ok(()), Some(Lsn(2))));
    // The other worker's record comes first in the log.
    for _ in 0..2 {
        std::mem::swap(&mut regions[0].writer, &mut second);
        regions[0].publish();
    }
    take_step(&mut regions, &Step::CatchUp);
    assert!(regions.iter().all(|region| region.contents() == regions[0].contents()));
    let Region { keyspace, writer, .. } = &mut regions[1];
    let (mut txn, mut values) = (Txn::single(keyspace, writer, 0, &late), Vec::new());
    txn.list(&late).expect("a list").expect("it exists").walk(Direction::Forward, 0, |value| {
        values.extend_from_slice(value);
        ControlFlow::Continue(())
    });
    assert_eq!(values, [0, 1, 2, 3, 4]);
}

proptest! {
    #[test]
    fn all_types_converge(steps in steps(prop_oneof![
        3 => command(),
        1 => streams::any_command(),
        1 => json::random(),
    ])) {
        check_convergence(&Vec::from_iter(steps.iter().map(tentative)))?;
    }

    /// Lists are left out, because their positions contain timestamps.
    #[test]
    fn the_result_is_that_of_direct_writes(steps in steps(
        command().prop_filter("a list", |it| !matches!(it, Command::Push(_) | Command::Insert(..)))
    )) {
        // All clocks advance before each step, so that no conflict is decided by a logical counter.
        let steps = steps.into_iter().filter(|step| !matches!(step, Step::Wait(..)));
        let timed = |step| (0..REGIONS).map(|at| Step::Wait(at, 20)).chain([step]);
        let direct: Vec<Step> = steps.flat_map(timed).collect();
        let regions = go_through(&Vec::from_iter(direct.iter().map(tentative)), true);
        prop_assert_eq!(regions[0].contents(), go_through(&direct, true)[0].contents());
    }
}
