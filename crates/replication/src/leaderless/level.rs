//! Consistency levels, and the quorum sizes that they stand for.

/// The values of `r` and `w`. A level is an index into this list.
pub const QUORUMS: &[&str] =
    &["1", "2", "3", "4", "5", "6", "7", "8", "quorum", "all", "local_quorum"];
/// The level that means a majority.
pub const QUORUM: u8 = 8;
const ALL: u8 = 9;
const LOCAL_QUORUM: u8 = 10;

/// A special quorum size, larger than any real one: a majority within the coordinator's zone.
pub const LOCAL: u8 = 63;

/// The quorum size that `level` means among `replicas`.
#[must_use]
pub fn quorum(level: u8, replicas: usize) -> u8 {
    match level {
        QUORUM => majority(replicas) as u8,
        ALL => replicas as u8,
        LOCAL_QUORUM => LOCAL,
        count => count + 1,
    }
}

/// More than half of `replicas`.
#[must_use]
pub fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

/// A command's quorum sizes, each including this node, or [`LOCAL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quorums {
    /// Replicas that must respond before the command reads.
    pub reads: u8,
    /// Replicas that must have its writes before the reply is sent.
    pub writes: u8,
}

impl Quorums {
    /// Whether either quorum is confined to one zone.
    #[must_use]
    pub fn are_local(self) -> bool {
        [self.reads, self.writes].contains(&LOCAL)
    }

    /// Raises the read quorum until it overlaps the write quorum among `replicas`.
    #[must_use]
    pub fn overlapping(self, replicas: u8) -> Quorums {
        let needed = (replicas + 1).saturating_sub(self.writes);
        let reads = match (self.reads, self.writes) {
            (reads, LOCAL) if reads != replicas => LOCAL,
            (LOCAL, _) => needed,
            (reads, _) => reads.max(needed),
        };
        Quorums { reads, ..self }
    }
}

/// The mask that contains only `number`. Sets of levels, sizes and peers are masks.
pub(super) fn bit(number: usize) -> u64 {
    1 << number.min(63)
}

/// The numbers in `mask`, ascending.
pub(super) fn numbers(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = mask.trailing_zeros() as usize;
        mask &= mask.checked_sub(1)?;
        Some(lowest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlapping_read_quorum_treats_a_zone_s_majority_as_no_count() {
        for (reads, writes, expected) in [
            (1, 1, 6),
            (1, 4, 3),
            (4, 4, 4),
            (1, LOCAL, LOCAL),
            (4, LOCAL, LOCAL),
            (6, LOCAL, 6),
            (LOCAL, LOCAL, LOCAL),
            (LOCAL, 1, 6),
            (LOCAL, 4, 3),
        ] {
            let raised = Quorums { reads, writes }.overlapping(6);
            assert_eq!(raised, Quorums { reads: expected, writes }, "r {reads}");
        }
    }
}
