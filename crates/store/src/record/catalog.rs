//! Encoding of catalog entries, the payload of [`Note::Catalog`](super::Note::Catalog).

use trefoil_clock::Dot;

use super::codec::{DecodeError, put_bytes, take_byte, take_bytes};
use super::note_codec::{put_dot, take_dot};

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
    /// The record that first made this write. The greatest dot wins.
    pub dot: Dot,
    /// `None` is a tombstone.
    pub value: Option<&'a [u8]>,
}

impl<'a> CatalogEntry<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[self.namespace as u8, self.value.is_some().into()]);
        put_dot(out, self.dot);
        put_bytes(out, self.name);
        if let Some(value) = self.value {
            put_bytes(out, value);
        }
    }

    fn decode(input: &mut &'a [u8]) -> Result<CatalogEntry<'a>, DecodeError> {
        let namespace = Namespace::ALL.get(usize::from(take_byte(input)?));
        let namespace = *namespace.ok_or(DecodeError::NotAValue)?;
        let has_value = take_byte(input)?;
        let (dot, name) = (take_dot(input)?, take_bytes(input)?);
        let value = match has_value {
            0 => None,
            1 => Some(take_bytes(input)?),
            _ => return Err(DecodeError::NotAValue),
        };
        Ok(CatalogEntry { namespace, name, dot, value })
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
