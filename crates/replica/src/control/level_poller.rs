//! The driver that raises the feature level: it says which members to ask for their reports, until
//! the newest level is in force. After that the node only answers.
//!
//! The rules are in [`trefoil_cluster::feature_level`]. A poll is an exchange of reports. The node
//! that is asked passes the dialer's report to [`crate::FeatureLevels::on_report`] and returns its
//! own.

use trefoil_clock::{FeatureLevel, SortedMap};
use trefoil_cluster::feature_level::{PollFailure, Report};

use crate::repair::rejoin::Recorder;
use crate::replica::Replica;

/// How often the members and their reports are evaluated during an upgrade.
const TICK_MS: u64 = 50;
/// How often a node at the newest level checks that it has not joined an older cluster.
const IDLE_TICK_MS: u64 = 500;
/// Each member is asked at an interval of this much per member, within the limits below.
const INTERVAL_PER_MEMBER_MS: u64 = 50;
const INTERVAL_MIN_MS: u64 = 200;
const INTERVAL_MAX_MS: u64 = 2_000;

/// A request to exchange reports with a member. It must be given back to
/// [`LevelPoller::on_result`] within a bounded time, or that member is not asked again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LevelPoll {
    /// The member's peer address.
    pub address: String,
    asked_ms: u64,
}

/// Chooses the members to poll, and stores the levels that their reports allow.
#[derive(Default)]
pub struct LevelPoller {
    /// The latest poll of each peer address.
    polls: SortedMap<String, Latest>,
    /// The last attempt to store the levels has failed, which is logged only once.
    has_failed: bool,
    /// It shares this driver's thread, which may wait for the disk.
    recorder: Recorder,
    deadline_ms: u64,
}

struct Latest {
    asked_ms: u64,
    is_running: bool,
}

impl LevelPoller {
    /// Raises the levels if possible, and returns the polls to start. `leader_address` is the peer
    /// address at which replication last reached a leader.
    pub fn step(
        &mut self,
        replica: &Replica,
        now_ms: u64,
        leader_address: Option<String>,
    ) -> Vec<LevelPoll> {
        let stored = replica.update_feature_level(now_ms);
        if let (Err(error), false) = (&stored, self.has_failed) {
            tracing::error!("cannot store the feature level, retrying: {error}");
        }
        self.has_failed = stored.is_err();
        // Like the recorder, this needs a thread that may wait for the disk.
        if let Err(error) = super::policy::store(replica) {
            tracing::error!("cannot store the cluster's policies in the manifest: {error}");
        }
        self.recorder.step(replica, now_ms, leader_address.as_deref());
        let follows_manually = replica.topology().follows_by_hand();
        let owes_reports = follows_manually && replica.feature_level.leader_is_waiting();
        if replica.feature_level.allows(FeatureLevel::CURRENT) && !owes_reports {
            self.deadline_ms = now_ms + IDLE_TICK_MS;
            self.polls.clear();
            replica.update_outlook(now_ms, &[]);
            return Vec::new();
        }
        self.deadline_ms = now_ms + TICK_MS;
        let mut addresses = replica.member_peer_addresses();
        addresses.extend(leader_address.filter(|_| follows_manually));
        replica.update_outlook(now_ms, &addresses);
        self.start_due(now_ms, addresses)
    }

    fn start_due(&mut self, now_ms: u64, addresses: Vec<String>) -> Vec<LevelPoll> {
        let interval_ms = (addresses.len() as u64 * INTERVAL_PER_MEMBER_MS)
            .clamp(INTERVAL_MIN_MS, INTERVAL_MAX_MS);
        self.polls.retain(|_, poll| poll.is_running || now_ms < poll.asked_ms + interval_ms);
        let mut due = Vec::new();
        for address in addresses {
            self.polls.entry(address).or_insert_with_key(|address| {
                due.push(LevelPoll { address: address.clone(), asked_ms: now_ms });
                Latest { asked_ms: now_ms, is_running: true }
            });
        }
        due
    }

    /// Takes a member's report, or the reason why there is none.
    pub fn on_result(
        &mut self,
        replica: &Replica,
        poll: &LevelPoll,
        report: Result<Report, PollFailure>,
    ) {
        let LevelPoll { address, asked_ms } = poll;
        replica.feature_level.on_poll(address, *asked_ms, report);
        if let Some(latest) = self.polls.get_mut(address).filter(|it| it.asked_ms == *asked_ms) {
            latest.is_running = false;
        }
    }

    /// The time at which the next step is due.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.deadline_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NoHost;

    #[test]
    fn a_member_is_asked_again_only_after_its_result_and_the_interval() {
        let (replica, mut poller) = (Replica::for_tests(NoHost), LevelPoller::default());
        let members = || vec!["a:1".to_owned(), "b:1".to_owned()];
        let first = poller.start_due(0, members());
        assert_eq!(first.len(), 2);
        poller.on_result(&replica, &first[0], Err(PollFailure::Silent));
        assert_eq!(poller.start_due(INTERVAL_MIN_MS - 1, members()), []);
        let again = LevelPoll { address: "a:1".into(), asked_ms: INTERVAL_MIN_MS };
        assert_eq!(poller.start_due(INTERVAL_MIN_MS, members()), [again]);
    }
}
