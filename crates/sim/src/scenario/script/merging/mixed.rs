//! P24: the races in which the handoff or the merge rule decides.

use trefoil_clock::defect::Defect;

use super::{Script, assert_detected};
use crate::invariants::mixed::{GUARANTEE, LEASE_MS};
use crate::rng::Rng;
use crate::scenario::mixed::{Call, Cell, Client, Form, Write};
use crate::scenario::plan::Plan;
use crate::world::{Host, MS, Thread};

const HOME: Host = 0;
const REMOTE: Host = 1;
const BOTH_WAYS: [(Host, Host); 2] = [(HOME, REMOTE), (REMOTE, HOME)];
const FORMS: [Form; 4] = [Form::Counter, Form::Text, Form::Field, Form::Score];

/// Two regions of one node, with no rule.
fn two_regions() -> Script {
    let mut rng = Rng::new(1);
    let drawn = Plan::draw_homes(2, 1, &mut rng);
    Script::of(Plan { discovers: true, restart_after: MS, scrub_interval_s: 0, ..drawn }, rng)
}

fn cells() -> impl Iterator<Item = Cell> {
    FORMS.into_iter().map(|form| Cell { form, number: 1 })
}

impl Script {
    /// Runs a call on a new connection, and returns the call that follows from its reply.
    #[track_caller]
    pub(super) fn perform_mixed(&mut self, host: Host, call: Call) -> Option<Call> {
        let mut client = Client::connect(&self.cluster, host, host);
        client.send(&mut self.cluster, &[call]);
        self.finish_mixed(&mut client);
        assert_eq!(client.error, None);
        client.next
    }

    #[track_caller]
    pub(super) fn finish_mixed(&mut self, client: &mut Client) {
        for _ in 0..20_000 {
            client.poll(&mut self.cluster);
            assert_eq!(self.cluster.checker.violation(), None);
            self.run(1);
            if client.is_idle() {
                return;
            }
        }
        panic!("a call is unanswered: {:#?}", self.logged);
    }

    fn write_cells(&mut self, host: Host, write: Write) {
        cells().for_each(|cell| _ = self.perform_mixed(host, Call::Write(cell, write)));
    }

    fn check_cells(&mut self) {
        self.wait_for_convergence();
        cells().for_each(|cell| _ = self.perform_mixed(HOME, Call::Check(cell)));
    }

    /// Takes the lock, updates the key that it guards, and releases it with a script.
    #[track_caller]
    pub(super) fn update_under_lock(&mut self, host: Host) {
        let read = self.perform_mixed(host, Call::Lock(0)).expect("the lock is free");
        let update = self.perform_mixed(host, read).expect("an update follows");
        self.perform_mixed(host, update);
        self.perform_mixed(host, Call::UnlockInScript(0));
    }

    /// Keeps a region from merging, while commands and replies still reach it.
    fn delay_merging(&mut self, host: Host) {
        self.stall(host, &[Thread::Receivers], 500);
    }
}

#[test]
fn detects_a_home_that_releases_a_lock_before_it_has_the_holders_writes() {
    assert_detected(Defect::HomeSkipsHandoff, GUARANTEE, two_regions, |script| {
        script.delay_merging(HOME);
        script.update_under_lock(REMOTE);
        script.update_under_lock(HOME);
    });
}

#[test]
fn detects_a_lock_that_is_granted_before_its_predecessors_writes_arrive() {
    assert_detected(Defect::ReplySkipsHandoff, GUARANTEE, two_regions, |script| {
        script.delay_merging(REMOTE);
        script.update_under_lock(HOME);
        script.update_under_lock(REMOTE);
    });
}

#[test]
fn detects_an_ordered_write_that_wins_over_a_set_that_it_has_not_seen() {
    assert_detected(Defect::OrderedWriteWins, GUARANTEE, two_regions, |script| {
        script.block(&BOTH_WAYS, 1_500);
        script.write_cells(REMOTE, Write::Set);
        script.run(100);
        script.write_cells(HOME, Write::Add);
        script.check_cells();
    });
}

#[test]
fn detects_an_ordered_write_that_outlives_the_value_that_it_built_on() {
    assert_detected(Defect::OrderedWriteOutlivesBase, GUARANTEE, two_regions, |script| {
        // The region's own SET puts its delete after the value, and so after the increments.
        script.write_cells(REMOTE, Write::Set);
        script.run(100);
        script.block(&BOTH_WAYS, 1_500);
        script.write_cells(REMOTE, Write::Remove);
        script.write_cells(HOME, Write::Add);
        script.write_cells(HOME, Write::AddInScript);
        script.check_cells();
    });
}

#[test]
fn detects_a_renewal_in_a_region_that_is_cut_off() {
    assert_detected(Defect::RenewalStaysLocal, GUARANTEE, two_regions, |script| {
        let renewal = script.perform_mixed(REMOTE, Call::Lease(0)).expect("the lease is free");
        script.block(&BOTH_WAYS, 2 * LEASE_MS);
        script.run(LEASE_MS / 2);
        let mut holder = Client::connect(&script.cluster, REMOTE, REMOTE);
        holder.send(&mut script.cluster, &[renewal]);
        script.run(LEASE_MS / 8);
        holder.poll(&mut script.cluster);
        script.run(LEASE_MS / 2);
        assert!(script.perform_mixed(HOME, Call::Lease(0)).is_some(), "the lease has expired");
        script.finish_mixed(&mut holder);
    });
}
