//! The convergence times that the literature predicts for gossip.

use trefoil_gossip::Options;

/// The expected rounds until an update has reached all nodes. Each informed node sends it to k
/// others per tick, and a fraction q of the datagrams arrives. The informed set first grows by a
/// factor of `1 + kq` per tick. After that, each remaining node is reached with probability
/// `1 - e^(-kq)` per tick. This follows Pittel, "On spreading a rumor" (1987), whose case
/// `k = q = 1` gives `log2 N + ln N`.
pub(super) fn spreading(nodes: usize, loss_per_mille: u64) -> f64 {
    let options = Options::default();
    let arriving = 1.0 - loss_per_mille as f64 / 1_000.0;
    let reached = f64::from(options.gossip_fanout) * arriving;
    let log = (nodes as f64).ln();
    let ticks = log / (1.0 + reached).ln() + log / reached;
    ticks * options.gossip_interval_ms as f64 / options.probe_period_ms as f64
}

/// The expected rounds until all nodes know of a crash. It takes one round on average until some
/// node probes the dead one, whatever the cluster size (section 3.1 of the SWIM paper). Add one
/// round for the probe to fail, the suspicion timeout, and the time to spread the update.
pub(super) fn death(nodes: usize, loss_per_mille: u64) -> f64 {
    let options = Options::default();
    let suspicion = options.suspicion_ms(nodes) as f64 / options.probe_period_ms as f64;
    2.0 + suspicion + spreading(nodes, loss_per_mille)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_grow_with_size_and_loss() {
        assert!(spreading(1_000, 0) > 2.0 * spreading(30, 0) * 0.99);
        assert!(spreading(100, 200) > spreading(100, 0));
        assert!(death(3, 0) > 6.0);
    }
}
