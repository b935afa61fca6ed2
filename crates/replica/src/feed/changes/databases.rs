//! The databases that a reader of the feed may see.

use trefoil_store::record::Effect;
use trefoil_store::record::codec::TABLES;

use super::FeedError;

/// A set of databases, with one bit for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Databases(u16);

impl Databases {
    /// Every database.
    pub const ALL: Databases = Databases(u16::MAX);

    /// The databases that pass a test.
    pub fn matching(test: impl Fn(u8) -> bool) -> Databases {
        Databases((0..TABLES).filter(|db| test(*db)).fold(0, |bits, db| bits | (1 << db)))
    }

    pub(super) fn has(self, db: u8) -> bool {
        self.0 & (1 << db) != 0
    }

    /// Fails if a record swaps one of these databases with another. The reader has had no events
    /// for the keys that it can see from then on.
    pub(super) fn check_swaps(self, mut effects: &[u8]) -> Result<(), FeedError> {
        while self != Databases::ALL && !effects.is_empty() {
            if let Effect::Swap { a, b } = Effect::decode(&mut effects)?
                && self.has(a) != self.has(b)
            {
                return Err(FeedError::Gap(format!(
                    "databases {a} and {b} were swapped, and this user may select only one of them"
                )));
            }
        }
        Ok(())
    }
}
