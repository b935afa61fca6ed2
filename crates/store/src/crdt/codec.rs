//! The encoding of CRDT metadata in logs and snapshots.
//!
//! ```text
//! clock    per origin, ascending: varint origin, u64 timestamp of its last record
//! place    u8 value type (255: deadline, 254: HyperLogLog register), then the name
//! sums     per counter run: varint origin (plus 2^32 if it has a deadline), u64 timestamps of the
//!          first and last increment, i128 total, u64 timestamp up to which it was reset,
//!          i128 amount reset, u64 deadline if any
//! writes   per write: varint origin (plus 2^32 for a restored copy, 2^33 if it has a term, 2^34 if
//!          it is ordered, 2^35 if it is derived), u64 timestamp, the varint origin and u64
//!          timestamp of the term if any and then of the root if any, value*
//! kept     per kept deadline: varint origin, u64 timestamp, u64 deadline
//! dot map  clock*; if the key has expired, (the byte 253)* and a clock*; if a write has kept its
//!          deadline, (the byte 252)*, kept* and the clock* of the timed values; then cells
//! cells    per place: place*, writes*, sums*
//! ```
//!
//! Fields marked `*` start with their length as a varint. Fixed-width numbers are little-endian.

use trefoil_clock::{Dot, Hlc, Origin, VersionVector};

use super::cell::Cell;
use super::sketch::PRESENCE;
use super::tombstones::has_purgeable_run;
use super::{Amount, CounterRun, DotMap, Horizon, KeptDeadline, KeptDeadlines, Place, Write};
use crate::Kind;
use crate::record::DecodeError;
use crate::record::codec::{decode_version, encode_version, put_bytes, take_bytes, take_origin};
use crate::types::{MergeRule, Registered};

/// The type byte of [`Place::Deadline`].
const DEADLINE: u8 = u8::MAX;
/// A register of a HyperLogLog; its name is a `u16` index.
const REGISTER: u8 = u8::MAX - 1;
/// Takes the position of a place before [`DotMap::expired`].
const EXPIRED: u8 = u8::MAX - 2;
/// Takes the position of a place before [`DotMap::kept`].
const KEPT: u8 = u8::MAX - 3;
/// Added to the origin of a counter run that has a deadline.
const HAS_DEADLINE: u64 = 1 << 32;
/// Added to the origin of a restored copy.
const RESTORED: u64 = 1 << 32;
/// Added to the origin of a write that has a term.
const HAS_TERM: u64 = 1 << 33;
/// Added to the origin of an ordered write, and of one that is also derived.
const ORDERED: u64 = 1 << 34;
const DERIVED: u64 = 1 << 35;

/// Encodes a version vector, as stored in [`crate::record::Note::Merged`].
#[must_use]
pub fn clock_to_bytes(clock: &VersionVector) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(clock.ends().len() * 14);
    put_clock(&mut bytes, clock);
    bytes
}

/// Appends [`clock_to_bytes`] to `out`.
pub(crate) fn put_clock(out: &mut Vec<u8>, clock: &VersionVector) {
    clock.ends().for_each(|end| put_dot(out, end));
}

/// Decodes [`clock_to_bytes`].
///
/// # Errors
/// The input is truncated or malformed.
pub fn clock_of_bytes(mut bytes: &[u8]) -> Result<VersionVector, DecodeError> {
    let mut clock = VersionVector::default();
    while !bytes.is_empty() {
        clock.advance(take_dot(&mut bytes)?);
    }
    Ok(clock)
}

impl Place {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        self.encode(&mut bytes);
        bytes
    }

    /// Appends [`Place::to_bytes`] to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (kind, name) = match self {
            Place::Deadline => (DEADLINE, &[][..]),
            Place::Register(index) => (REGISTER, &index.to_le_bytes()[..]),
            Place::In(kind, name) => (kind.number(), &**name),
        };
        out.push(kind);
        out.extend_from_slice(name);
    }

    pub(crate) fn of_bytes(bytes: &[u8]) -> Result<Place, DecodeError> {
        let (&kind, name) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        match (kind, name) {
            (DEADLINE, []) => Ok(Place::Deadline),
            (REGISTER, &[low, high]) => match u16::from_le_bytes([low, high]) {
                index @ ..=PRESENCE => Ok(Place::Register(index)),
                _ => Err(DecodeError::NotAValue),
            },
            _ => {
                let kind = Kind::of_number(kind).ok_or(DecodeError::NotAValue)?;
                Ok(Place::In(kind, name.into()))
            }
        }
    }
}

pub(crate) fn sums_to_bytes(sums: &[CounterRun]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(sums.len() * 58);
    put_sums(&mut bytes, sums);
    bytes
}

/// Appends [`sums_to_bytes`] to `bytes`.
pub(crate) fn put_sums(bytes: &mut Vec<u8>, sums: &[CounterRun]) {
    for CounterRun { first, last, total, reset_to, seen, deadline_ms } in sums {
        let flags = u64::from(deadline_ms.is_some()) * HAS_DEADLINE;
        encode_version(u64::from(first.origin.0) + flags, bytes);
        bytes.extend_from_slice(&first.stamp.0.to_le_bytes());
        bytes.extend_from_slice(&last.0.to_le_bytes());
        bytes.extend_from_slice(&total.to_bytes());
        bytes.extend_from_slice(&reset_to.0.to_le_bytes());
        bytes.extend_from_slice(&seen.to_bytes());
        deadline_ms.iter().for_each(|ms| bytes.extend_from_slice(&ms.to_le_bytes()));
    }
}

pub(crate) fn sums_of_bytes(mut bytes: &[u8]) -> Result<Vec<CounterRun>, DecodeError> {
    let mut sums = Vec::with_capacity(usize::from(!bytes.is_empty()));
    while !bytes.is_empty() {
        let tagged = decode_version(&mut bytes)?;
        let origin = u32::try_from(tagged & !HAS_DEADLINE).map_err(|_| DecodeError::NotAValue)?;
        sums.push(CounterRun {
            first: Dot { stamp: take_stamp(&mut bytes)?, origin: Origin(origin) },
            last: take_stamp(&mut bytes)?,
            total: Amount::of_bytes(take(&mut bytes)?),
            reset_to: take_stamp(&mut bytes)?,
            seen: Amount::of_bytes(take(&mut bytes)?),
            deadline_ms: match tagged & HAS_DEADLINE {
                0 => None,
                _ => Some(u64::from_le_bytes(take(&mut bytes)?)),
            },
        });
    }
    Ok(sums)
}

impl DotMap {
    /// Returns the encoding used in snapshots.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// Appends [`DotMap::to_bytes`] to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &clock_to_bytes(&self.kept_until));
        if self.expired.ends().len() > 0 {
            put_bytes(out, &[EXPIRED]);
            put_bytes(out, &clock_to_bytes(&self.expired));
        }
        if !self.kept.is_unused() {
            let mut deadlines = Vec::new();
            for KeptDeadline { dot, deadline_ms } in &self.kept.deadlines {
                put_dot(&mut deadlines, *dot);
                deadlines.extend_from_slice(&deadline_ms.to_le_bytes());
            }
            put_bytes(out, &[KEPT]);
            put_bytes(out, &deadlines);
            put_bytes(out, &clock_to_bytes(&self.kept.timed));
        }
        for (place, cell) in self.cells.iter() {
            put_bytes(out, &place.to_bytes());
            put_bytes(out, &writes_to_bytes(cell.writes()));
            put_bytes(out, &sums_to_bytes(cell.sums()));
        }
    }

    /// Decodes [`DotMap::to_bytes`].
    pub(crate) fn of_bytes(mut bytes: &[u8]) -> Result<DotMap, DecodeError> {
        let kept_until = clock_of_bytes(take_bytes(&mut bytes)?)?;
        let expired = take_expired(&mut bytes)?;
        let kept = take_kept(&mut bytes)?;
        let mut dots = DotMap { kept_until, expired, kept, ..DotMap::default() };
        while !bytes.is_empty() {
            let place = Place::of_bytes(take_bytes(&mut bytes)?)?;
            let writes = writes_of_bytes(take_bytes(&mut bytes)?)?;
            let sums = sums_of_bytes(take_bytes(&mut bytes)?)?;
            dots.cells.insert(place, Box::new(Cell::of_parts(writes, sums)));
        }
        Ok(dots)
    }
}

/// The effect that [`DotMap::compact`] would have.
pub(super) enum Compaction {
    KeepsAll,
    DropsAll,
    /// The metadata has to be decoded to find out.
    Unknown,
}

/// Predicts [`DotMap::compact`] from the encoded form. This runs for every key with metadata
/// several times a second, so the common cases avoid decoding.
pub(super) fn preview_compaction(
    mut bytes: &[u8],
    stable: &VersionVector,
) -> Result<Compaction, DecodeError> {
    let mut kept_until = take_bytes(&mut bytes)?;
    let mut keeps_all = kept_until.is_empty();
    while !kept_until.is_empty() {
        if !stable.covers(take_dot(&mut kept_until)?) {
            return Ok(Compaction::KeepsAll);
        }
    }
    let expired = take_expired(&mut bytes)?;
    let mut drops_all = stable.includes(&expired);
    keeps_all &= !drops_all || expired.ends().len() == 0;
    let kept = take_kept(&mut bytes)?;
    let has_unstable_kept = kept.deadlines.iter().any(|it| !stable.covers(it.dot));
    drops_all &= !has_unstable_kept && stable.includes(&kept.timed);
    keeps_all &= has_unstable_kept || kept.is_unused();
    while !bytes.is_empty() {
        let place = take_bytes(&mut bytes)?;
        if matches!(place, [kind, _, ..] if *kind == Kind::String.number()) {
            // A patch is compacted together with its base.
            return Ok(Compaction::Unknown);
        }
        let is_deadline = place == [DEADLINE];
        let conflict = |a: &[u8], b: &[u8]| match place {
            [DEADLINE | REGISTER, ..] => false,
            [kind, name @ ..] => Registered::of_number(*kind).map_or(a != b, |other| {
                other.merge_rule(name) != MergeRule::Maximum && other.conflicts(name, a, b)
            }),
            [] => a != b,
        };
        let mut writes = take_bytes(&mut bytes)?;
        let sums = sums_of_bytes(take_bytes(&mut bytes)?)?;
        if sums.iter().any(|sum| stable.covers(Dot { stamp: sum.last, ..sum.first })) {
            return Ok(Compaction::Unknown);
        }
        let (mut stays, mut previous) =
            (!sums.is_empty() || is_deadline && has_unstable_kept, None);
        while !writes.is_empty() {
            let (Write { dot, is_restored, .. }, value) = take_write(&mut writes)?;
            let is_sibling =
                !is_restored && previous.replace(value).is_some_and(|it| conflict(it, value));
            stays |= is_sibling || !stable.covers(dot);
        }
        keeps_all &= stays;
        // The deadline comes first. Two further cells may be of competing types, which both stay.
        drops_all &= !stays && (is_deadline || bytes.is_empty());
    }
    Ok(match (keeps_all, drops_all) {
        (true, _) => Compaction::KeepsAll,
        (_, true) => Compaction::DropsAll,
        _ => Compaction::Unknown,
    })
}

/// False if [`DotMap::plan_purge`] would find nothing. During an outage this runs for every key
/// with metadata, most of which exist.
pub(super) fn may_have_tombstone(
    (oldest_expired, mut bytes): (Hlc, &[u8]),
    horizon: &Horizon,
    origin: Origin,
) -> Result<bool, DecodeError> {
    let was_removed = !take_bytes(&mut bytes)?.is_empty();
    let expired = take_expired(&mut bytes)?;
    if !horizon.has_passed(&expired, oldest_expired) {
        return Ok(false);
    }
    take_kept(&mut bytes)?;
    let mut has_value = false;
    while !bytes.is_empty() {
        let (place, writes) = (take_bytes(&mut bytes)?, take_bytes(&mut bytes)?);
        let sums = sums_of_bytes(take_bytes(&mut bytes)?)?;
        if writes.is_empty() && has_purgeable_run(&sums, origin) {
            return Ok(true);
        }
        has_value |= place != [DEADLINE] && !writes.is_empty();
    }
    Ok(!has_value && (was_removed || expired.ends().len() > 0))
}

pub(super) fn writes_to_bytes(writes: &[Write]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(writes.iter().map(|write| write.value.len() + 18).sum());
    for Write { dot, value, is_restored, term, is_ordered, root } in writes {
        let flags = u64::from(*is_restored) * RESTORED
            + u64::from(term.is_some()) * HAS_TERM
            + u64::from(*is_ordered) * ORDERED
            + u64::from(root != dot) * DERIVED;
        encode_version(u64::from(dot.origin.0) + flags, &mut bytes);
        bytes.extend_from_slice(&dot.stamp.0.to_le_bytes());
        if let Some(term) = term {
            put_dot(&mut bytes, *term);
        }
        if root != dot {
            put_dot(&mut bytes, *root);
        }
        put_bytes(&mut bytes, value);
    }
    bytes
}

pub(super) fn writes_of_bytes(mut bytes: &[u8]) -> Result<Vec<Write>, DecodeError> {
    let mut writes = Vec::with_capacity(usize::from(!bytes.is_empty()));
    while !bytes.is_empty() {
        let (write, value) = take_write(&mut bytes)?;
        writes.push(Write { value: value.into(), ..write });
    }
    Ok(writes)
}

/// Returns a write with an empty value, and its value without copying it.
fn take_write<'b>(input: &mut &'b [u8]) -> Result<(Write, &'b [u8]), DecodeError> {
    let tagged = decode_version(input)?;
    let origin = u32::try_from(tagged & !(RESTORED | HAS_TERM | ORDERED | DERIVED))
        .map_err(|_| DecodeError::NotAValue)?;
    let dot = Dot { stamp: take_stamp(input)?, origin: Origin(origin) };
    let term = (tagged & HAS_TERM != 0).then(|| take_dot(input)).transpose()?;
    let root = if tagged & DERIVED == 0 { dot } else { take_dot(input)? };
    let (is_restored, is_ordered) = (tagged & RESTORED != 0, tagged & ORDERED != 0);
    let write = Write { dot, value: Box::default(), is_restored, term, is_ordered, root };
    Ok((write, take_bytes(input)?))
}

fn take_expired(input: &mut &[u8]) -> Result<VersionVector, DecodeError> {
    let [1, EXPIRED, rest @ ..] = *input else { return Ok(VersionVector::default()) };
    *input = rest;
    clock_of_bytes(take_bytes(input)?)
}

fn take_kept(input: &mut &[u8]) -> Result<KeptDeadlines, DecodeError> {
    let [1, KEPT, rest @ ..] = *input else { return Ok(KeptDeadlines::default()) };
    *input = rest;
    let (mut bytes, mut deadlines) = (take_bytes(input)?, Vec::new());
    while !bytes.is_empty() {
        let dot = take_dot(&mut bytes)?;
        deadlines.push(KeptDeadline { dot, deadline_ms: u64::from_le_bytes(take(&mut bytes)?) });
    }
    Ok(KeptDeadlines::new(deadlines, clock_of_bytes(take_bytes(input)?)?))
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (bytes, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
    *input = rest;
    Ok(*bytes)
}

fn take_stamp(input: &mut &[u8]) -> Result<Hlc, DecodeError> {
    take(input).map(|bytes| Hlc(u64::from_le_bytes(bytes)))
}

pub(super) fn put_dot(out: &mut Vec<u8>, Dot { stamp, origin }: Dot) {
    encode_version(origin.0.into(), out);
    out.extend_from_slice(&stamp.0.to_le_bytes());
}

fn take_dot(input: &mut &[u8]) -> Result<Dot, DecodeError> {
    let origin = take_origin(input)?;
    Ok(Dot { stamp: take_stamp(input)?, origin })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiries_and_restored_copies_keep_their_version_3_bytes() {
        let dot = Dot { stamp: Hlc(7), origin: Origin(2) };
        let mut dots = DotMap::default();
        let write = Write { is_restored: true, ..Write::new(dot, b"v"[..].into()) };
        dots.hold(&Place::string(), Some(write));
        dots.expired.advance(dot);
        let expired = b"\x00\x01\xfd\x09\x02\x07\0\0\0\0\0\0\0";
        let cell = b"\x01\x00\x0f\x82\x80\x80\x80\x10\x07\0\0\0\0\0\0\0\x01v\x00";
        let bytes = [&expired[..], cell].concat();
        assert_eq!(dots.to_bytes(), bytes);
        assert_eq!(DotMap::of_bytes(&bytes), Ok(dots));
    }

    #[test]
    fn a_write_with_a_term_keeps_its_version_4_bytes() {
        let dot = |stamp| Dot { stamp: Hlc(stamp), origin: Origin(2) };
        let writes = vec![Write { term: Some(dot(5)), ..Write::new(dot(7), b"v"[..].into()) }];
        let bytes = b"\x82\x80\x80\x80\x20\x07\0\0\0\0\0\0\0\x02\x05\0\0\0\0\0\0\0\x01v";
        assert_eq!(writes_to_bytes(&writes), bytes);
        assert_eq!(writes_of_bytes(bytes), Ok(writes));
    }

    #[test]
    fn kept_deadlines_keep_their_version_4_bytes() {
        let (dot, mut clock) = (Dot { stamp: Hlc(7), origin: Origin(2) }, VersionVector::default());
        clock.advance(dot);
        let (mut dots, field) = (DotMap::default(), Place::In(Kind::Hash, b"f"[..].into()));
        dots.add(&field, dot, &clock, Amount::ZERO, None, Some(8));
        dots.keep_deadline(dot, Some((9, &clock)));
        let [seven, eight, nine] = [7u64, 8, 9].map(u64::to_le_bytes);
        let kept = [&b"\x00\x01\xfc\x11\x02"[..], &seven, &nine, b"\x09\x02", &seven].concat();
        let deadline = [&b"\x01\xff\x12"[..], &[0; 9], b"\x08", &nine, b"\x00"].concat();
        let run = [&b"\x82\x80\x80\x80\x10"[..], &seven, &seven, &[0; 40], &eight].concat();
        let bytes = [&kept[..], &deadline, b"\x02\x03f\x00\x45", &run].concat();
        assert_eq!(dots.to_bytes(), bytes);
        assert_eq!(DotMap::of_bytes(&bytes), Ok(dots));
        assert!((4..kept.len()).all(|len| DotMap::of_bytes(&bytes[..len]).is_err()));
    }

    #[test]
    fn metadata_round_trips_and_truncated_input_is_rejected() {
        let dot = |stamp, origin| Dot { stamp: Hlc(stamp), origin: Origin(origin) };
        let mut clock = VersionVector::default();
        [dot(1 << 60, 3), dot(7, 90_000)].into_iter().for_each(|end| clock.advance(end));
        let bytes = clock_to_bytes(&clock);
        assert_eq!(clock_of_bytes(&bytes), Ok(clock.clone()));
        assert!(clock_of_bytes(&bytes[..bytes.len() - 1]).is_err());
        for place in [Place::Deadline, Place::In(Kind::String, [].into())] {
            assert_eq!(Place::of_bytes(&place.to_bytes()), Ok(place));
        }
        assert!(Place::of_bytes(&[]).is_err() && Place::of_bytes(&[99]).is_err());
        let (total, seen) = (Amount::from(-5), Amount::from(i64::MIN));
        let (first, deadline_ms) = (dot(5, 300), None);
        let sum = CounterRun { first, last: Hlc(9), total, reset_to: Hlc(6), seen, deadline_ms };
        let bytes = sums_to_bytes(&[sum, CounterRun { last: Hlc(10), ..sum }]);
        assert_eq!(sums_of_bytes(&bytes), Ok(vec![sum, CounterRun { last: Hlc(10), ..sum }]));
        assert!(sums_of_bytes(&bytes[..bytes.len() - 1]).is_err());
        let mut dots = DotMap::default();
        let place = Place::In(Kind::Hash, b"field"[..].into());
        let write = Write::new(dot(7, 300), b"value"[..].into());
        dots.hold(&Place::Deadline, Some(Write { is_restored: true, ..write.clone() }));
        dots.hold(&place, Some(write));
        dots.expired.advance(dot(8, 2));
        dots.add(&Place::string(), dot(9, 1), &clock, 5.into(), Some(b"1"[..].into()), None);
        dots.keep_until(&clock);
        let bytes = dots.to_bytes();
        assert_eq!(DotMap::of_bytes(&bytes), Ok(dots));
        assert!(DotMap::of_bytes(&bytes[..bytes.len() - 1]).is_err());
    }
}
