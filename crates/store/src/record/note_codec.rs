//! The encoding of [`Note`]s.

use trefoil_clock::{Dot, Hlc, Lsn, ShardId, Shards};

use super::catalog::CatalogEntries;
use super::claim::{self, Claim};
use super::codec::{DecodeError, Scope, Table, put_bytes, take_byte, take_bytes, take_origin};
use super::completion::{self, Completion};
use super::event_names::{self, EventNames};
use super::{Effect, Note, verbatim};
use crate::BitRange;
use crate::item::Item;
use crate::key::STRIPES;
use crate::ownership::ShardOwnership;
use crate::varint;

pub(super) const DETAIL: u8 = 17;
pub(super) const MERGED: u8 = 18;
const PROGRESS: u8 = 19;
const REMEMBERED: u8 = 20;
const SEEN: u8 = 21;
const STATE: u8 = 22;
const HOLDS: u8 = 23;
const BEGINS: u8 = 24;
const HANDLER: u8 = 25;
const CONFLICT: u8 = 26;
const SPANS: u8 = 28;
const OWNERSHIP: u8 = 29;
pub(super) const KEPT: u8 = 30;
const RESTORED: u8 = 31;
const CATALOG: u8 = 32;
pub(super) const TERM: u8 = 34;
const UNCHANGED: u8 = 38;
pub(super) const DEADLINE: u8 = 36;
const BASE: u8 = 39;
const REBUILT: u8 = 40;
const PATCH: u8 = 44;
const PROVISIONAL: u8 = 50;
const UNCONFIRMED: u8 = 51;
const CORRECTED: u8 = 52;
const SAMPLE: u8 = 53;
const UNDONE: u8 = 60;
const PIECE: u8 = 55;
pub(super) const ORDERED: u8 = 61;
pub(super) const DERIVED: u8 = 62;
const PURGED: u8 = 66;
const SENT: u8 = 67;

impl<'a> Note<'a> {
    /// Whether encoded effects start with a [`Note::Provisional`].
    #[inline]
    #[must_use]
    pub fn is_provisional(effects: &[u8]) -> bool {
        effects.first() == Some(&PROVISIONAL)
    }

    /// The term in `shard` of encoded effects that start with notes of [`Note::Provisional`], and
    /// the shards in which their record has one fate.
    #[must_use]
    pub fn term_in(mut effects: &[u8], shard: ShardId) -> Option<(Dot, Shards)> {
        while Note::is_provisional(effects) {
            match Effect::decode(&mut effects) {
                Ok(Effect::Note(Note::Provisional { shards, .. })) if !shards.has(shard) => {}
                Ok(Effect::Note(Note::Provisional { term, spans, .. })) => {
                    return Some((term, spans));
                }
                _ => break,
            }
        }
        None
    }

    /// Whether encoded effects start with a [`Note::Unconfirmed`].
    pub(crate) fn is_unconfirmed(effects: &[u8]) -> bool {
        effects.first() == Some(&UNCONFIRMED)
    }

    /// Whether encoded effects start with a [`Note::Spans`].
    #[inline]
    pub(crate) fn is_spans(effects: &[u8]) -> bool {
        effects.first() == Some(&SPANS)
    }

    /// Appends the encoding of this note as an effect.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Note::Detail { table, key, place, scope, sums } => {
                out.extend_from_slice(&[DETAIL, table, scope as u8]);
                put_all(out, &[key, place, sums]);
            }
            Note::Seen { table, key, clock } => put_all(start(out, SEEN, table), &[key, clock]),
            Note::Base { table, key, digest, item } => {
                put_bytes(start(out, BASE, table), key);
                put_base(out, digest, item);
            }
            Note::Rebuilt { table, key, value } => {
                put_all(start(out, REBUILT, table), &[key, value]);
            }
            Note::Patch { table, key, bits, sequence } => {
                put_patch(start(out, PATCH, table), key, bits, sequence);
            }
            Note::Ordered { table, key, root } => put_order(out, table, key, root),
            Note::Term { table, key, term } => {
                put_dot(start(out, TERM, table), term);
                put_bytes(out, key);
            }
            Note::Deadline { table, key, deadline_ms } => {
                varint::put(start(out, DEADLINE, table), deadline_ms);
                put_bytes(out, key);
            }
            Note::Merged { dot, others, clock, effects } => {
                put_all(start_remote(out, MERGED, dot, others), &[clock, effects]);
            }
            Note::Kept { dot, others, clock, effects } => {
                put_all(start_remote(out, KEPT, dot, others), &[clock, effects]);
            }
            Note::State { table, stripe, clock, stable, unchanged, effects, is_new } => {
                out.extend_from_slice(&[STATE, table, u8::from(is_new)]);
                varint::put(out, stripe.into());
                put_all(out, &[clock, stable, unchanged, effects]);
            }
            Note::Catalog { entries } => put_bytes(start(out, CATALOG, 0), entries.0),
            Note::Completed(completion) => completion.encode(out),
            Note::Claim(claim) => claim.encode(out),
            Note::Events(names) => names.encode(out),
            Note::Unchanged { table, key } => put_bytes(start(out, UNCHANGED, table), key),
            Note::Holds { clock } => put_bytes(start(out, HOLDS, 0), clock),
            Note::Progress { origin, clock, acked, held, stable, holdings } => {
                varint::put(start(out, PROGRESS, 0), origin.0.into());
                put_all(out, &[clock, acked, held, stable]);
                put_holdings(out, holdings);
            }
            Note::Ownership { holdings } => put_holdings(start(out, OWNERSHIP, 0), holdings),
            Note::Begins { after } => varint::put(start(out, BEGINS, 0), after.0),
            Note::Spans { shards } => varint::put(start(out, SPANS, 0), shards.bits()),
            Note::Handler { dot, name, source } => {
                put_dot(start(out, HANDLER, 0), dot);
                put_all(out, &[name, source]);
            }
            Note::Conflict { table, key, name, kept, lost } => {
                put_all(start(out, CONFLICT, table), &[key, name, kept, lost]);
            }
            Note::Remembered { table, key, dots } => {
                put_all(start(out, REMEMBERED, table), &[key, dots]);
            }
            Note::Restored { table, key, cells } => {
                put_all(start(out, RESTORED, table), &[key, cells]);
            }
            _ => self.encode_rare(out),
        }
    }

    /// Appends the encoding of a [`Note::Merged`] in one shard, the most common note.
    #[inline]
    pub fn encode_merged(out: &mut Vec<u8>, dot: Dot, clock: &[u8], effects: &[u8]) {
        put_dot(start(out, MERGED, 0), dot);
        put_bytes(out, clock);
        put_bytes(out, effects);
    }

    fn encode_rare(&self, out: &mut Vec<u8>) {
        match *self {
            Note::Provisional { term, shards, spans } => {
                put_dot(start(out, PROVISIONAL, 0), term);
                [shards, spans].into_iter().for_each(|it| varint::put(out, it.bits()));
            }
            Note::Unconfirmed { confirmed, writes } => {
                varint::put(start(out, UNCONFIRMED, 0), confirmed.0);
                put_bytes(out, writes);
            }
            Note::Corrected { table, key, dots, writes } => {
                put_all(start(out, CORRECTED, table), &[key, dots, writes]);
            }
            Note::Undone { records, keys } => put_all(start(out, UNDONE, 0), &[records, keys]),
            Note::Sample { clock, stable, effects } => {
                put_all(start(out, SAMPLE, 0), &[clock, stable, effects]);
            }
            Note::Piece { table, key, clock, offset, total, effect } => {
                put_all(start(out, PIECE, table), &[key, clock, effect]);
                varint::put(out, offset);
                varint::put(out, total);
            }
            Note::Purged { table, key, is_whole, rest } => {
                start(out, PURGED, table).push(u8::from(is_whole));
                put_all(out, &[key, rest]);
            }
            Note::Sent { at, sent } => {
                varint::put(start(out, SENT, 0), at.0);
                put_bytes(out, sent);
            }
            _ => unreachable!("the caller encodes all other notes"),
        }
    }

    /// Whether the note with this opcode only describes the effects around it, in a local record.
    pub(super) fn is_annotation(opcode: u8) -> bool {
        matches!(
            opcode,
            DETAIL
                | BASE
                | PATCH
                | TERM
                | ORDERED
                | DERIVED
                | PROVISIONAL
                | DEADLINE
                | UNCHANGED
                | claim::OPCODE
                | event_names::OPCODE
        )
    }

    /// Decodes the fields of a [`Note::Merged`], the most common note.
    #[inline(always)]
    pub(super) fn decode_merged(form: u8, input: &mut &'a [u8]) -> Result<Note<'a>, DecodeError> {
        let (dot, others) = take_remote(form, input)?;
        Ok(Note::Merged { dot, others, clock: take_bytes(input)?, effects: take_bytes(input)? })
    }

    /// Decodes the fields of any other note.
    pub(super) fn decode(
        opcode: u8,
        table: Table,
        input: &mut &'a [u8],
    ) -> Result<Note<'a>, DecodeError> {
        let mut next = || take_bytes(input);
        Ok(match opcode {
            DETAIL => {
                let scope = Scope::ALL.get(usize::from(take_byte(input)?)).copied();
                let scope = scope.ok_or(DecodeError::NotAValue)?;
                let (key, place) = (take_bytes(input)?, take_bytes(input)?);
                Note::Detail { table, key, place, scope, sums: take_bytes(input)? }
            }
            SEEN => Note::Seen { table, key: next()?, clock: next()? },
            BASE => take_base(table, input)?,
            PATCH => take_patch(table, input)?,
            REBUILT => Note::Rebuilt { table, key: next()?, value: next()? },
            ORDERED => Note::Ordered { table, root: None, key: next()? },
            DERIVED => {
                Note::Ordered { table, root: Some(take_dot(input)?), key: take_bytes(input)? }
            }
            TERM => Note::Term { table, term: take_dot(input)?, key: take_bytes(input)? },
            DEADLINE => {
                Note::Deadline { table, deadline_ms: varint::take(input)?, key: take_bytes(input)? }
            }
            STATE => {
                let (is_new, stripe) = (take_byte(input)? != 0, take_stripe(input)?);
                let (clock, stable) = (take_bytes(input)?, take_bytes(input)?);
                let (unchanged, effects) = (take_bytes(input)?, take_bytes(input)?);
                Note::State { table, stripe, clock, stable, unchanged, effects, is_new }
            }
            CATALOG => Note::Catalog { entries: CatalogEntries::parse(next()?)? },
            completion::OPCODE => Note::Completed(Completion::decode(input)?),
            claim::OPCODE => Note::Claim(Claim::decode(table, input)?),
            event_names::OPCODE => Note::Events(EventNames::decode(input)?),
            verbatim::OPCODE => verbatim::decode(table, input)?,
            UNCHANGED => Note::Unchanged { table, key: next()? },
            HOLDS => Note::Holds { clock: next()? },
            PROGRESS => {
                let (origin, clock) = (take_origin(input)?, take_bytes(input)?);
                let (acked, held) = (take_bytes(input)?, take_bytes(input)?);
                let (stable, holdings) = (take_bytes(input)?, take_holdings(input)?);
                Note::Progress { origin, clock, acked, held, stable, holdings }
            }
            OWNERSHIP => Note::Ownership { holdings: take_holdings(input)? },
            KEPT => {
                let (dot, others) = take_remote(table, input)?;
                Note::Kept { dot, others, clock: take_bytes(input)?, effects: take_bytes(input)? }
            }
            BEGINS => Note::Begins { after: Hlc(varint::take(input)?) },
            SPANS => Note::Spans { shards: take_shards(input)? },
            HANDLER => {
                let dot = take_dot(input)?;
                Note::Handler { dot, name: take_bytes(input)?, source: take_bytes(input)? }
            }
            CONFLICT => {
                let (key, name) = (next()?, next()?);
                Note::Conflict { table, key, name, kept: next()?, lost: next()? }
            }
            REMEMBERED => Note::Remembered { table, key: next()?, dots: next()? },
            RESTORED => Note::Restored { table, key: next()?, cells: next()? },
            _ => Note::decode_rare(opcode, table, input)?,
        })
    }

    fn decode_rare(
        opcode: u8,
        table: Table,
        input: &mut &'a [u8],
    ) -> Result<Note<'a>, DecodeError> {
        let mut next = || take_bytes(input);
        Ok(match opcode {
            PROVISIONAL => {
                let term = take_dot(input)?;
                Note::Provisional { term, shards: take_shards(input)?, spans: take_shards(input)? }
            }
            UNCONFIRMED => Note::Unconfirmed {
                confirmed: Lsn(varint::take(input)?),
                writes: take_bytes(input)?,
            },
            CORRECTED => Note::Corrected { table, key: next()?, dots: next()?, writes: next()? },
            UNDONE => Note::Undone { records: next()?, keys: next()? },
            SAMPLE => Note::Sample { clock: next()?, stable: next()?, effects: next()? },
            PIECE => Note::Piece {
                table,
                key: next()?,
                clock: next()?,
                effect: next()?,
                offset: varint::take(input)?,
                total: varint::take(input)?,
            },
            PURGED => {
                let is_whole = take_byte(input)? != 0;
                Note::Purged { table, is_whole, key: take_bytes(input)?, rest: take_bytes(input)? }
            }
            SENT => Note::Sent { at: Hlc(varint::take(input)?), sent: take_bytes(input)? },
            unknown => return Err(DecodeError::UnknownOpcode(unknown)),
        })
    }
}

/// Appends an opcode and a table, and returns `out` for the fields.
fn start(out: &mut Vec<u8>, opcode: u8, table: Table) -> &mut Vec<u8> {
    out.extend_from_slice(&[opcode, table]);
    out
}

fn put_all(out: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|bytes| put_bytes(out, bytes));
}

fn put_base(out: &mut Vec<u8>, digest: u64, item: Option<Item>) {
    varint::put(out, digest);
    put_bytes(out, &item.unwrap_or(Item::PLAIN).to_bytes()[..item.map_or(0, Item::encoded_len)]);
}

fn take_base<'a>(table: Table, input: &mut &'a [u8]) -> Result<Note<'a>, DecodeError> {
    let (key, digest) = (take_bytes(input)?, varint::take(input)?);
    let item = match take_bytes(input)? {
        [] => None,
        bytes => Some(Item::of_bytes(bytes).ok_or(DecodeError::Truncated)?),
    };
    Ok(Note::Base { table, key, digest, item })
}

fn put_order(out: &mut Vec<u8>, table: Table, key: &[u8], root: Option<Dot>) {
    start(out, if root.is_some() { DERIVED } else { ORDERED }, table);
    root.into_iter().for_each(|root| put_dot(out, root));
    put_bytes(out, key);
}

fn put_patch(out: &mut Vec<u8>, key: &[u8], bits: BitRange, sequence: u64) {
    put_bytes(out, key);
    [bits.start, bits.len, sequence].into_iter().for_each(|number| varint::put(out, number));
}

fn take_patch<'a>(table: Table, input: &mut &'a [u8]) -> Result<Note<'a>, DecodeError> {
    let (key, start, len) = (take_bytes(input)?, varint::take(input)?, varint::take(input)?);
    let bits = BitRange::checked(start, len).ok_or(DecodeError::Overlong)?;
    Ok(Note::Patch { table, key, bits, sequence: varint::take(input)? })
}

fn take_stripe(input: &mut &[u8]) -> Result<u16, DecodeError> {
    let stripe = u16::try_from(varint::take(input)?).ok();
    stripe.filter(|&stripe| usize::from(stripe) < STRIPES).ok_or(DecodeError::NotAValue)
}

fn put_holdings(out: &mut Vec<u8>, ShardOwnership { serves, takes, keeps }: ShardOwnership) {
    [serves, takes, keeps].into_iter().for_each(|shards| varint::put(out, shards.bits()));
}

fn take_shards(input: &mut &[u8]) -> Result<Shards, DecodeError> {
    Ok(Shards::of_bits(varint::take(input)?))
}

fn take_holdings(input: &mut &[u8]) -> Result<ShardOwnership, DecodeError> {
    let mut next = || take_shards(input);
    Ok(ShardOwnership { serves: next()?, takes: next()?, keeps: next()? })
}

/// Starts a note with a remote record. The byte in the place of a table says whether `others`
/// follow the dot.
fn start_remote(out: &mut Vec<u8>, opcode: u8, dot: Dot, others: Shards) -> &mut Vec<u8> {
    put_dot(start(out, opcode, u8::from(!others.is_empty())), dot);
    if !others.is_empty() {
        varint::put(out, others.bits());
    }
    out
}

/// Decodes the fields that [`start_remote`] puts after the byte `form`.
#[inline(always)]
pub(super) fn take_remote(form: u8, input: &mut &[u8]) -> Result<(Dot, Shards), DecodeError> {
    let dot = take_dot(input)?;
    if form == 0 {
        return Ok((dot, Shards::NONE));
    }
    let (others, first) = (take_shards(input)?, dot.origin.shard());
    let is_valid = form == 1
        && Shards::DATA.has(first)
        && others.iter().next().is_some_and(|second| first < second);
    if is_valid { Ok((dot, others)) } else { Err(DecodeError::NotAValue) }
}

/// Appends a dot.
pub fn put_dot(out: &mut Vec<u8>, dot: Dot) {
    varint::put(out, dot.stamp.0);
    varint::put(out, dot.origin.0.into());
}

#[inline]
/// Decodes [`put_dot`].
///
/// # Errors
/// The input is malformed.
pub fn take_dot(input: &mut &[u8]) -> Result<Dot, DecodeError> {
    Ok(Dot { stamp: Hlc(varint::take(input)?), origin: take_origin(input)? })
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Origin, SHARDS, ShardId};

    use super::*;
    use crate::record::{ClaimKind, Effect};

    #[test]
    fn a_record_in_several_shards_keeps_its_version_6_bytes() {
        let dot = Dot { stamp: Hlc(7), origin: Origin(2).in_shard(ShardId(1)) };
        let note = Note::Merged { dot, others: Shards::of_bits(12), clock: b"c", effects: b"e" };
        let mut bytes = Vec::new();
        note.encode(&mut bytes);
        assert_eq!(bytes, b"\x12\x01\x07\x82\x80\x80\x20\x0c\x01c\x01e");
        // No other shard, and one that precedes the first.
        for others in [0, 1] {
            bytes[7] = others;
            assert_eq!(Effect::decode(&mut &bytes[..]), Err(DecodeError::NotAValue));
        }
    }

    #[test]
    fn the_notes_of_provisional_records_keep_their_version_5_bytes() {
        let (term, shards) = (Dot { stamp: Hlc(7), origin: Origin(2) }, Shards::of_bits(4));
        let cases: [(Note<'_>, &[u8]); 5] = [
            (
                Note::Provisional { term, shards, spans: Shards::of_bits(6) },
                b"\x32\0\x07\x02\x04\x06",
            ),
            (Note::Undone { records: b"r", keys: b"k" }, b"\x3c\0\x01r\x01k"),
            (Note::Unconfirmed { confirmed: Lsn(9), writes: b"w" }, b"\x33\0\x09\x01w"),
            (
                Note::Corrected { table: 1, key: b"k", dots: b"d", writes: b"" },
                b"\x34\x01\x01k\x01d\0",
            ),
            (Note::Sample { clock: b"c", stable: b"s", effects: b"e" }, b"\x35\0\x01c\x01s\x01e"),
        ];
        for (note, expected) in cases {
            let mut bytes = Vec::new();
            note.encode(&mut bytes);
            assert_eq!(bytes, expected);
            assert_eq!(Effect::decode(&mut &bytes[..]), Ok(Effect::Note(note)));
        }
    }

    #[test]
    fn the_notes_of_an_outage_keep_their_version_6_bytes() {
        let cases: [(Note<'_>, &[u8]); 2] = [
            (
                Note::Purged { table: 3, key: b"k", is_whole: true, rest: b"r" },
                b"B\x03\x01\x01k\x01r",
            ),
            (Note::Sent { at: Hlc(7), sent: b"s" }, b"C\0\x07\x01s"),
        ];
        for (note, expected) in cases {
            let mut bytes = Vec::new();
            note.encode(&mut bytes);
            assert_eq!(bytes, expected);
            assert_eq!(Effect::decode(&mut &bytes[..]), Ok(Effect::Note(note)));
        }
    }

    #[test]
    fn a_claim_keeps_its_version_4_bytes() {
        let (written, mut bytes) = (Dot { stamp: Hlc(7), origin: Origin(2) }, Vec::new());
        let kind = ClaimKind::Lock;
        Note::Claim(Claim { table: 3, key: b"k", kind, id: 9, written, label: b"f" })
            .encode(&mut bytes);
        assert_eq!(bytes, [35, 3, 1, 9, 0, 0, 0, 0, 0, 0, 0, 7, 2, 1, b'k', 1, b'f']);
    }

    #[test]
    fn a_kept_deadline_keeps_its_version_4_bytes() {
        let mut bytes = Vec::new();
        Note::Deadline { table: 3, key: b"k", deadline_ms: 300 }.encode(&mut bytes);
        assert_eq!(bytes, [36, 3, 0xac, 2, 1, b'k']);
    }

    #[test]
    fn string_edits_keep_their_version_4_bytes() {
        let (table, key, mut bytes) = (3, b"k", Vec::new());
        Note::Base { table, key, digest: 9, item: None }.encode(&mut bytes);
        Note::Rebuilt { table, key, value: b"v" }.encode(&mut bytes);
        assert_eq!(std::mem::take(&mut bytes), b"\x27\x03\x01k\x09\0\x28\x03\x01k\x01v");
        Effect::Append { table, key, suffix: b"s", item: Some(Item::PLAIN) }.encode(&mut bytes);
        assert_eq!(bytes, b"\x29\x03\x08\0\0\0\0\0\0\0\x80\x01k\x01s");
    }

    #[test]
    fn a_patch_keeps_its_version_5_bytes() {
        let (bits, mut bytes) = (BitRange { start: 300, len: 2 }, Vec::new());
        let note = Note::Patch { table: 3, key: b"k", bits, sequence: 9 };
        note.encode(&mut bytes);
        assert_eq!(bytes, [44, 3, 1, b'k', 0xac, 2, 2, 9]);
        assert_eq!(Effect::decode(&mut &bytes[..]), Ok(note.into()));
    }

    #[test]
    fn a_term_keeps_its_version_4_bytes() {
        let (term, mut bytes) = (Dot { stamp: Hlc(7), origin: Origin(2) }, Vec::new());
        Note::Term { table: 3, key: b"k", term }.encode(&mut bytes);
        assert_eq!(bytes, [34, 3, 7, 2, 1, b'k']);
    }

    #[test]
    fn every_note_survives_a_round_trip() {
        let (key, table, clock) = (&b"key"[..], 3, &b"clock"[..]);
        let dot = Dot { stamp: Hlc(u64::MAX), origin: Origin(u32::MAX) };
        let [serves, takes, keeps] = [1, 2, SHARDS].map(|shard| ShardId(shard).into());
        let holdings = ShardOwnership { serves, takes, keeps };
        let (origin, held, stable) = (Origin(300), &b"held"[..], &b"settled"[..]);
        let (stripe, unchanged, effects) = (STRIPES as u16 - 1, &b"\x01k"[..], &[7; 300][..]);
        let details = Scope::ALL.map(|scope| {
            let (place, sums) = (&b"\x03f"[..], &b"sums"[..]);
            Note::Detail { table, key, place, scope, sums }
        });
        let others = [
            Note::Unchanged { table, key },
            Note::Seen { table, key, clock },
            Note::Base { table, key, digest: u64::MAX, item: None },
            Note::Base { table, key, digest: 0, item: Some(Item::with_flags(7)) },
            Note::Rebuilt { table, key, value: b"value" },
            Note::Term { table, key, term: dot },
            Note::Ordered { table, key, root: None },
            Note::Ordered { table, key, root: Some(dot) },
            Note::Deadline { table, key, deadline_ms: 1 << 41 },
            Note::Claim(Claim {
                table,
                key,
                kind: ClaimKind::Pop,
                id: 5,
                written: dot,
                label: key,
            }),
            Note::Merged { dot, others: Shards::NONE, clock, effects },
            Note::Merged {
                dot: dot.in_shard(ShardId(1)),
                others: Shards::of_bits(12),
                clock,
                effects,
            },
            Note::State { table, stripe, clock, stable, unchanged, effects, is_new: true },
            Note::Holds { clock },
            Note::Progress { origin, clock, acked: b"vouched", held, stable, holdings },
            Note::Ownership { holdings },
            Note::Kept { dot, others: Shards::NONE, clock, effects: b"effects" },
            Note::Spans { shards: Shards::DATA },
            Note::Begins { after: Hlc(5) },
            Note::Handler { dot, name: b"name", source: b"source" },
            Note::Conflict { table, key, name: b"name", kept: b"kept", lost: b"lost" },
            Note::Remembered { table, key, dots: b"recent" },
            Note::Restored { table, key, cells: b"cells" },
            Note::Piece { table, key, clock, offset: 300, total: 301, effect: b"effect" },
        ];
        for note in details.into_iter().chain(others) {
            let mut bytes = Vec::new();
            note.encode(&mut bytes);
            assert_eq!(Effect::decode(&mut &bytes[..]), Ok(note.into()));
            for len in 0..bytes.len() {
                assert!(Effect::decode(&mut &bytes[..len]).is_err(), "a part is not an effect");
            }
        }
    }
}
