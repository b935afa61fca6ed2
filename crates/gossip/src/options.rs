//! The protocol's timeouts and limits, and how they scale with the size of the cluster.
//!
//! Leases decide failover, not gossip, so the defaults favor few false suspicions over fast
//! detection.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::PeriodicParams;
use trefoil_clock::ClusterId;

use super::wire::{DATAGRAM_BYTES_MAX, ENVELOPE_BYTES};

/// Timeouts and limits. The defaults suit a local network with round trips below 50 ms.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster whose datagrams are accepted. `None` adopts that of the first seed that answers.
    pub cluster: Option<ClusterId>,
    /// SWIM's protocol period: the interval between two probes.
    pub probe_period_ms: u64,
    /// The timeout of a direct probe, after which indirect probes are sent. It must be less than
    /// half the period.
    pub probe_timeout_ms: u64,
    /// The number of members that are asked to probe indirectly.
    pub indirect_probes: u8,
    /// The suspicion timeout in protocol periods, for clusters of up to 7 nodes.
    pub suspicion_periods: u64,
    /// The interval at which pending updates are gossiped.
    pub gossip_interval_ms: u64,
    /// The number of members that each such round is sent to.
    pub gossip_fanout: u8,
    /// The interval of anti-entropy with a random member.
    pub sync_interval_ms: u64,
    /// The most members, including this node and dead ones.
    pub members_max: usize,
    /// How long a dead member is remembered.
    pub forget_down_ms: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            cluster: None,
            probe_period_ms: 500,
            probe_timeout_ms: 150,
            indirect_probes: 3,
            suspicion_periods: 4,
            gossip_interval_ms: 200,
            gossip_fanout: 3,
            sync_interval_ms: 1_000,
            members_max: 4_096,
            forget_down_ms: 24 * 60 * 60 * 1_000,
        }
    }
}

/// The binary logarithm of a cluster's size, rounded up. Dissemination time is proportional to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Scale(pub(super) u32);

impl Scale {
    pub(super) fn of(nodes: usize) -> Scale {
        Scale((nodes + 1).next_power_of_two().ilog2())
    }

    /// The approximate size of such a cluster.
    fn nodes(self) -> u64 {
        1 << self.0
    }
}

impl Options {
    /// The suspicion timeout. It scales like dissemination time, because the suspicion has to reach
    /// the suspect, and the refutation all members.
    #[must_use]
    pub fn suspicion_ms(&self, nodes: usize) -> u64 {
        let Scale(log) = Scale::of(nodes);
        self.suspicion_periods * self.probe_period_ms * u64::from(log.max(3)) / 3
    }

    /// How many times a node retransmits one update. A given node misses it with probability
    /// e^-sends. Even with 20% loss, no node of 1,000 is then expected to miss one of 100,000
    /// updates.
    #[must_use]
    pub fn sends(&self, nodes: usize) -> u8 {
        let Scale(log) = Scale::of(nodes);
        u8::try_from(4 + 2 * log).unwrap_or(u8::MAX)
    }

    /// The publishing interval of fast-changing values. It allows about ten records a second in the
    /// whole cluster, and at most one a second from each node.
    pub(super) fn numbers_interval_ms(scale: Scale) -> u64 {
        (100 * scale.nodes()).max(1_000)
    }

    pub(super) fn foca(&self, scale: Scale) -> foca::Config {
        let nodes = usize::try_from(scale.nodes() - 1).unwrap_or(usize::MAX);
        let count = |of: u8| NonZeroUsize::new(usize::from(of)).unwrap_or(NonZeroUsize::MIN);
        let announce_down_ms = (20 * scale.nodes()).max(2_000);
        foca::Config {
            probe_period: Duration::from_millis(self.probe_period_ms),
            probe_rtt: Duration::from_millis(self.probe_timeout_ms),
            num_indirect_probes: count(self.indirect_probes),
            max_transmissions: NonZeroU8::new(self.sends(nodes)).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: Duration::from_millis(self.suspicion_ms(nodes)),
            // The periodic sweep removes dead members. With a timer for each death, flapping nodes
            // would use unbounded memory.
            remove_down_after: None,
            max_packet_size: NonZeroUsize::new(DATAGRAM_BYTES_MAX - ENVELOPE_BYTES)
                .expect("a datagram is longer than its envelope"),
            notify_down_members: true,
            // Anti-entropy also discovers members.
            periodic_announce: None,
            periodic_announce_to_down_members: Some(PeriodicParams {
                frequency: Duration::from_millis(announce_down_ms),
                num_members: NonZeroUsize::MIN,
            }),
            periodic_gossip: Some(PeriodicParams {
                frequency: Duration::from_millis(self.gossip_interval_ms),
                num_members: count(self.gossip_fanout),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_with_the_logarithm_of_the_size() {
        let options = Options::default();
        let at = |nodes| (options.suspicion_ms(nodes), options.sends(nodes));
        assert_eq!([at(3), at(7)], [(2_000, 8), (2_000, 10)]);
        assert_eq!([at(10), at(100), at(1_000)], [(2_666, 12), (4_666, 18), (6_666, 24)]);
        let config = options.foca(Scale::of(1_000));
        assert_eq!(config.suspect_to_down_after, Duration::from_millis(6_666));
        assert_eq!(u8::from(config.max_transmissions), 24);
    }
}
