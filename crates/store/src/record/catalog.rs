//! Encoding of catalog entries, the payload of [`Note::Catalog`](super::Note::Catalog).

use trefoil_clock::{Dot, Hlc};

use super::codec::{DecodeError, put_bytes, take_byte, take_bytes};
use super::note_codec::{put_dot, take_dot};
use crate::varint;

/// The flags of an encoded entry.
const HAS_VALUE: u8 = 1;
const HAS_GENERATION: u8 = 2;

/// The feature that owns an entry. The discriminants are part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Namespace {
    /// ACL users.
    Users = 0,
    /// Function libraries.
    Functions = 1,
    /// Cluster-wide keyspace options.
    Policies = 2,
    /// The Redis server that the cluster follows, and the position in its replication stream.
    RedisSource = 3,
    /// The claims of shard primaries in leaderless mode.
    Primaries = 4,
    /// The slots for which a shard of a single-leader cluster has complete data.
    Slots = 5,
    /// The slots of the changes feed.
    Changes = 6,
    /// The rules of homed keys.
    Homes = 7,
}

impl Namespace {
    pub(crate) const ALL: [Namespace; 8] = [
        Namespace::Users,
        Namespace::Functions,
        Namespace::Policies,
        Namespace::RedisSource,
        Namespace::Primaries,
        Namespace::Slots,
        Namespace::Changes,
        Namespace::Homes,
    ];

    /// The namespaces that are the same in all shards of a cluster.
    pub const SHARED: [Namespace; 4] =
        [Namespace::Users, Namespace::Functions, Namespace::Policies, Namespace::Changes];
}

/// One write to the catalog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatalogEntry<'a> {
    /// The feature that owns the entry.
    pub namespace: Namespace,
    /// The name, unique within the namespace.
    pub name: &'a [u8],
    /// The timestamp of the last final deletion of this name that the writer had seen or made,
    /// or 0. The greatest generation wins.
    pub generation: Hlc,
    /// The record that first made this write. Within a generation, the greatest dot wins.
    pub dot: Dot,
    /// `None` is a tombstone.
    pub value: Option<&'a [u8]>,
}

impl<'a> CatalogEntry<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let flags = if self.value.is_some() { HAS_VALUE } else { 0 };
        if self.generation == Hlc(0) {
            out.extend_from_slice(&[self.namespace as u8, flags]);
        } else {
            out.extend_from_slice(&[self.namespace as u8, flags | HAS_GENERATION]);
            varint::put(out, self.generation.0);
        }
        put_dot(out, self.dot);
        put_bytes(out, self.name);
        if let Some(value) = self.value {
            put_bytes(out, value);
        }
    }

    fn decode(input: &mut &'a [u8]) -> Result<CatalogEntry<'a>, DecodeError> {
        let namespace = Namespace::ALL.get(usize::from(take_byte(input)?));
        let namespace = *namespace.ok_or(DecodeError::NotAValue)?;
        let flags = take_byte(input)?;
        let generation = Hlc(if flags & HAS_GENERATION == 0 { 0 } else { varint::take(input)? });
        let dot = take_dot(input)?;
        let name = take_bytes(input)?;
        let value = match flags & !HAS_GENERATION {
            0 => None,
            HAS_VALUE => Some(take_bytes(input)?),
            _ => return Err(DecodeError::NotAValue),
        };
        Ok(CatalogEntry { namespace, name, generation, dot, value })
    }
}

/// A sequence of encoded entries that is known to be well formed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatalogEntries<'a>(pub(crate) &'a [u8]);

impl<'a> CatalogEntries<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<CatalogEntries<'a>, DecodeError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            CatalogEntry::decode(&mut rest)?;
        }
        Ok(CatalogEntries(bytes))
    }

    /// Decodes the entries in order.
    pub fn iter(self) -> impl Iterator<Item = CatalogEntry<'a>> {
        let mut rest = self.0;
        std::iter::from_fn(move || CatalogEntry::decode(&mut rest).ok())
    }
}
