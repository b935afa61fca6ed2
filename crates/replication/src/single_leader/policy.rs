//! The acknowledgement policy that an operator configures, and its text form.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The acknowledgements that a commit needs besides the leader's own log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Acks {
    /// None.
    Async,
    /// Those of this many members.
    SemiSync(u32),
    /// Those of all members, of which there must be at least one.
    Sync,
    /// That of one member outside the leader's zone.
    CrossZone,
}

impl Acks {
    /// How many of `members` must acknowledge, or `None` if the rule can't be met and nothing
    /// commits. Detached members count too, and `sync` is never met by an empty set. Under
    /// `cross-zone`, the zone matters as well.
    #[must_use]
    pub fn needed(self, members: usize) -> Option<usize> {
        match self {
            Acks::Async => Some(0),
            Acks::SemiSync(count) => Some(count as usize).filter(|&needed| needed <= members),
            Acks::Sync => (members > 0).then_some(members),
            Acks::CrossZone => (members > 0).then_some(1),
        }
    }

    /// Whether every committed record is on one of the `electable` nodes, which include the leader,
    /// without some of them. `missing` has the zone of each of those.
    #[must_use]
    pub fn survives_without<Z: PartialEq>(self, electable: usize, missing: &[Z]) -> bool {
        missing.len() < electable
            && match self {
                // A record is in two zones, whichever leader committed it.
                Acks::CrossZone => missing.iter().all(|zone| *zone == missing[0]),
                _ => missing.len() <= self.needed(electable - 1).unwrap_or(0),
            }
    }

    /// How many of `members` must report before a leader is chosen, so that one of them has every
    /// committed record (safety rule 9). Under `async` all must report, and a suffix may still be
    /// missing.
    #[must_use]
    pub fn reports_needed(self, members: usize) -> usize {
        match self.needed(members) {
            Some(0) => members,
            Some(needed) => members - needed + 1,
            // This rule never committed anything, and the one before it required fewer
            // acknowledgements.
            None => members,
        }
    }

    /// Returns the rule that requires fewer acknowledgements from `members`, and therefore more
    /// reports in an election. A tie returns `self`. `cross-zone` is not comparable with a count,
    /// but implies `semi-sync:1`.
    #[must_use]
    pub fn more_careful(self, other: Acks, members: usize) -> Acks {
        if self != other && [self, other].contains(&Acks::CrossZone) {
            let count = |acks| if acks == Acks::CrossZone { Acks::SemiSync(1) } else { acks };
            return count(self).more_careful(count(other), members);
        }
        // A rule that can't be met committed nothing, so any commits came from another rule.
        let asked = |acks: Acks| acks.needed(members).unwrap_or(0);
        if asked(other) < asked(self) { other } else { self }
    }

    /// Parses `async`, `semi-sync:k` (k from 1 to 64), `sync` or `cross-zone`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Acks> {
        match text.to_ascii_lowercase().as_str() {
            "async" => Some(Acks::Async),
            "sync" => Some(Acks::Sync),
            "cross-zone" => Some(Acks::CrossZone),
            "semi-sync" => Some(Acks::SemiSync(1)),
            text => {
                let k = text.strip_prefix("semi-sync:")?.parse().ok()?;
                (1..=64).contains(&k).then_some(Acks::SemiSync(k))
            }
        }
    }
}

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Acks::Async => f.write_str("async"),
            Acks::SemiSync(k) => write!(f, "semi-sync:{k}"),
            Acks::Sync => f.write_str("sync"),
            Acks::CrossZone => f.write_str("cross-zone"),
        }
    }
}

/// How far a follower must get with a record before its acknowledgement counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum AckLevel {
    /// Written to the operating system, so it survives a crash of the follower's process.
    Received = 0,
    /// Synced, so it survives a power loss on the follower.
    Flushed = 1,
    /// Synced and visible to the follower's readers. Applying delays the reply, not the commit.
    Applied = 2,
}

impl AckLevel {
    /// The configuration names, in variant order.
    pub const NAMES: &'static [&'static str] = &["received", "flushed", "applied"];

    /// The configuration name.
    #[must_use]
    pub fn name(self) -> &'static str {
        AckLevel::NAMES[self as usize]
    }

    /// The variant at `index` in `NAMES`.
    #[must_use]
    pub fn from_index(index: u8) -> AckLevel {
        match index {
            0 => AckLevel::Received,
            1 => AckLevel::Flushed,
            _ => AckLevel::Applied,
        }
    }
}

/// The leader's behaviour while too few followers are attached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum OnLost {
    /// Writes are refused.
    Block = 0,
    /// The absent members leave the electable set, and writes then wait for all that remain, or for
    /// the leader alone. An election still finds every acknowledged write.
    Degrade = 1,
}

impl OnLost {
    /// The configuration names, in variant order.
    pub const NAMES: &'static [&'static str] = &["block", "degrade"];

    /// The configuration name.
    #[must_use]
    pub fn name(self) -> &'static str {
        OnLost::NAMES[self as usize]
    }

    /// The variant at `index` in `NAMES`.
    #[must_use]
    pub fn from_index(index: u8) -> OnLost {
        if index == 0 { OnLost::Block } else { OnLost::Degrade }
    }
}

/// The durability that a write needs before it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AckPolicy {
    /// How many members must acknowledge.
    pub acks: Acks,
    /// The level of their acknowledgements.
    pub level: AckLevel,
    /// The leader's behaviour while too few members are attached.
    pub on_lost: OnLost,
}

impl AckPolicy {
    /// Whether the leader asks its followers to sync. Under `fsync no`, they never do otherwise.
    #[must_use]
    pub fn wants_flush(&self) -> bool {
        self.level != AckLevel::Received && self.acks != Acks::Async
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_policy_parses_back() {
        for acks in
            [Acks::Async, Acks::SemiSync(1), Acks::SemiSync(64), Acks::Sync, Acks::CrossZone]
        {
            assert_eq!(Acks::parse(&acks.to_string()), Some(acks));
        }
        assert_eq!(Acks::parse("SEMI-SYNC"), Some(Acks::SemiSync(1)));
        for wrong in ["", "semi-sync:0", "semi-sync:65", "semi-sync:x", "all"] {
            assert_eq!(Acks::parse(wrong), None);
        }
    }

    #[test]
    fn a_cross_zone_election_may_miss_one_zone_only() {
        assert!(Acks::CrossZone.survives_without(6, &["a", "a", "a"]));
        assert!(!Acks::CrossZone.survives_without(6, &["a", "b"]));
        assert!(!Acks::CrossZone.survives_without(2, &["a", "a"]), "no member is left");
        assert!(!Acks::SemiSync(1).survives_without(6, &["a", "a"]));
    }

    #[test]
    fn a_change_to_or_from_cross_zone_goes_by_a_count() {
        let (zone, one) = (Acks::CrossZone, Acks::SemiSync(1));
        for (other, careful) in
            [(Acks::SemiSync(2), one), (Acks::Sync, one), (Acks::Async, Acks::Async), (zone, zone)]
        {
            assert_eq!([zone.more_careful(other, 3), other.more_careful(zone, 3)], [careful; 2]);
        }
    }
}
