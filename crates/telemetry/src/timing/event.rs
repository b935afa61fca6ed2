//! The events that LATENCY monitors.

/// A kind of latency event. Events that Redis also has use Redis's names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// A command.
    Command,
    /// A command that is declared to take constant or logarithmic time.
    FastCommand,
    /// A worker held the exclusive gate, so no other worker could run commands.
    Exclusive,
    /// A turn of a worker's event loop, for all of which its clients had to wait.
    EventLoop,
    /// A search for expired keys, or the freeing of large values.
    ExpireCycle,
    /// Evictions before a command.
    EvictionCycle,
    /// A snapshot held a stripe's lock.
    SnapshotPiece,
    /// An fsync of the log.
    Fsync,
}

impl Event {
    /// All events, in declaration order.
    pub const ALL: [Event; 8] = [
        Event::Command,
        Event::FastCommand,
        Event::Exclusive,
        Event::EventLoop,
        Event::ExpireCycle,
        Event::EvictionCycle,
        Event::SnapshotPiece,
        Event::Fsync,
    ];

    /// The event's name in LATENCY.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Event::Command => "command",
            Event::FastCommand => "fast-command",
            Event::Exclusive => "exclusive",
            Event::EventLoop => "event-loop",
            Event::ExpireCycle => "expire-cycle",
            Event::EvictionCycle => "eviction-cycle",
            Event::SnapshotPiece => "snapshot-piece",
            Event::Fsync => "fsync",
        }
    }

    /// The advice that LATENCY DOCTOR gives for it.
    #[must_use]
    pub fn advice(self) -> &'static str {
        match self {
            Event::Command => "SLOWLOG GET shows the slow commands and their clients.",
            Event::FastCommand => {
                "A cheap command was slow, which suggests CPU contention or swapping. Compare \
                 the host's load with its number of cores."
            }
            Event::Exclusive => {
                "An exclusive command blocked all other clients. FLUSHALL, SWAPDB, SORT with \
                 BY or GET, and commands or transactions with more than 64 keys run \
                 exclusively: use smaller ones."
            }
            Event::EventLoop => {
                "Clients waited for other clients on the same thread: look for slow commands \
                 and long pipelines."
            }
            Event::ExpireCycle => "Many keys expire at once: spread out their expiry times.",
            Event::EvictionCycle => {
                "Memory is full, so writes wait for evictions: raise maxmemory or set expiry \
                 times."
            }
            Event::SnapshotPiece => {
                "A snapshot held a lock on some keys for a long time, which suggests CPU \
                 contention."
            }
            Event::Fsync => {
                "The disk is slow to sync. With `fsync always` every write waits for it; with \
                 `everysec` a power failure can lose more writes."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_listed_in_the_order_of_their_numbers() {
        for (at, event) in Event::ALL.into_iter().enumerate() {
            assert_eq!(event as usize, at, "{}", event.name());
        }
    }
}
