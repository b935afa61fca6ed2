//! Follows a requested pass on one node, and decides what it has shown.

use trefoil_replica::repair::scrub::state::Check;
use trefoil_status::report::{Scrub, ScrubCheck};

/// The result for a check, a node or a cluster. The worst is the greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    Verified,
    Unverified,
    Faulty,
}

impl Verdict {
    pub(super) fn name(self) -> &'static str {
        match self {
            Verdict::Verified => "verified",
            Verdict::Unverified => "unverified",
            Verdict::Faulty => "faulty",
        }
    }
}

/// One line of a node's result.
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    pub(super) text: String,
}

/// The checks that must answer a request.
pub(super) struct Pass {
    request: u64,
    checks: Vec<Awaited>,
}

struct Awaited {
    repaired_before: u64,
    /// It stays as it is once the request is answered, so that later passes do not count.
    latest: ScrubCheck,
}

impl Pass {
    /// Awaits the `required` checks, and those that were active `before` the request.
    pub(super) fn new(request: u64, required: &[Check], before: Scrub) -> Pass {
        let is_awaited = |row: &ScrubCheck| {
            row.is_active() || required.iter().any(|check| check.name() == row.check)
        };
        let awaited = |latest: ScrubCheck| Awaited { repaired_before: latest.repaired, latest };
        Pass {
            request,
            checks: before.checks.into_iter().filter(is_awaited).map(awaited).collect(),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.checks.iter().any(|it| it.latest.answered < self.request)
    }

    /// The progress of the slowest check.
    pub(super) fn percent(&self) -> u64 {
        let running = self.checks.iter().filter(|it| it.latest.answered < self.request);
        running.map(|it| it.latest.percent()).min().unwrap_or(100)
    }

    /// Takes the node's current state. Returns whether a running check has advanced.
    pub(super) fn update(&mut self, now: &Scrub) -> bool {
        let progress = |it: &ScrubCheck| (it.answered, it.position, it.activity);
        let mut has_advanced = false;
        for awaited in self.checks.iter_mut().filter(|it| it.latest.answered < self.request) {
            if let Some(row) = now.checks.iter().find(|it| it.check == awaited.latest.check) {
                has_advanced |= progress(row) != progress(&awaited.latest);
                awaited.latest.clone_from(row);
            }
        }
        has_advanced
    }

    /// What a leader's pass has shown about the follower with this id.
    pub(super) fn verdict_on_follower(&self, id: &str) -> Verdict {
        let mut checks = self.checks.iter().map(|it| &it.latest);
        match checks.find(|it| it.check == Check::Followers.name()) {
            Some(it) if it.faults.iter().any(|text| text.contains(id)) => Verdict::Faulty,
            Some(it) if it.unverified.iter().any(|text| text.contains(id)) => Verdict::Unverified,
            Some(it) if it.applies && it.answered >= self.request => Verdict::Verified,
            _ => Verdict::Unverified,
        }
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for Awaited { repaired_before, latest } in &self.checks {
            let mut add = |verdict, text: &str| {
                findings.push(Finding { verdict, text: format!("{}: {text}", latest.check) });
            };
            latest.faults.iter().for_each(|fault| add(Verdict::Faulty, fault));
            let unverified = match latest.unverified.as_deref() {
                _ if latest.answered < self.request => Some("the pass has not ended"),
                None if !latest.applies => {
                    Some("the node cannot run this check in its current role")
                }
                reason => reason,
            };
            unverified.iter().for_each(|reason| add(Verdict::Unverified, reason));
            match latest.repaired.saturating_sub(*repaired_before) {
                0 if unverified.is_some() || !latest.faults.is_empty() => {}
                0 => add(Verdict::Verified, "ok"),
                count => add(Verdict::Verified, &format!("{count} repaired")),
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followers(change: fn(&mut ScrubCheck)) -> Scrub {
        let mut check = ScrubCheck { check: "followers".into(), ..ScrubCheck::default() };
        (check.applies, check.answered) = (true, 2);
        change(&mut check);
        Scrub { checks: vec![check] }
    }

    fn verdict(change: fn(&mut ScrubCheck)) -> Option<Verdict> {
        let before = followers(|it| (it.applies, it.answered) = (false, 0));
        let mut pass = Pass::new(2, &[Check::Followers], before);
        assert!(pass.is_running() && pass.update(&followers(change)));
        assert!(!pass.update(&followers(change)));
        pass.findings().iter().map(|it| it.verdict).max()
    }

    #[test]
    fn only_a_whole_pass_after_the_request_verifies() {
        assert_eq!(verdict(|_| {}), Some(Verdict::Verified));
        assert_eq!(verdict(|it| it.repaired = 1), Some(Verdict::Verified));
        assert_eq!(verdict(|it| it.answered = 1), Some(Verdict::Unverified));
        assert_eq!(verdict(|it| it.applies = false), Some(Verdict::Unverified));
        assert_eq!(verdict(|it| it.unverified = Some("down".into())), Some(Verdict::Unverified));
    }

    #[test]
    fn each_follower_gets_its_own_verdict() {
        let verdicts = |pass: &Pass| ["a1", "b2", "c3"].map(|id| pass.verdict_on_follower(id));
        let mut pass = Pass::new(2, &[], followers(|it| it.answered = 1));
        assert_eq!(verdicts(&pass), [Verdict::Unverified; 3]);
        pass.update(&followers(|it| {
            (it.faults, it.unverified) = (vec!["a1 differs".into()], Some("b2 is down".into()));
        }));
        assert_eq!(verdicts(&pass), [Verdict::Faulty, Verdict::Unverified, Verdict::Verified]);
    }

    #[test]
    fn a_fault_counts_even_if_the_pass_is_incomplete() {
        let found = verdict(|it| (it.answered, it.faults) = (1, vec!["differs".into()]));
        assert_eq!(found, Some(Verdict::Faulty));
    }
}
