//! Runs timekeepers against each other on simulated clocks.

use super::*;

const HOUR_US: i64 = 3_600 * SECOND_US;
const YEAR_US: i64 = 365 * 24 * HOUR_US;
const TICK_US: i64 = 100_000;
/// The true time at the start of a run.
const START_US: i64 = 60 * YEAR_US;

struct Node {
    keeper: Timekeeper,
    /// The errors of its system clock, and its monotonic clock's offset from the elapsed time.
    error_us: i64,
    uptime_us: i64,
    is_cut_off: bool,
    newest_ms: u64,
    /// The furthest that its time has been ahead while it could delete keys.
    expired_early_us: i64,
}

struct World {
    nodes: Vec<Node>,
    elapsed_us: i64,
    random: u64,
}

impl World {
    /// Nodes that start together with these clock errors, and have not stepped yet.
    fn start(errors_us: &[i64]) -> World {
        let node = |(at, &error_us)| Node {
            keeper: Timekeeper::new(at * HOUR_US, START_US + error_us, None),
            error_us,
            uptime_us: at * HOUR_US,
            is_cut_off: false,
            newest_ms: 0,
            expired_early_us: 0,
        };
        let nodes = (0..).zip(errors_us).map(node).collect();
        World { nodes, elapsed_us: 0, random: 1 }
    }

    fn settled(count: usize) -> World {
        let mut world = World::start(&vec![0; count]);
        world.run(2);
        world.assert_healthy();
        world
    }

    fn draw(&mut self, below: u64) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((self.random >> 33) % below) as usize
    }

    /// A node's monotonic and system clocks.
    fn clocks(&self, at: usize) -> (i64, i64) {
        let node = &self.nodes[at];
        (self.elapsed_us + node.uptime_us, self.elapsed_us + START_US + node.error_us)
    }

    fn exchange(&mut self, at: usize) {
        for peer in (0..self.nodes.len()).filter(|peer| *peer != at) {
            if !self.nodes[at].is_cut_off && !self.nodes[peer].is_cut_off {
                let (there_us, back_us) = (self.draw(40_000) as i64, self.draw(40_000) as i64);
                let report = self.nodes[peer].keeper.report(self.clocks(peer).0 - back_us);
                let now_us = self.clocks(at).0;
                let asked_us = now_us - there_us - back_us;
                self.nodes[at].keeper.on_report(now_us, asked_us, NodeId(peer as u128), report);
            }
        }
    }

    fn step(&mut self, at: usize) {
        let ((now_us, system_us), peers) = (self.clocks(at), self.nodes.len() - 1);
        let newest_stamp_ms = Some(self.nodes[at].newest_ms);
        let inputs = ClockInputs { peers, follows: false, newest_stamp_ms };
        let status = self.nodes[at].keeper.step(now_us, system_us, inputs);
        let (stamp_ms, error_us, node) = (self.stamp_ms(at), self.error(at), &mut self.nodes[at]);
        node.newest_ms = node.newest_ms.max(stamp_ms);
        if !status.holds_expiry {
            node.expired_early_us = node.expired_early_us.max(error_us);
        }
    }

    fn run(&mut self, seconds: i64) {
        for _ in 0..seconds * SECOND_US / TICK_US {
            for at in 0..self.nodes.len() {
                // As in the server, a node asks its peers before its first step.
                let is_new = self.status(at) == ClockStatus::default();
                if is_new || (self.elapsed_us / TICK_US + at as i64) % 5 == 0 {
                    self.exchange(at);
                }
                self.step(at);
            }
            self.elapsed_us += TICK_US;
        }
    }

    fn set_clocks(&mut self, nodes: impl IntoIterator<Item = usize>, error_us: i64) {
        nodes.into_iter().for_each(|at| self.nodes[at].error_us = error_us);
    }

    fn restart(&mut self, at: usize, reboots: bool) {
        let saved = self.nodes[at].keeper.saved(self.clocks(at).0);
        let keeps_offset = !reboots && self.nodes[at].keeper.is_checked();
        let saved =
            saved.map(|it| SavedClock { offset_us: it.offset_us.filter(|_| keeps_offset), ..it });
        if reboots {
            self.nodes[at].uptime_us = -self.elapsed_us;
        }
        let (now_us, system_us) = self.clocks(at);
        self.nodes[at].keeper = Timekeeper::new(now_us, system_us, saved);
    }

    fn accept(&mut self, at: usize) {
        let (now_us, system_us) = self.clocks(at);
        self.nodes[at].keeper.accept(now_us, system_us);
    }

    fn status(&self, at: usize) -> ClockStatus {
        self.nodes[at].keeper.status()
    }

    fn states(&self) -> Vec<&'static str> {
        (0..self.nodes.len()).map(|at| self.status(at).state.name()).collect()
    }

    /// How far a node's time is ahead of the true time.
    fn error(&self, at: usize) -> i64 {
        self.nodes[at].uptime_us + self.status(at).offset_us - START_US
    }

    fn stamp_ms(&self, at: usize) -> u64 {
        let time_us = self.elapsed_us + START_US + self.error(at);
        paced_ms(millis(time_us), self.status(at).paced_until_ms)
    }

    #[track_caller]
    fn assert_time(&self, error_us: i64) {
        for at in 0..self.nodes.len() {
            let found_us = self.error(at);
            assert!((found_us - error_us).abs() <= FOLLOW_US, "node {at} is off by {found_us}");
        }
    }

    #[track_caller]
    fn assert_no_early_expiry(&self) {
        assert!(self.nodes.iter().all(|node| node.expired_early_us <= FOLLOW_US));
    }

    /// All nodes have the true time, and can merge each other's records.
    #[track_caller]
    fn assert_healthy(&self) {
        self.assert_time(0);
        let newest_ms = self.nodes.iter().map(|node| node.newest_ms).max().unwrap_or(0);
        for at in 0..self.nodes.len() {
            let status = self.status(at);
            assert_eq!((status.state, status.holds_expiry), (ClockState::Ok, false), "node {at}");
            assert!(newest_ms <= self.stamp_ms(at) + STAMP_LEAD_MS_MAX, "node {at}");
        }
    }
}

#[test]
fn a_step_is_ignored_unless_every_clock_makes_it() {
    for (count, stepped) in [(2, 1), (3, 1), (3, 2), (5, 4)] {
        for error_us in [2 * HOUR_US, 25 * SECOND_US, SECOND_US, -2 * HOUR_US] {
            let mut world = World::settled(count);
            world.set_clocks(0..stepped, error_us);
            world.run(60);
            world.assert_time(0);
            assert_eq!(world.states()[stepped - 1..=stepped], ["system-clock-off", "ok"]);
            assert_eq!(world.status(0).system_ahead_ms, error_us / 1_000);
            world.set_clocks(0..stepped, 0);
            world.run(1);
            world.assert_healthy();
            world.assert_no_early_expiry();
        }
    }
}

#[test]
fn a_small_step_is_followed_at_once() {
    let mut world = World::settled(3);
    world.set_clocks([0], 150_000);
    world.step(0);
    assert_eq!((world.error(0), world.status(0).state), (150_000, ClockState::Ok));
}

#[test]
fn a_step_of_all_clocks_is_adopted_only_if_it_lasts() {
    for count in [1, 2, 3] {
        let mut world = World::settled(count);
        world.set_clocks(0..count, 2 * HOUR_US);
        world.run(3);
        world.set_clocks(0..count, 0);
        world.run(1);
        world.assert_healthy();
        world.assert_no_early_expiry();
        world.set_clocks(0..count, 2 * HOUR_US);
        world.run(7);
        world.assert_time(2 * HOUR_US);
        world.set_clocks(0..count, 0);
        world.run(8);
        world.assert_healthy();
        // The stamps advance at half speed until the time has caught up with them.
        assert_eq!(world.status(0).stamps_ahead_ms / 60_000, 119);
        assert_eq!((world.status(0).paced_until_ms - millis(START_US)) / 60_000, 240);
    }
}

#[test]
fn a_step_of_more_than_a_day_needs_an_operator_unless_the_node_is_alone() {
    let (mut world, mut lone) = (World::settled(3), World::settled(1));
    world.set_clocks(0..3, YEAR_US);
    lone.set_clocks([0], YEAR_US);
    world.run(60);
    lone.run(6);
    world.assert_time(0);
    lone.assert_time(YEAR_US);
    world.accept(1);
    world.run(1);
    world.assert_time(YEAR_US);
}

#[test]
fn accepting_a_clock_repairs_stamps_far_in_the_future_on_every_node() {
    let mut world = World::start(&[YEAR_US; 3]);
    world.run(2);
    world.set_clocks(0..3, 0);
    (0..3).for_each(|at| world.restart(at, true));
    world.run(20);
    assert_eq!(world.states(), ["stamps-ahead"; 3]);
    world.nodes[2].is_cut_off = true;
    world.accept(0);
    world.run(5);
    world.nodes[2].is_cut_off = false;
    world.run(2);
    world.assert_healthy();
    (0..3).for_each(|at| world.restart(at, true));
    world.run(2);
    world.assert_healthy();
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_takes_its_peers_time() {
    for (count, reboots) in [(2, false), (2, true), (3, false), (3, true)] {
        for error_us in [2 * HOUR_US, -YEAR_US] {
            let mut world = World::settled(count);
            world.set_clocks([0], error_us);
            world.restart(0, reboots);
            world.run(20);
            world.assert_time(0);
            assert_eq!(
                (world.states()[0], world.status(0).paced_until_ms),
                ("system-clock-off", 0)
            );
            world.assert_no_early_expiry();
        }
    }
}

#[test]
fn an_isolated_node_continues_its_time_across_a_restart_of_the_process() {
    let mut world = World::settled(3);
    world.nodes[0].is_cut_off = true;
    world.set_clocks([0], 2 * HOUR_US);
    world.restart(0, false);
    world.run(60);
    world.assert_time(0);
    assert!(!world.status(0).holds_expiry);
}

#[test]
fn an_isolated_node_keeps_expired_keys_for_an_hour_after_a_reboot() {
    for (seconds, holds_expiry) in [(3_500, true), (3_700, false)] {
        let mut world = World::settled(3);
        world.nodes[0].is_cut_off = true;
        world.set_clocks([0], 2 * HOUR_US);
        world.restart(0, true);
        world.run(seconds);
        assert_eq!((world.states()[0], world.status(0).holds_expiry), ("unchecked", holds_expiry));
        world.nodes[0].is_cut_off = false;
        world.set_clocks([0], 0);
        world.run(2);
        world.assert_healthy();
    }
}

#[test]
fn two_unchecked_nodes_run_on_the_earlier_plausible_clock() {
    for error_us in [2 * HOUR_US, -START_US] {
        let mut world = World::start(&[error_us, 0]);
        world.run(20);
        world.assert_time(0);
        assert_eq!(world.states(), ["unchecked"; 2]);
        world.set_clocks([0], 0);
        world.run(1);
        assert_eq!(world.states(), ["ok"; 2]);
    }
}

#[test]
fn a_node_whose_monotonic_clock_paused_catches_up() {
    for count in [2, 3] {
        let mut world = World::settled(count);
        world.nodes[0].uptime_us -= 48 * HOUR_US;
        world.set_clocks([0], -48 * HOUR_US);
        world.run(20);
        assert_eq!(world.error(1), 0);
        let expected = if count == 2 { ["disputed"; 2] } else { ["system-clock-off", "ok"] };
        assert_eq!(world.states()[..2], expected);
        assert_eq!(world.status(1).holds_expiry, count == 2);
        world.set_clocks([0], 0);
        world.run(1);
        world.assert_healthy();
    }
}

#[test]
fn a_promoted_follower_does_not_return_to_the_clock_that_its_leader_refuted() {
    // The leader's own system clock is right, or is as fast and is being ignored.
    for leader_error_us in [0, 2 * HOUR_US] {
        let mut world = World::start(&[2 * HOUR_US]);
        world.run(1);
        let (now_us, system_us) = world.clocks(0);
        let time_us = system_us - 2 * HOUR_US;
        let leader = ClockReport {
            time_us,
            system_us: time_us + leader_error_us,
            is_checked: true,
            ..Default::default()
        };
        let keeper = &mut world.nodes[0].keeper;
        keeper.on_report(now_us, now_us, NodeId(9), leader);
        keeper.step(
            now_us,
            system_us,
            ClockInputs { peers: 1, follows: true, ..Default::default() },
        );
        world.run(60);
        world.restart(0, false);
        world.run(60);
        assert_eq!((world.error(0), world.states()[0]), (0, "system-clock-off"));
    }
}

#[test]
fn a_follower_that_is_slightly_off_returns_to_the_time_of_all_system_clocks() {
    let saved = SavedClock { offset_us: Some(START_US + 300_000), ..SavedClock::default() };
    let mut keeper = Timekeeper::new(0, START_US, Some(saved));
    let inputs = ClockInputs { peers: 1, follows: true, ..Default::default() };
    for now_us in (0..7).map(|second| second * SECOND_US) {
        let leader = Timekeeper::new(0, START_US, None).report(now_us);
        keeper.on_report(now_us, now_us, NodeId(1), ClockReport { is_checked: true, ..leader });
        keeper.step(now_us, START_US + now_us, inputs);
    }
    assert_eq!((keeper.status().state, keeper.status().offset_us), (ClockState::Ok, START_US));
}

#[test]
fn a_follower_adopts_a_step_only_after_its_leader() {
    let mut keeper = Timekeeper::new(0, START_US, None);
    let inputs = ClockInputs { peers: 1, follows: true, ..Default::default() };
    // Another follower, whose reports this one does not get, holds the leader back until second 20.
    for second in 0..=20 {
        let now_us = second * SECOND_US;
        let [system_us, time_us] =
            [1, 20].map(|from| START_US + now_us + i64::from(second >= from) * HOUR_US);
        let leader = ClockReport { time_us, system_us, is_checked: true, ..Default::default() };
        keeper.on_report(now_us, now_us, NodeId(9), leader);
        assert_eq!(now_us + keeper.step(now_us, system_us, inputs).offset_us, time_us);
    }
}

#[test]
fn nodes_that_reboot_with_one_wrong_clock_do_not_outvote_a_checked_one() {
    let mut world = World::settled(3);
    world.set_clocks(1..3, 2 * HOUR_US);
    (1..3).for_each(|at| world.restart(at, true));
    world.run(20);
    world.assert_time(0);
    world.assert_no_early_expiry();
}

#[test]
fn a_dispute_holds_expiry_only_for_a_large_lead_and_for_an_hour() {
    for (lead_us, seconds, holds_expiry) in
        [(SECOND_US, 10, false), (HOUR_US, 3_500, true), (HOUR_US, 3_700, false)]
    {
        let mut world = World::settled(2);
        world.nodes[0].uptime_us -= lead_us;
        world.set_clocks([0], -lead_us);
        world.run(seconds);
        assert_eq!((world.states()[1], world.status(1).holds_expiry), ("disputed", holds_expiry));
    }
}

#[test]
fn reports_that_are_short_or_out_of_range_are_refused() {
    let report = ClockReport {
        time_us: 1,
        system_us: 2,
        is_checked: true,
        generation: 3,
        paced_until_ms: 4,
    };
    assert_eq!(report.to_numbers(), [1, 2, 1, 3, 4]);
    assert_eq!(ClockReport::from_numbers(&[1, 2, 1, 3, 4, 99]), Some(report));
    for numbers in [&[1, 2, 1, 3][..], &[i64::MAX, 2, 1, 3, 4], &[1, 2, 1, 3, -1]] {
        assert_eq!(ClockReport::from_numbers(numbers), None);
    }
}

/// Injects random faults into all nodes from `first` on, then ends them.
fn disturb(world: &mut World, first: usize, may_reboot: bool) {
    const ERRORS_US: [i64; 6] = [0, 0, 2 * SECOND_US, -25 * SECOND_US, HOUR_US, -HOUR_US];
    let count = world.nodes.len();
    for _ in 0..30 {
        let (at, error_us) = (first + world.draw((count - first) as u64), ERRORS_US[world.draw(6)]);
        match world.draw(5) {
            0 => world.set_clocks(first..count, error_us),
            1 | 2 => world.set_clocks([at], error_us),
            3 => world.nodes[at].is_cut_off ^= true,
            _ => {
                let reboots = world.draw(2) == 0;
                world.restart(at, reboots && may_reboot);
            }
        }
        let seconds = 1 + world.draw(8) as i64;
        world.run(seconds);
    }
    world.set_clocks(0..count, 0);
    world.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
}

#[test]
fn one_right_clock_keeps_every_running_node_on_time() {
    for seed in 0..100 {
        println!("seed {seed}");
        let mut world = World { random: seed, ..World::settled(2 + seed as usize % 2) };
        disturb(&mut world, 1, false);
        world.run(1);
        world.assert_healthy();
        world.assert_no_early_expiry();
        assert_eq!(world.status(0).paced_until_ms, 0);
    }
}

#[test]
fn any_cluster_is_healthy_ten_seconds_after_the_faults_end() {
    for seed in 0..200 {
        println!("seed {seed}");
        let mut world = World { random: seed, ..World::settled(2 + seed as usize % 4) };
        disturb(&mut world, 0, true);
        world.run(10);
        world.assert_healthy();
    }
}
