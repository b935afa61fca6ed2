//! The runtime through which foca requests datagrams and timers, and reports changes of members.
//!
//! Owning the timers allows Lifeguard's local health awareness (section IV of the paper). A node
//! whose timers fire late postpones them instead of suspecting others. A node that is late or
//! suspected lengthens its own timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use foca::{Notification, Timer};
use trefoil_clock::NodeId;

use super::identity::Identity;

/// The limit of Lifeguard's local health multiplier. Each step adds one normal length to the probe
/// and suspicion timeouts.
const HEALTH_PENALTY_MAX: u64 = 3;

/// A suspicion raised by one of this node's probes.
pub(super) struct Suspicion {
    pub(super) suspect: Identity,
    pub(super) incarnation: u16,
    pub(super) timeout_ms: u64,
}

/// Whether any other member is alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    Up,
    Cut,
}

/// foca's pending requests and timers.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) now_ms: u64,
    /// Ordered by due time, and then by submission.
    timers: BTreeMap<(u64, u64), Timer<Identity>>,
    submitted: u64,
    /// The local health multiplier, from 0 (healthy) to [`HEALTH_PENALTY_MAX`].
    health_penalty: u64,
    pub(super) sends: Vec<(Identity, Vec<u8>)>,
    /// Nodes whose state may have changed.
    pub(super) touched: Vec<NodeId>,
    pub(super) suspicions: Vec<Suspicion>,
    pub(super) link: Option<Link>,
    pub(super) renewed: bool,
}

impl Effects {
    /// When the first timer is due.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.timers.first_key_value().map(|((due_ms, _), _)| *due_ms)
    }

    /// Takes a timer that is due.
    pub(super) fn pop_due(&mut self) -> Option<Timer<Identity>> {
        let first = self.timers.first_entry()?;
        (first.key().0 <= self.now_ms).then(|| first.remove())
    }

    /// Postpones all timers by the first one's lateness, if that exceeds `slack_ms`. The awaited
    /// responses may be unread in this node's own socket.
    pub(super) fn postpone_if_late(&mut self, slack_ms: u64) {
        let late_ms = self.deadline().map_or(0, |due_ms| self.now_ms.saturating_sub(due_ms));
        if late_ms > slack_ms {
            let postpone = |((due_ms, submitted), timer)| ((due_ms + late_ms, submitted), timer);
            self.timers = std::mem::take(&mut self.timers).into_iter().map(postpone).collect();
            self.raise_penalty();
        }
    }

    /// Records a sign that this node is slow.
    pub(super) fn raise_penalty(&mut self) {
        self.health_penalty = (self.health_penalty + 1).min(HEALTH_PENALTY_MAX);
    }

    /// Records a successful probe.
    pub(super) fn lower_penalty(&mut self) {
        self.health_penalty = self.health_penalty.saturating_sub(1);
    }

    /// Whether no request is pending.
    pub(super) fn is_settled(&self) -> bool {
        self.sends.is_empty() && self.touched.is_empty() && self.link.is_none() && !self.renewed
    }
}

impl foca::Runtime<Identity> for Effects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(member)
            | Notification::MemberDown(member)
            | Notification::Rename(_, member) => self.touched.push(member.id),
            Notification::Active => self.link = Some(Link::Up),
            Notification::Idle | Notification::Defunct => self.link = Some(Link::Cut),
            Notification::Rejoin(_) => self.renewed = true,
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.sends.push((to, data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        let mut after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
        match &timer {
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                after_ms *= 1 + self.health_penalty;
            }
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                after_ms *= 1 + self.health_penalty;
                self.touched.push(member_id.id);
                self.suspicions.push(Suspicion {
                    suspect: *member_id,
                    incarnation: *incarnation,
                    timeout_ms: after_ms,
                });
            }
            _ => {}
        }
        self.submitted += 1;
        self.timers.insert((self.now_ms.saturating_add(after_ms), self.submitted), timer);
    }
}

#[cfg(test)]
mod tests {
    use foca::Runtime;

    use super::*;

    fn with_a_probe_at_500() -> Effects {
        let mut effects = Effects::default();
        effects.submit_after(Timer::ProbeRandomMember(1), Duration::from_millis(500));
        effects
    }

    #[test]
    fn a_timer_waits_for_its_time() {
        let mut effects = with_a_probe_at_500();
        effects.now_ms = 499;
        assert_eq!(effects.pop_due(), None);
        effects.now_ms = 500;
        assert_eq!(effects.pop_due(), Some(Timer::ProbeRandomMember(1)));
    }

    #[test]
    fn late_timers_are_postponed() {
        let mut effects = with_a_probe_at_500();
        effects.submit_after(Timer::PeriodicGossip(1), Duration::from_millis(600));
        effects.now_ms = 10_000;
        effects.postpone_if_late(100);
        assert_eq!(effects.pop_due(), Some(Timer::ProbeRandomMember(1)));
        assert_eq!(effects.pop_due(), None, "the rest keeps its distance");
        assert_eq!(effects.deadline(), Some(10_100));
    }

    #[test]
    fn a_node_under_suspicion_gives_others_more_time() {
        let mut effects = with_a_probe_at_500();
        for _ in 0..9 {
            effects.raise_penalty();
        }
        effects.submit_after(Timer::ProbeRandomMember(2), Duration::from_millis(500));
        effects.now_ms = 500;
        assert!(effects.pop_due().is_some());
        assert_eq!(effects.deadline(), Some(2_000));
    }
}
