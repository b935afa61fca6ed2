//! Questions about an editor's copy of a document: which document it is a copy of, and whether it
//! has edits of its own.
//!
//! Yjs merges any two documents, so a copy of a deleted document would bring its content into the
//! next one of that name. Each copy therefore gets a *watermark*: a run of collected units, which
//! is invisible, but is part of its state vector and of its encoded state for good.

use std::collections::BTreeMap;

use crate::update::{self, Block, Content, Form, Id, Parent};
use crate::{Error, PARTS_MAX};

/// No editor writes this many units, so a client with such a clock is a watermark.
pub(crate) const WATERMARK_LEN_MIN: u32 = 1 << 30;

/// The watermarks of one key. Their length identifies the key, so content that is copied to another
/// key is unaffected. Their Yjs client id identifies the generation.
#[derive(Clone, Copy)]
pub struct Watermarks {
    /// FNV-1a of the key.
    hash: u32,
}

impl Watermarks {
    /// The watermarks of this key.
    #[must_use]
    pub fn of(key: &[u8]) -> Watermarks {
        let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        Watermarks { hash: key.iter().fold(0x811c_9dc5, mix) }
    }

    fn len(self) -> u32 {
        WATERMARK_LEN_MIN + self.hash % (1 << 29)
    }

    /// The watermark of a generation.
    #[must_use]
    pub fn id(self, generation: u64) -> u32 {
        ((generation >> 32) as u32).wrapping_add(generation as u32) ^ self.hash
    }

    /// The update that puts a watermark into a copy.
    #[must_use]
    pub fn update(self, id: u32) -> Vec<u8> {
        let block = Block {
            id: Id { client: id.into(), clock: 0 },
            len: self.len(),
            origin: None,
            right_origin: None,
            parent: Parent::Inherited,
            key: None,
            content: Content::Collected,
        };
        update::write(&[&[block]], &[], Form::Unchanged).unwrap_or_default()
    }

    /// The state vector of a copy that has nothing but these watermarks.
    #[must_use]
    pub fn vector(self, ids: &[u32]) -> Vec<u8> {
        update::write_vector(&ids.iter().map(|id| (u64::from(*id), self.len())).collect())
    }

    /// The watermarks in a state vector.
    #[must_use]
    pub fn in_vector(self, vector: &[u8]) -> Vec<u32> {
        let mut ids = Vec::new();
        let _ = update::scan_vector(vector, |it| ids.extend(self.find(it.client, it.clock)));
        ids
    }

    /// The watermarks in an update.
    #[must_use]
    pub fn in_update(self, bytes: &[u8]) -> Vec<u32> {
        let mut ids = Vec::new();
        let _ = update::scan(bytes, PARTS_MAX, |it| ids.extend(self.find(it.id.client, it.end())));
        ids
    }

    fn find(self, client: u64, clock: u32) -> Option<u32> {
        u32::try_from(client).ok().filter(|_| clock == self.len())
    }
}

/// Whether a document's whole `state` has all edits of a copy, which had `vector` and has gained
/// the update `since`.
pub fn includes_copy(state: &[u8], vector: &[u8], since: &[u8]) -> Result<bool, Error> {
    let (mut stored, mut has_units) = (BTreeMap::new(), true);
    let deleted = update::scan(state, usize::MAX, |it| _ = stored.insert(it.id.client, it.end()))?;
    let mut check = |Id { client, clock }: Id| {
        has_units &=
            clock >= WATERMARK_LEN_MIN || clock <= stored.get(&client).copied().unwrap_or(0);
    };
    update::scan_vector(vector, &mut check)?;
    let deletions = update::scan(since, PARTS_MAX, |it| check(Id { clock: it.end(), ..it.id }))?;
    let has_deletions = deletions.iter().all(|(client, clocks)| {
        let at = deleted.partition_point(|it| (it.0, it.1.end) < (*client, clocks.end));
        clocks.end >= WATERMARK_LEN_MIN
            || deleted.get(at).is_some_and(|it| it.0 == *client && it.1.start <= clocks.start)
    });
    Ok(has_units && has_deletions)
}
