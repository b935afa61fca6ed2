//! What a leader has asked to be agreed upon: until the newest is, any of them may be, also one that was given
//! up (rule 10).

/// Proposals since one was agreed upon, the newest last.
#[derive(Clone, Debug)]
pub struct Proposals<T>(Vec<T>);

impl<T> Default for Proposals<T> {
    fn default() -> Proposals<T> {
        Proposals(Vec::new())
    }
}

impl<T: PartialEq> Proposals<T> {
    /// What is wanted now; None: what is agreed upon.
    #[must_use]
    pub fn newest(&self) -> Option<&T> {
        self.0.last()
    }

    /// What may come of it.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    /// Something else is wanted.
    pub fn add(&mut self, proposal: T) {
        self.0.retain(|earlier| *earlier != proposal);
        self.0.push(proposal);
    }

    /// This is agreed upon: what was proposed before it will not be.
    pub fn on_agreed(&mut self, agreed: &T) {
        if let Some(at) = self.0.iter().position(|proposal| proposal == agreed) {
            self.0.drain(..=at);
        }
    }

    /// The epoch in which they were made is over.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_given_up_may_come_until_something_newer_is_agreed_upon() {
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
