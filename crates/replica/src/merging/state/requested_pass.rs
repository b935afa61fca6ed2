//! A pass that a command waits for: REPLICATION VERIFY, or a step of `trefoil repair`.
//!
//! It consists of the same tasks as a scheduled pass, and raises and clears the same faults. But it
//! runs first, ignores `scrub-bandwidth`, continues after a mismatch, and retries nothing. The
//! command owns it, so it ends when the client leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;

use trefoil_clock::{RegionId, Shards, SortedMap};

use super::passes::KeyName;
use crate::sync::lock;

/// A pass lists this many findings, or more if a single stripe has them.
const FINDINGS_MAX: usize = 8_192;

/// A key that was not found to be equal on a peer.
#[derive(Debug)]
pub struct Finding {
    /// The key's table and name.
    pub key: KeyName,
    /// This member's token and the peer's, with which both had applied the same writes but stored
    /// different values. `None` if the key kept changing, or one of them lagged.
    pub tokens: Option<[String; 2]>,
}

/// The result for one peer.
#[derive(Default, Debug)]
pub struct PeerReport {
    /// The shards that both members should store.
    pub shards: Shards,
    /// The first stripe that was not compared.
    pub next: u16,
    /// The stripes with a key that has diverged.
    pub diverged: BTreeSet<u16>,
    /// The stripes with a key that got no verdict.
    pub undecided: BTreeSet<u16>,
    /// The first key that was found to have diverged.
    pub first_diverged: Option<KeyName>,
    has_failed: bool,
}

/// The result of a pass.
#[derive(Default, Debug)]
pub struct PassReport {
    /// The stripes that the pass covers. Their end moves down while there are too many findings.
    pub stripes: Range<u16>,
    /// All other members.
    pub peers: SortedMap<RegionId, PeerReport>,
    /// The findings by stripe, if they were asked for.
    pub findings: BTreeMap<u16, Vec<(RegionId, Finding)>>,
    finding_count: usize,
}

impl PassReport {
    fn awaits(&self, peer: &PeerReport) -> bool {
        !peer.has_failed && !peer.shards.is_empty() && peer.next < self.stripes.end
    }

    fn has_ended(&self) -> bool {
        !self.peers.values().any(|peer| self.awaits(peer))
    }
}

/// A running or finished pass.
pub struct RequestedPass {
    lists_findings: bool,
    report: Mutex<PassReport>,
}

impl RequestedPass {
    pub(crate) fn new(
        stripes: Range<u16>,
        peers: impl Iterator<Item = (RegionId, Shards)>,
        lists_findings: bool,
    ) -> RequestedPass {
        let next = stripes.start;
        let peers =
            peers.map(|(id, shards)| (id, PeerReport { shards, next, ..Default::default() }));
        let report = PassReport { stripes, peers: peers.collect(), ..Default::default() };
        RequestedPass { lists_findings, report: Mutex::new(report) }
    }

    /// Takes the result, once the pass has ended.
    pub fn take_report(&self) -> Option<PassReport> {
        let mut report = lock(&self.report);
        if report.has_ended() { Some(std::mem::take(&mut report)) } else { None }
    }

    pub(crate) fn has_ended(&self) -> bool {
        lock(&self.report).has_ended()
    }

    /// The next stripes to compare with a peer. A task that is lost with its link starts again.
    pub(crate) fn next_task(&self, id: RegionId, width: u16) -> Option<(Range<u16>, Shards)> {
        let report = lock(&self.report);
        let peer = report.peers.get(&id).filter(|peer| report.awaits(peer))?;
        Some((peer.next..report.stripes.end.min(peer.next + width), peer.shards))
    }

    pub(crate) fn on_finding(&self, id: RegionId, stripe: u16, finding: Finding) {
        let report = &mut *lock(&self.report);
        let Some(peer) = report.peers.get_mut(&id) else { return };
        if finding.tokens.is_some() {
            peer.diverged.insert(stripe);
            peer.first_diverged.get_or_insert_with(|| finding.key.clone());
        } else {
            peer.undecided.insert(stripe);
        }
        if !self.lists_findings || !report.stripes.contains(&stripe) {
            return;
        }
        report.findings.entry(stripe).or_default().push((id, finding));
        report.finding_count += 1;
        // Only whole stripes are dropped, so the list stays complete for those that remain.
        while report.finding_count > FINDINGS_MAX && report.findings.len() > 1 {
            let (last, dropped) = report.findings.pop_last().expect("it has two entries");
            report.finding_count -= dropped.len();
            report.stripes.end = last;
        }
    }

    /// A task has compared all stripes before `end`.
    pub(crate) fn on_compared(&self, id: RegionId, end: u16) {
        if let Some(peer) = lock(&self.report).peers.get_mut(&id) {
            peer.next = end;
        }
    }

    /// Compares no more stripes with the peers that `has_failed` selects.
    pub(crate) fn give_up(&self, has_failed: impl Fn(RegionId) -> bool) {
        for (id, peer) in &mut lock(&self.report).peers {
            peer.has_failed |= has_failed(*id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_findings_shorten_a_pass_by_whole_stripes() {
        let peers = [RegionId(1), RegionId(2)];
        let pass = RequestedPass::new(4..9, peers.map(|id| (id, Shards::COMMON)).into_iter(), true);
        for (peer, stripe, count) in [(0, 8, 1), (0, 6, FINDINGS_MAX), (1, 5, FINDINGS_MAX + 1)] {
            for _ in 0..count {
                let finding = Finding { key: (0, Box::default()), tokens: None };
                pass.on_finding(peers[peer], stripe, finding);
            }
        }
        pass.on_compared(peers[0], 9);
        assert!(pass.take_report().is_none());
        assert_eq!(pass.next_task(peers[1], 100), Some((4..6, Shards::COMMON)));
        pass.on_compared(peers[1], 6);
        let report = pass.take_report().expect("both peers have reached the end");
        assert_eq!(report.stripes, 4..6);
        assert_eq!(report.findings.values().map(Vec::len).collect::<Vec<_>>(), [FINDINGS_MAX + 1]);
    }
}
