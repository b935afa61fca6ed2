//! Holds a publisher's reply until a second process has its message.
//!
//! Each awaited message has a ticket, and tickets are released in order.

use std::collections::VecDeque;

use trefoil_replica::feed::outbox::Kind;

/// After this time, replies stop waiting until the next acknowledgement.
const TIMEOUT_MS: i64 = 1_000;

/// The messages of this process that no other has acknowledged.
#[derive(Default)]
pub(super) struct Confirmations {
    /// The kind, number and time of each.
    awaited: VecDeque<(Kind, u64, i64)>,
    /// The newest released ticket.
    released: u64,
    /// The highest acknowledged number of each kind.
    acknowledged: [u64; 2],
    has_timed_out: bool,
}

impl Confirmations {
    /// Returns the message's ticket, or 0 if its reply does not wait.
    pub(super) fn add(&mut self, kind: Kind, number: u64, now_ms: i64) -> u64 {
        if self.has_timed_out {
            return 0;
        }
        self.awaited.push_back((kind, number, now_ms));
        self.released + self.awaited.len() as u64
    }

    pub(super) fn acknowledge(&mut self, kind: Kind, number: u64) {
        if number > self.acknowledged[kind as usize] {
            self.acknowledged[kind as usize] = number;
            self.has_timed_out = false;
        }
    }

    /// Returns the newest ticket that need not wait. `has_receiver` is indexed by the kind.
    pub(super) fn release(&mut self, has_receiver: [bool; 2], now_ms: i64) -> u64 {
        while let Some(&(kind, number, since_ms)) = self.awaited.front() {
            if has_receiver[kind as usize] && number > self.acknowledged[kind as usize] {
                self.has_timed_out |= now_ms >= since_ms + TIMEOUT_MS;
                if !self.has_timed_out {
                    break;
                }
            }
            self.awaited.pop_front();
            self.released += 1;
        }
        self.released
    }
}

/// The part of a connection's output that waits for a ticket.
pub(crate) struct Hold {
    /// The output from this position on waits.
    pub(crate) from: u64,
    ticket: u64,
    /// The end of the output when `ticket` was the newest. A client that keeps publishing gets the
    /// replies up to here without waiting for `newest`.
    to: u64,
    newest: u64,
}

impl Hold {
    /// Adds a new ticket, unless it is 0, and applies the `released` one. `unsent` has the
    /// positions of the unsent output.
    pub(crate) fn update(
        slot: &mut Option<Box<Hold>>,
        ticket: u64,
        released: u64,
        unsent: std::ops::Range<u64>,
    ) {
        let first = || Box::new(Hold { from: unsent.start, ticket, to: unsent.end, newest: 0 });
        let hold = slot.get_or_insert_with(first);
        hold.newest = hold.newest.max(ticket);
        if hold.newest <= released {
            *slot = None;
        } else if hold.ticket <= released {
            hold.from = std::mem::replace(&mut hold.to, unsent.end);
            hold.ticket = hold.newest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_wait_for_an_acknowledgement_or_one_timeout() {
        let (mut all, mut hold) = (Confirmations::default(), None);
        let mut held_from = |all: &mut Confirmations, ticket, now_ms, end| {
            Hold::update(&mut hold, ticket, all.release([true; 2], now_ms), 0..end);
            hold.as_ref().map(|it| it.from)
        };
        for (kind, end) in [(Kind::Plain, 4), (Kind::Shard, 8)] {
            let ticket = all.add(kind, 1, 0);
            assert_eq!(held_from(&mut all, ticket, 0, end), Some(0));
        }
        all.acknowledge(Kind::Plain, 1);
        assert_eq!(held_from(&mut all, 0, TIMEOUT_MS - 1, 8), Some(4));
        assert_eq!(held_from(&mut all, 0, TIMEOUT_MS, 8), None);
        assert_eq!(all.add(Kind::Plain, 2, TIMEOUT_MS), 0);
        all.acknowledge(Kind::Plain, 2);
        assert_eq!(all.add(Kind::Plain, 3, TIMEOUT_MS), 3);
        assert_eq!(all.release([false; 2], TIMEOUT_MS), 3);
    }
}
