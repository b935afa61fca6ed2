//! Requests for and results of the checks that make up a scrub.
//!
//! Each [`Check`] has its own driver, which runs passes. Commands request passes, and readers
//! report the damage that they meet.

use std::sync::Mutex;

use trefoil_clock::SortedMap;

use crate::health::{Cause, Problem};
use crate::sync::lock;

/// One of the checks of a scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Check {
    /// Reads this node's files.
    Files,
    /// Compares a leader's data with that of its followers.
    Followers,
    /// Compares this member's data with that of the other regions or leaderless replicas.
    Members,
}

impl Check {
    /// All checks.
    pub const ALL: [Check; 3] = [Check::Files, Check::Followers, Check::Members];

    /// The name in reports and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Check::Files => "files",
            Check::Followers => "followers",
            Check::Members => "members",
        }
    }
}

/// The state of one check. Its driver writes it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct CheckStatus {
    /// Whether this node runs the check in its current role.
    pub applies: bool,
    /// The latest request before the start of a pass that has since ended.
    pub answered: u64,
    /// The part of the current pass that is done, in units of the driver's choice. Survives
    /// restarts.
    pub position: u64,
    /// The size of the current pass, in the same units.
    pub total: u64,
    /// Changes as work goes on while `position` stays at a fault or a gap.
    pub activity: u64,
    /// The end of the last pass that checked everything, in Unix milliseconds, or 0. Survives
    /// restarts.
    pub verified_ms: u64,
    /// The reason why the last pass could not check everything.
    pub unverified: Option<String>,
    /// The faults that are not repaired yet, by the name of the file or peer.
    pub faults: SortedMap<String, String>,
    /// The faults found since the process started.
    pub found: u64,
    /// The faults repaired since the process started.
    pub repaired: u64,
}

#[derive(Default)]
struct State {
    requested: u64,
    checks: [CheckStatus; 3],
}

/// The state of a node's scrub, shared by all threads.
#[derive(Default)]
pub struct ScrubStatus {
    state: Mutex<State>,
}

impl ScrubStatus {
    /// Asks for a whole pass of every check now, and returns the number of the request.
    pub fn request(&self) -> u64 {
        let mut state = lock(&self.state);
        state.requested += 1;
        state.requested
    }

    /// The number of the latest request.
    pub fn requested(&self) -> u64 {
        lock(&self.state).requested
    }

    /// A copy of one check's state.
    pub fn get(&self, check: Check) -> CheckStatus {
        self.update(check, |status| status.clone())
    }

    /// Reads or changes one check's state under the lock.
    pub fn update<T>(&self, check: Check, change: impl FnOnce(&mut CheckStatus) -> T) -> T {
        change(&mut lock(&self.state).checks[check as usize])
    }

    /// Answers a request without a pass, because the check does not apply at the moment.
    pub(crate) fn decline(&self, check: Check, request: u64) {
        self.update(check, |status| {
            if std::mem::replace(&mut status.answered, request) < request {
                status.unverified = Some("there was no peer to compare at the last request".into());
            }
        });
    }

    /// Records a fault of a file or peer. Returns whether it is new.
    pub fn on_fault(&self, check: Check, name: &str, text: String) -> bool {
        self.update(check, |status| {
            let is_new = status.faults.insert(name.to_owned(), text).is_none();
            status.found += u64::from(is_new);
            is_new
        })
    }

    /// Records that a file or peer has no fault any more.
    pub fn on_repaired(&self, check: Check, name: &str) {
        self.update(check, |it| it.repaired += u64::from(it.faults.remove(name).is_some()));
    }

    /// One problem for each check that has faults.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        Check::ALL.into_iter().filter_map(|check| {
            let texts: Vec<_> = self.update(check, |it| it.faults.values().cloned().collect());
            let cause = match check {
                Check::Files => Cause::DamagedFile,
                Check::Followers | Check::Members => Cause::DataMismatch,
            };
            (!texts.is_empty()).then(|| cause.because(texts.join("; ")))
        })
    }
}
