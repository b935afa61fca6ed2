//! Limits a link's bandwidth by pausing after each send.

/// The earliest time of the next send.
#[derive(Debug, Default)]
pub struct Throttle {
    rests_until_us: u64,
}

impl Throttle {
    /// Accounts for sent bytes. A rate of 0 means unlimited and ends any pause.
    pub fn on_sent(&mut self, bytes: usize, per_second: u64, now_ms: u64) {
        let rest_us = (1_000_000 * bytes as u64).checked_div(per_second);
        self.rests_until_us =
            rest_us.map_or(0, |rest_us| self.rests_until_us.max(1_000 * now_ms) + rest_us);
    }

    /// When the next send is allowed.
    pub fn next_ms(&self) -> u64 {
        self.rests_until_us / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_rests_add_up_and_a_long_one_ends_with_the_limit() {
        let mut throttle = Throttle::default();
        (0..5).for_each(|_| throttle.on_sent(400, 1_000_000, 7));
        assert_eq!(throttle.next_ms(), 9);
        throttle.on_sent(40_000_000, 1_000_000, 20);
        assert_eq!(throttle.next_ms(), 40_020);
        throttle.on_sent(0, 0, 21);
        assert_eq!(throttle.next_ms(), 0);
    }
}
