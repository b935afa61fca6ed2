//! The scheduling and results of passes between members.

use super::*;

const PEER: RegionId = RegionId(1);
const INTERVAL_MS: u64 = 100_000;

#[derive(Default)]
struct Member {
    passes: Passes,
    status: ScrubStatus,
}

impl Member {
    fn tick(&mut self, now_ms: u64) {
        self.passes.set_peers(&self.status, &[(PEER, "b")], now_ms);
        self.passes.tick(&self.status, INTERVAL_MS, now_ms, now_ms);
    }

    /// Runs the task that is due, if there is one. A pass consists of two.
    fn run(&mut self, now_ms: u64, outcome: Outcome) -> Option<Task> {
        self.passes.on_link_ready(PEER, now_ms);
        self.tick(now_ms);
        let task = self.passes.next_task(&self.status, PEER, || 512, now_ms);
        self.passes.on_outcome(&self.status, PEER, outcome, now_ms);
        self.tick(now_ms);
        task
    }

    fn check(&self) -> crate::repair::scrub::state::CheckStatus {
        self.status.get(Check::Members)
    }
}

#[test]
fn a_pass_is_paced_outlasts_an_outage_and_resumes_after_a_restart() {
    let mut member = Member::default();
    member.run(0, Outcome::Failed("lag"));
    member.tick(20_000);
    assert_eq!(member.run(30_000, Outcome::Same), Some(Task::Stripes(0..512)));
    assert_eq!(member.run(49_000, Outcome::Same), None);
    member.passes = Passes::default();
    assert_eq!(member.run(50_000, Outcome::Same), Some(Task::Stripes(512..1024)));
    assert_eq!((member.check().verified_ms, member.check().unverified), (50_000, None));
    assert_eq!(member.run(99_000, Outcome::Same), None);
    assert_eq!(member.run(100_000, Outcome::Same), Some(Task::Stripes(0..512)));
}

#[test]
fn a_requested_pass_ends_unverified_if_anything_was_not_compared() {
    for outcome in [Some(Outcome::Busy(7)), Some(Outcome::Failed("lag")), None] {
        let mut member = Member::default();
        member.status.request();
        for now_ms in (1..20_000).step_by(1_000) {
            match outcome.clone() {
                Some(outcome) => drop(member.run(now_ms, outcome)),
                None => member.tick(now_ms),
            }
            assert_eq!(member.check().position, 0, "a restart must not skip the gap");
        }
        let check = member.check();
        assert_eq!((check.answered, check.verified_ms, check.unverified.is_some()), (1, 0, true));
    }
}

#[test]
fn a_fault_lasts_until_its_stripes_agree_or_the_peer_leaves() {
    let (mut member, key): (_, KeyName) = (Member::default(), (0, b"k"[..].into()));
    member.run(0, Outcome::Differs(key.clone()));
    assert_eq!(member.run(1_000, Outcome::Busy(7)), Some(Task::Key(key.clone())));
    assert_eq!(member.run(2_000, Outcome::Same), Some(Task::Key(key.clone())));
    assert_eq!(member.check().faults.len(), 1, "other keys may differ too");
    assert_eq!(member.run(2_000, Outcome::Same), Some(Task::Stripes(0..512)));
    assert_eq!((member.check().faults.len(), member.check().repaired), (0, 1));

    member.run(50_000, Outcome::Differs(key));
    assert_eq!((member.check().faults.len(), member.check().verified_ms), (1, 0));
    member.passes.set_peers(&member.status, &[], 50_000);
    assert_eq!((member.check().faults.len(), member.check().repaired), (0, 1));
}

#[test]
fn a_request_without_peers_is_not_taken_for_a_verified_pass() {
    let mut member = Member::default();
    let request = member.status.request();
    member.passes.tick(&member.status, INTERVAL_MS, 0, 0);
    member.tick(1);
    let check = member.check();
    assert_eq!((check.applies, check.answered, check.unverified.is_some()), (true, request, true));
}

#[test]
fn a_long_task_shows_activity() {
    let mut member = Member::default();
    member.status.request();
    member.tick(0);
    assert!(member.passes.next_task(&member.status, PEER, || 1, 0).is_some());
    let before = member.check().activity;
    member.tick(1);
    assert_ne!(member.check().activity, before);
}
