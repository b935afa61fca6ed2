//! A replica's answer to a request for keys: the pieces of large values, and then the sample.
//!
//! Large values are shared with the store, and encoded only as the link takes them.

use std::collections::VecDeque;

use trefoil_clock::{Lsn, VersionVector};

use crate::crdt::{KeyName, clock_to_bytes};
use crate::record::{Cause, Effect, Note};
use crate::txn::DetachedValue;

/// The state of some keys at one position of the log, which has not been sent yet.
pub struct OutgoingSample {
    /// The last record that it reflects. The link must send no later one before all of its notes.
    pub lsn: Lsn,
    clock: Vec<u8>,
    stable: Vec<u8>,
    /// The effects of the [`Note::Sample`].
    effects: Vec<u8>,
    /// A longer value travels in pieces of about this many bytes.
    piece_len: usize,
    /// The values whose pieces come before the sample, and the part of the first that was sent.
    large: VecDeque<(KeyName, DetachedValue)>,
    offset: u64,
}

impl OutgoingSample {
    pub(super) fn new(
        lsn: Lsn,
        clock: &VersionVector,
        stable: &VersionVector,
        piece_len: usize,
    ) -> OutgoingSample {
        OutgoingSample {
            lsn,
            clock: clock_to_bytes(clock),
            stable: clock_to_bytes(stable),
            effects: Vec::new(),
            piece_len,
            large: VecDeque::new(),
            offset: 0,
        }
    }

    /// Adds a key that is tainted here too.
    pub(super) fn add_tainted(&mut self, &(table, ref key): &KeyName) {
        Note::Unchanged { table, key }.encode(&mut self.effects);
    }

    /// Adds a key with its encoded metadata.
    pub(super) fn add(&mut self, name: &KeyName, dots: &[u8], value: Option<DetachedValue>) {
        let &(table, ref key) = name;
        let out = &mut self.effects;
        Note::Remembered { table, key, dots }.encode(out);
        match value {
            None => Effect::Delete { table, key, cause: Cause::Command }.encode(out),
            Some(value) if value.memory() <= self.piece_len => value.encode(table, key, out),
            Some(value) => {
                let total = value.units();
                Note::Piece { table, key, clock: &[], offset: total, total, effect: &[] }
                    .encode(out);
                self.large.push_back((name.clone(), value));
            }
        }
    }

    /// Appends the next note. Returns false if that was the last one.
    pub fn encode_next(&mut self, out: &mut Vec<u8>) -> bool {
        let clock = &self.clock;
        let Some(&((table, ref key), ref value)) = self.large.front() else {
            Note::Sample { clock, stable: &self.stable, effects: &self.effects }.encode(out);
            return false;
        };
        let mut effect = Vec::new();
        let offset = self.offset;
        let total = value.units();
        self.offset += value.encode_part((table, key), offset, self.piece_len, &mut effect);
        Note::Piece { table, key, clock, offset, total, effect: &effect }.encode(out);
        if self.offset == total {
            self.large.pop_front();
            self.offset = 0;
        }
        true
    }
}
