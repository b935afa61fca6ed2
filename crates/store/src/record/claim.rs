//! The note by which replicas find out that two of them have given the same thing to a client.

use trefoil_clock::Dot;

use super::codec::{DecodeError, Table, put_bytes, take_byte, take_bytes};
use super::note_codec::{put_dot, take_dot};

pub(super) const OPCODE: u8 = 35;

/// What a client has obtained, in the belief that no other client has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ClaimKind {
    /// It has taken an element or a value, or a consumer group has given it an entry.
    Pop,
    /// It has created a key or a field on the condition that there was none.
    Lock,
}

impl ClaimKind {
    /// All kinds, in the order of their codes.
    pub const ALL: [ClaimKind; 2] = [ClaimKind::Pop, ClaimKind::Lock];

    /// The name of a conflict between two such claims.
    #[must_use]
    pub fn conflict_name(self) -> &'static str {
        match self {
            ClaimKind::Pop => "duplicate-pop",
            ClaimKind::Lock => "duplicate-lock",
        }
    }

    pub(crate) fn decode(input: &mut &[u8]) -> Result<ClaimKind, DecodeError> {
        ClaimKind::ALL.get(usize::from(take_byte(input)?)).copied().ok_or(DecodeError::NotAValue)
    }
}

/// States that its record pops an element or grants a lock. The effects alone do not say so: the
/// last LPOP of a list looks like DEL, and SET NX like SET.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim<'a> {
    /// The key's table.
    pub table: Table,
    /// The key.
    pub key: &'a [u8],
    /// What the client has obtained.
    pub kind: ClaimKind,
    /// A hash of the table, the kind, the key and the element's name.
    pub id: u64,
    /// The latest write of the element, if its name can be used again. Otherwise, or if that write
    /// is causally stable, [`Dot::STABLE`].
    pub written: Dot,
    /// The start of the element as clients know it, for the conflict log.
    pub label: &'a [u8],
}

impl<'a> Claim<'a> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[OPCODE, self.table, self.kind as u8]);
        out.extend_from_slice(&self.id.to_le_bytes());
        put_dot(out, self.written);
        put_bytes(out, self.key);
        put_bytes(out, self.label);
    }

    /// Decodes the fields after the opcode and the table.
    pub(super) fn decode(table: Table, input: &mut &'a [u8]) -> Result<Claim<'a>, DecodeError> {
        let kind = ClaimKind::decode(input)?;
        let (id, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
        *input = rest;
        let (id, written) = (u64::from_le_bytes(*id), take_dot(input)?);
        Ok(Claim { table, kind, id, written, key: take_bytes(input)?, label: take_bytes(input)? })
    }
}
