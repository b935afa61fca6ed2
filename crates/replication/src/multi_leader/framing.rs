//! Turns local log records into the notes that links send. No link's state affects those, so the
//! newest records are framed once for all links.

use std::ops::Range;

use trefoil_clock::{Dot, Hlc, Lsn, Origin, ShardId, VersionVector};
use trefoil_store::key::shard_of_slot;
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::slot::slot_of;

use super::split::{split_local, without_completions};

/// The approximate bytes that a note adds to the effects of its record.
const NOTE_BYTES: usize = 20;

/// Consecutive log records, prepared for [`LogFilter::on_framed`](super::LogFilter::on_framed).
pub struct FramedRecords {
    after: Lsn,
    last: Lsn,
    /// The origin of the local records, or `None` if it changes among them.
    pub(super) origin: Option<Origin>,
    pub(super) is_sharded: bool,
    /// The timestamp of the first local record.
    pub(super) first_stamp: Hlc,
    /// Covers all remote records.
    pub(super) remote: VersionVector,
    pub(super) bytes: Vec<u8>,
    pub(super) parts: Vec<Part>,
}

pub(super) enum Part {
    /// The notes of consecutive local writes to one shard, and the timestamp of the last.
    Local(ShardId, Hlc, Range<usize>),
    /// The newest dots of consecutive remote records.
    Remote(VersionVector),
    /// The effects of any other record.
    Other((Lsn, Hlc), Range<usize>),
}

impl FramedRecords {
    pub(super) fn new(after: Lsn, origin: Origin, is_sharded: bool) -> FramedRecords {
        FramedRecords {
            after,
            last: after,
            origin: Some(origin),
            is_sharded,
            first_stamp: Hlc(u64::MAX),
            remote: VersionVector::default(),
            bytes: Vec::new(),
            parts: Vec::new(),
        }
    }

    /// The record before the first one.
    #[must_use]
    pub fn after(&self) -> Lsn {
        self.after
    }

    /// The last record.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.last
    }

    /// Makes room for `count` local records of `bytes` in all.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        self.bytes.reserve(bytes + count * NOTE_BYTES);
        self.parts.reserve(if self.is_sharded { count } else { 1 });
    }

    /// Adds the next record.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn add(&mut self, (lsn, hlc): (Lsn, Hlc), effects: &[u8]) -> Result<(), DecodeError> {
        debug_assert_eq!(lsn, self.last.next(), "the records are consecutive");
        self.last = lsn;
        let Some(origin) = self.origin.filter(|_| !effects.is_empty()) else { return Ok(()) };
        let mut rest = effects;
        // The usual local records need no decoding.
        let only_shard = match Effect::skip_keyed(&mut rest) {
            key if self.is_sharded => key.map(|key| shard_of_slot(slot_of(key))),
            key => (key.is_some() || Note::is_provisional(effects)).then_some(ShardId(0)),
        };
        if let Some(shard) = only_shard {
            let dot = Dot { stamp: hlc, origin: origin.in_shard(shard) };
            self.first_stamp = self.first_stamp.min(hlc);
            self.add_local(dot, &without_completions(effects, rest)?);
            return Ok(());
        }
        if let Some((dot, others)) = Effect::remote_dot(effects) {
            dot.and_in(others).for_each(|dot| self.add_remote(dot));
            return Ok(());
        }
        match Effect::decode(&mut rest)? {
            Effect::Note(Note::State { .. }) => {}
            Effect::Note(Note::Progress { origin: new, .. }) if new != origin => self.origin = None,
            Effect::Note(Note::Progress { .. } | Note::Holds { .. }) => {
                self.add_other((lsn, hlc), effects);
            }
            // Each link sends those of its shards that the receiver has subscribed to.
            Effect::Note(Note::Spans { shards }) if shards.len() > 1 => {
                self.first_stamp = self.first_stamp.min(hlc);
                self.add_other((lsn, hlc), effects);
            }
            first => {
                self.first_stamp = self.first_stamp.min(hlc);
                split_local(effects, (&first, rest), self.is_sharded, |shard, effects| {
                    self.add_local(Dot { stamp: hlc, origin: origin.in_shard(shard) }, effects);
                })?;
            }
        }
        Ok(())
    }

    fn add_other(&mut self, at: (Lsn, Hlc), effects: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(effects);
        self.parts.push(Part::Other(at, start..self.bytes.len()));
    }

    fn add_remote(&mut self, dot: Dot) {
        self.remote.advance(dot);
        if let Some(Part::Remote(dots)) = self.parts.last_mut() {
            return dots.advance(dot);
        }
        let mut dots = VersionVector::default();
        dots.advance(dot);
        self.parts.push(Part::Remote(dots));
    }

    #[inline]
    fn add_local(&mut self, dot: Dot, effects: &[u8]) {
        let (shard, start) = (dot.origin.shard(), self.bytes.len());
        Note::encode_merged(&mut self.bytes, dot, &[], effects);
        match self.parts.last_mut() {
            Some(Part::Local(last, stamp, bytes)) if *last == shard => {
                *stamp = dot.stamp;
                bytes.end = self.bytes.len();
            }
            _ => self.parts.push(Part::Local(shard, dot.stamp, start..self.bytes.len())),
        }
    }
}
