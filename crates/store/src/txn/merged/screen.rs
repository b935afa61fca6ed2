//! Keeps the sender's tainted keys out of a state transfer. The core in
//! `replication::leaderless::primary` chooses them.

use std::collections::BTreeSet;

use trefoil_clock::{Dot, VersionVector};

use super::provisional::encode_unconfirmed;
use super::state::State;
use crate::crdt::{Part, ProvisionalWrite};
use crate::record::codec::put_bytes;
use crate::record::{DecodeError, Effect, Note};

/// A [`Note::State`] that lists provisional writes.
pub struct ProvisionalStripe<'r> {
    note: Note<'r>,
    state: State<'r>,
}

impl<'r> ProvisionalStripe<'r> {
    /// Returns `None` if the note lists no such writes.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(note: &Note<'r>) -> Result<Option<Self>, DecodeError> {
        match *note {
            Note::State { effects, .. } if Note::is_unconfirmed(effects) => {
                Ok(Some(ProvisionalStripe { note: *note, state: State::decode(note)? }))
            }
            _ => Ok(None),
        }
    }

    /// The sender's provisional writes to the stripe.
    #[must_use]
    pub fn writes(&self) -> &[ProvisionalWrite] {
        &self.state.provisional
    }

    /// The dots of a key's values and increments.
    pub fn dots_of(&self, key: &[u8]) -> impl Iterator<Item = Dot> {
        self.state.dots_of(key)
    }

    /// Encodes a note that leaves `keys` as they are on a receiver with the records `own`. Their
    /// new writes are listed as skipped.
    #[must_use]
    pub fn without(&self, keys: &BTreeSet<&[u8]>, own: &VersionVector) -> Vec<u8> {
        let Note::State { table, stripe, clock, stable, unchanged, mut effects, is_new } =
            self.note
        else {
            unreachable!("only a state is decoded")
        };
        let kept = self.writes().iter().filter_map(|it| match keys.contains(&*it.key.1) {
            true if own.covers(it.part.dot) => None,
            true => Some(Part { is_applied: false, ..it.part }.write(it.name(), false)),
            false => Some(it.clone()),
        });
        let (mut names, mut rest, mut bytes) = (unchanged.to_vec(), Vec::new(), Vec::new());
        keys.iter().for_each(|key| put_bytes(&mut names, key));
        encode_unconfirmed(&kept.collect::<Vec<_>>(), &mut rest);
        Effect::decode(&mut effects).expect("it was decoded before");
        rest.extend_from_slice(effects);
        Note::State { table, stripe, clock, stable, unchanged: &names, effects: &rest, is_new }
            .encode(&mut bytes);
        bytes
    }
}
