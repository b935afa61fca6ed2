//! Random histories of writes, deliveries, failovers, restarts and state transfers must converge.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Run(usize, u8, Vec<Command>),
    /// Like `Run`, on a detached key. A record from the last region is merged before the key is
    /// adopted.
    RunDetached(usize, u8, Vec<Command>, usize),
    /// See [`Region::run_tentatively`].
    RunTentatively(usize, u8, Vec<Command>),
    Deliver(usize, usize),
    Settle,
    /// Delivers all records and makes them causally stable.
    CatchUp,
    /// Advances a region's wall clock.
    Wait(usize, u8),
    FailOver(usize),
    /// See [`Region::restart`].
    Restart(usize),
    /// See [`transfer`].
    Transfer(usize, usize),
    /// See [`Region::set_term`].
    Term(usize, u64),
    /// Makes a region's following commands ordered or plain.
    Order(usize, bool),
    /// Purges every tombstone that the region may, as if no other had ever received a write.
    Purge(usize),
}

pub(super) fn command() -> impl Strategy<Value = Command> {
    let name = || 0u8..3;
    prop_oneof![
        3 => any::<u8>().prop_map(Command::Set),
        1 => any::<u8>().prop_map(Command::SetKeepingDeadline),
        1 => Just(Command::Append),
        4 => any::<i8>().prop_map(Command::Increase),
        3 => Just(Command::Delete),
        2 => prop::option::of(any::<u8>()).prop_map(Command::Expire),
        1 => (name(), any::<u8>()).prop_map(|(name, after)| Command::ExpireField(name, after)),
        4 => (name(), any::<u8>()).prop_map(|(name, value)| Command::SetField(name, value)),
        3 => (name(), any::<i8>()).prop_map(|(name, by)| Command::IncreaseField(name, by)),
        3 => name().prop_map(Command::RemoveField),
        4 => name().prop_map(Command::AddMember),
        3 => name().prop_map(Command::RemoveMember),
        3 => (name(), any::<u8>()).prop_map(|(name, score)| Command::Score(name, score)),
        3 => (name(), any::<i8>()).prop_map(|(name, by)| Command::IncreaseScore(name, by)),
        2 => name().prop_map(Command::RemoveScored),
        3 => any::<u8>().prop_map(Command::Push),
        3 => (name(), any::<u8>()).prop_map(|(index, value)| Command::Insert(index, value)),
        1 => (name(), any::<u8>()).prop_map(|(index, value)| Command::Replace(index, value)),
        3 => (name(), 1u8..4).prop_map(|(start, count)| Command::Take(start, count)),
        1 => Just(Command::Flush),
    ]
}

/// Mostly writes to sketches, mixed with everything that can replace one.
pub(super) fn sketch_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        20 => (0u16..4, 0u8..6).prop_map(|(index, rank)| Command::Raise(index, rank)),
        1 => Just(Command::Raise(1, 40)),
        2 => (0u16..4).prop_map(|index| Command::SetSketch(index, Encoding::Sparse)),
        1 => Just(Command::SetSketch(0, Encoding::Dense)),
        1 => any::<u8>().prop_map(Command::SetKeepingDeadline),
        2 => prop::option::of(any::<u8>()).prop_map(Command::Expire),
        3 => Just(Command::Delete),
        6 => command().prop_filter("INCR refuses a sketch", |it| !matches!(it, Command::Increase(_))),
    ]
}

/// Mostly memcached writes, mixed with the Redis commands that change or replace an item.
pub(super) fn item_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        3 => any::<u8>().prop_map(|seed| Command::SetItem(seed, Deadline::None)),
        2 => any::<u8>().prop_map(|seed| Command::SetItem(seed, Deadline::Keep)),
        3 => any::<i8>().prop_map(Command::Increase),
        1 => (0u8..2).prop_map(Command::Set),
        1 => Just(Command::Append),
        3 => command(),
    ]
}

pub(super) fn steps(
    command: impl Strategy<Value = Command> + 'static,
) -> impl Strategy<Value = Vec<Step>> {
    let region = || 0..REGIONS;
    let commands = prop::collection::vec(command, 1..4);
    let step = prop_oneof![
        6 => (region(), 0u8..2, commands).prop_map(|(at, key, list)| Step::Run(at, key, list)),
        8 => (region(), region()).prop_map(|(from, to)| Step::Deliver(from, to)),
        1 => Just(Step::Settle),
        1 => Just(Step::CatchUp),
        1 => (region(), any::<u8>()).prop_map(|(at, ms)| Step::Wait(at, ms)),
        1 => region().prop_map(Step::FailOver),
        2 => region().prop_map(Step::Restart),
        2 => (region(), region()).prop_map(|(from, to)| Step::Transfer(from, to)),
    ];
    prop::collection::vec(step, 1..60)
}

pub(super) fn take_step(regions: &mut [Region], step: &Step) {
    match step {
        Step::Run(at, key, commands) => regions[*at].run(&[b'k', *key], commands),
        Step::RunDetached(at, key, commands, from) => {
            let detached = regions[*at].detach(&[b'k', *key], commands);
            deliver(regions, *from, *at);
            regions[*at].adopt(detached);
        }
        Step::RunTentatively(at, key, commands) => {
            regions[*at].run_tentatively(&[b'k', *key], commands);
        }
        Step::Deliver(from, to) => drop(deliver(regions, *from, *to)),
        Step::Settle => compact(regions),
        Step::CatchUp => {
            deliver_all(regions);
            (0..3).for_each(|_| compact(regions));
        }
        Step::Wait(at, ms) => regions[*at].writer.now_ms += u64::from(*ms),
        Step::FailOver(at) => regions[*at].fail_over(),
        Step::Restart(at) => regions[*at].restart(),
        Step::Transfer(from, to) => transfer(regions, *from, *to),
        Step::Term(at, term) => regions[*at].set_term(*term),
        Step::Order(at, is_ordered) => regions[*at].writer.is_ordered = *is_ordered,
        Step::Purge(at) => _ = regions[*at].purge(Hlc(0)),
    }
}

pub(super) fn go_through(steps: &[Step], settles: bool) -> Vec<Region> {
    let mut regions = regions();
    regions.iter_mut().for_each(|region| region.remembers_all = !settles);
    go_through_in(regions, steps)
}

/// Takes the steps, and then lets the regions converge.
pub(super) fn go_through_in(mut regions: Vec<Region>, steps: &[Step]) -> Vec<Region> {
    for step in steps {
        take_step(&mut regions, step);
    }
    // Finish the state transfers in progress.
    for to in 0..REGIONS {
        if regions[to].taking.is_some() {
            transfer(&mut regions, to, to);
        }
    }
    deliver_all(&mut regions);
    // Let every deadline pass in every region.
    let last = regions.iter().map(|region| region.writer.now_ms).max().unwrap_or(0) + 256;
    for region in &mut regions {
        region.writer.now_ms = last;
        for key in 0..2 {
            let name = [b'k', key];
            let key = region.keyspace.key(&name);
            let mut txn = Txn::single(&region.keyspace, &mut region.writer, 0, &key);
            while txn.expire_fields(&key) > 0 {}
            txn.commit();
        }
        region.publish();
    }
    deliver_all(&mut regions);
    regions
}

/// Checks that regions converge if they take the steps after recovering from `logs`.
pub(super) fn check_convergence_after(
    logs: frozen::Logs,
    steps: &[Step],
) -> Result<(), TestCaseError> {
    let regions = go_through_in(frozen::reopen(logs), steps);
    prop_assert_eq!(regions[0].contents(), regions[1].contents());
    prop_assert_eq!(regions[0].contents(), regions[2].contents());
    Ok(())
}

pub(super) fn check_convergence(steps: &[Step]) -> Result<(), TestCaseError> {
    let regions = go_through(steps, true);
    let contents: Vec<_> = regions.iter().map(Region::contents).collect();
    prop_assert_eq!(&contents[0], &contents[1]);
    prop_assert_eq!(&contents[0], &contents[2]);
    prop_assert_eq!(&contents[0], &go_through(steps, false)[0].contents());
    Ok(())
}

/// Scales a number of cases as `TREFOIL_HISTORIES` scales the 600 of this file.
#[expect(clippy::disallowed_methods, reason = "`cargo xtask soak` sizes the test")]
pub(super) fn cases(usual: u32) -> u32 {
    let asked =
        std::env::var("TREFOIL_HISTORIES").map(|text| text.parse::<u32>().expect("a number"));
    asked.map_or(usual, |histories| (u64::from(usual) * u64::from(histories) / 600) as u32)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(600)))]

    #[test]
    fn regions_converge_with_and_without_compaction(steps in steps(command())) {
        check_convergence(&steps)?;
    }
}

proptest! {
    #[test]
    fn memcached_attributes_converge(steps in steps(item_command())) {
        check_convergence(&steps)?;
    }

    #[test]
    fn sketches_converge_to_equal_bytes(steps in steps(sketch_command())) {
        check_convergence(&steps)?;
    }
}

#[test]
#[should_panic(expected = "records are merged in causal order")]
fn a_record_that_overtakes_its_dependency_is_noticed() {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::Set(1)]);
    assert!(deliver(&mut regions, 0, 1));
    regions[1].run(b"k", &[Command::Set(2)]);
    let (dot, clock, effects) = regions[1].log[0].clone();
    let Region { keyspace, writer, .. } = &mut regions[2];
    _ = merge(
        keyspace,
        writer,
        &Foreign { dot, others: Shards::NONE, clock: &clock, effects: &effects },
        false,
    );
}

#[test]
#[should_panic(expected = "a replica has the records in its frontiers")]
fn a_stable_frontier_beyond_the_version_vector_is_noticed() {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::Set(1)]);
    let stable = regions[0].keyspace.clock();
    let Region { keyspace, writer, .. } = &mut regions[1];
    let progress = RegionProgress { stable, ..keyspace.standing().expect("a region") };
    stand(keyspace, writer, progress, true);
}
