//! Tracks a leader's pending proposals to the control plane. Until the newest one commits, any of
//! them may, even one that the leader has abandoned (safety rule 10).

/// The proposals made since the last one that committed, newest last.
#[derive(Clone, Debug)]
pub struct Proposals<T>(Vec<T>);

impl<T> Default for Proposals<T> {
    fn default() -> Proposals<T> {
        Proposals(Vec::new())
    }
}

impl<T: PartialEq> Proposals<T> {
    /// The latest proposal, or `None` if none is pending.
    #[must_use]
    pub fn newest(&self) -> Option<&T> {
        self.0.last()
    }

    /// All proposals that may still commit.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    /// Adds a proposal as the newest.
    pub fn add(&mut self, proposal: T) {
        self.0.retain(|earlier| *earlier != proposal);
        self.0.push(proposal);
    }

    /// Removes a committed proposal and all earlier ones, which can no longer commit.
    pub fn on_agreed(&mut self, agreed: &T) {
        if let Some(at) = self.0.iter().position(|proposal| proposal == agreed) {
            self.0.drain(..=at);
        }
    }

    /// Drops all proposals because their epoch has ended.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_proposal_may_commit_until_a_newer_one_does() {
        let mut proposals = Proposals::default();
        (1..=3).for_each(|proposal| proposals.add(proposal));
        proposals.on_agreed(&2);
        assert_eq!(proposals.all().collect::<Vec<_>>(), [&3]);
        proposals.add(4);
        proposals.add(3);
        assert_eq!((proposals.newest(), proposals.all().count()), (Some(&3), 2));
        proposals.on_agreed(&3);
        assert_eq!(proposals.newest(), None);
    }
}
