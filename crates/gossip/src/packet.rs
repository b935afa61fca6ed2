//! Parses a SWIM datagram before foca sees it.
//!
//! foca accepts any number of members, keeps its broadcast handler private, and rebroadcasts
//! whatever it is given. Parsing first makes it possible to enforce the member limit, and to strip
//! the records that are already known.

use foca::{BroadcastHandler, Header, Invalidates, Member, Message};
use trefoil_clock::NodeId;

use super::identity::Identity;
use super::record::{NodeRecord, RecordVersion};

/// A parsed SWIM datagram.
pub(super) struct Packet<'a> {
    pub(super) header: Header<Identity>,
    pub(super) updates: Vec<Member<Identity>>,
    /// The encoded header and updates.
    prefix: &'a [u8],
    /// Encoded records.
    pub(super) records: Vec<&'a [u8]>,
}

impl<'a> Packet<'a> {
    /// Returns `None` if the datagram is malformed.
    pub(super) fn parse(data: &'a [u8]) -> Option<Packet<'a>> {
        let (header, mut rest) = postcard::take_from_bytes::<Header<Identity>>(data).ok()?;
        let mut updates = Vec::new();
        if header.message != Message::Broadcast && !rest.is_empty() {
            let (count, tail) = rest.split_first_chunk::<2>()?;
            rest = tail;
            for _ in 0..u16::from_be_bytes(*count) {
                let (member, tail) = postcard::take_from_bytes(rest).ok()?;
                updates.push(member);
                rest = tail;
            }
        }
        let prefix = &data[..data.len() - rest.len()];
        let mut records = Vec::new();
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk::<2>()?;
            let length = usize::from(u16::from_be_bytes(*length));
            let (record, tail) = tail.split_at_checked(length)?;
            records.push(record);
            rest = tail;
        }
        Some(Packet { header, updates, prefix, records })
    }

    /// The sender and all members in the updates.
    pub(super) fn members(&self) -> impl Iterator<Item = &Identity> {
        std::iter::once(&self.header.src).chain(self.updates.iter().map(Member::id))
    }

    /// Encodes the datagram again with only these records.
    pub(super) fn with_records(&self, records: &[&[u8]]) -> Vec<u8> {
        let mut data = self.prefix.to_vec();
        for record in records {
            let length = u16::try_from(record.len()).expect("it came with such a length");
            data.extend(length.to_be_bytes());
            data.extend(*record);
        }
        data
    }
}

/// Lets foca rebroadcast every record that it is given.
pub(super) struct RecordBroadcasts;

/// Identifies a broadcast, so that a newer record replaces an older one in foca's queue.
pub(super) struct RecordKey {
    id: NodeId,
    version: RecordVersion,
}

impl Invalidates for RecordKey {
    fn invalidates(&self, other: &RecordKey) -> bool {
        self.id == other.id && self.version >= other.version
    }
}

/// A broadcast that is not a valid record.
#[derive(Debug, thiserror::Error)]
#[error("a gossip broadcast is not a valid node record")]
pub(super) struct NotARecord;

impl BroadcastHandler<Identity> for RecordBroadcasts {
    type Key = RecordKey;
    type Error = NotARecord;

    fn receive_item(
        &mut self,
        data: &[u8],
        _sender: Option<&Identity>,
    ) -> Result<Option<RecordKey>, NotARecord> {
        let record = NodeRecord::decode(data).ok_or(NotARecord)?;
        Ok(Some(RecordKey { id: record.identity.id, version: record.version() }))
    }
}
