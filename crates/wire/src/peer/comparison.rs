//! The messages with which a leader compares its data with its followers'.

use trefoil_clock::{Lsn, NodeId};

use super::input::Input;

/// Asks followers to hash some parts of their data. It precedes every record after its first LSN.
///
/// Parts 0 to 1023 are the stripes of all tables, and part 1024 is the catalog. A relay passes
/// marks and their replies on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mark {
    /// An increasing number. A mark cancels the previous one.
    pub id: u64,
    /// The version of the hash function.
    pub hash_version: u8,
    /// For the next leader: the part at which it can resume the pass.
    pub position: u16,
    /// For the next leader: the end of the last complete pass, in Unix milliseconds.
    pub verified_ms: u64,
    /// For the next leader: whether a follower is known to differ.
    pub has_mismatch: bool,
    /// The first part.
    pub first: u16,
    /// Runs of consecutive parts: their number, and the record after which they are hashed.
    pub runs: Vec<(u16, Lsn)>,
}

/// A follower's reply to a [`Mark`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MarkReply {
    /// The mark's id.
    pub id: u64,
    /// The follower, which is not the sender if the reply is relayed.
    pub node: NodeId,
    /// Its result.
    pub outcome: MarkOutcome,
}

/// The content of a [`MarkReply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MarkOutcome {
    /// The parts that are not empty, with their hashes.
    Hashes(Vec<(u16, u64)>),
    /// The follower is making progress, and will reply again.
    Working,
    /// The follower cannot hash its data at these records, for example because they lie before the
    /// end of its snapshot, or the mark has another hash version.
    Skipped,
}

fn put_pairs(out: &mut Vec<u8>, pairs: impl Iterator<Item = (u16, u64)>) {
    for (short, long) in pairs {
        out.extend_from_slice(&short.to_le_bytes());
        out.extend_from_slice(&long.to_le_bytes());
    }
}

fn read_pairs<T>(input: &mut Input<'_>, wrap: fn(u64) -> T) -> Option<Vec<(u16, T)>> {
    let mut pairs = Vec::new();
    while !input.is_empty() {
        pairs.push((input.u16()?, wrap(input.u64()?)));
    }
    Some(pairs)
}

impl Mark {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.push(self.hash_version);
        out.extend_from_slice(&self.position.to_le_bytes());
        out.extend_from_slice(&self.verified_ms.to_le_bytes());
        out.push(self.has_mismatch.into());
        out.extend_from_slice(&self.first.to_le_bytes());
        put_pairs(out, self.runs.iter().map(|(count, lsn)| (*count, lsn.0)));
    }

    pub(super) fn read(input: &mut Input<'_>) -> Option<Mark> {
        Some(Mark {
            id: input.u64()?,
            hash_version: input.u8()?,
            position: input.u16()?,
            verified_ms: input.u64()?,
            has_mismatch: input.flag()?,
            first: input.u16()?,
            runs: read_pairs(input, Lsn)?,
        })
    }
}

impl MarkReply {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.extend_from_slice(&self.node.0.to_le_bytes());
        match &self.outcome {
            MarkOutcome::Hashes(hashes) => {
                out.push(0);
                put_pairs(out, hashes.iter().copied());
            }
            MarkOutcome::Working => out.push(1),
            MarkOutcome::Skipped => out.push(2),
        }
    }

    pub(super) fn read(input: &mut Input<'_>) -> Option<MarkReply> {
        let (id, node) = (input.u64()?, NodeId(input.u128()?));
        let outcome = match input.u8()? {
            0 => MarkOutcome::Hashes(read_pairs(input, |hash| hash)?),
            1 => MarkOutcome::Working,
            2 => MarkOutcome::Skipped,
            _ => return None,
        };
        Some(MarkReply { id, node, outcome })
    }
}
