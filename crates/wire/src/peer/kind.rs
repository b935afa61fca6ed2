//! The kind byte of a frame, and the length limit of each kind.

use super::message::Message;

/// The largest `len` of an ordinary frame. Senders batch records and snapshot bytes up to this
/// size.
pub const FRAME_MAX: u32 = 64 << 20;

/// The largest `len` of the remaining kinds, most of which have no payload. It leaves room for an
/// epoch table.
const PLAIN_MAX: u32 = 16 << 20;

/// Which message a frame holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Kind {
    /// [`Message::Follow`].
    Follow = 1,
    /// [`Message::Welcome`].
    Welcome = 2,
    /// [`Message::Refuse`].
    Refuse = 3,
    /// [`Message::Append`].
    Append = 4,
    /// [`Message::Heartbeat`].
    Heartbeat = 5,
    /// [`Message::Ack`].
    Ack = 6,
    /// [`Message::Probe`].
    Probe = 7,
    /// [`Message::ProbeAnswer`].
    ProbeAnswer = 8,
    /// [`Message::Offer`].
    Offer = 9,
    /// [`Message::Fetch`].
    Fetch = 10,
    /// [`Message::Chunk`].
    Chunk = 11,
    /// [`Message::Pull`].
    Pull = 12,
    /// [`Message::Pulled`].
    Pulled = 13,
    /// [`Message::Restart`].
    Restart = 14,
    /// [`Message::Publish`].
    Publish = 15,
    /// [`Message::Subscribe`].
    Subscribe = 16,
    /// [`Message::RecordBatch`].
    RecordBatch = 17,
    /// [`Message::Relay`].
    Relay = 19,
    /// [`Message::Mark`].
    Mark = 20,
    /// [`Message::MarkReply`].
    MarkReply = 21,
    /// [`Message::Resync`].
    Resync = 22,
    /// [`Message::Inspect`].
    Inspect = 23,
    /// [`Message::Compressed`].
    Compressed = 24,
    /// [`Message::WantKeys`].
    WantKeys = 25,
    /// [`Message::Sync`].
    Sync = 26,
}

impl Kind {
    /// All kinds in the order of their bytes, which start at 1. Byte 18 is unused.
    pub const ALL: [Kind; 25] = [
        Kind::Follow,
        Kind::Welcome,
        Kind::Refuse,
        Kind::Append,
        Kind::Heartbeat,
        Kind::Ack,
        Kind::Probe,
        Kind::ProbeAnswer,
        Kind::Offer,
        Kind::Fetch,
        Kind::Chunk,
        Kind::Pull,
        Kind::Pulled,
        Kind::Restart,
        Kind::Publish,
        Kind::Subscribe,
        Kind::RecordBatch,
        Kind::Relay,
        Kind::Mark,
        Kind::MarkReply,
        Kind::Resync,
        Kind::Inspect,
        Kind::Compressed,
        Kind::WantKeys,
        Kind::Sync,
    ];

    pub(super) fn from_byte(byte: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }

    /// The largest `len` that is accepted for this kind. A record is never split and can be as long
    /// as the log allows, and a state transfer does not split a key. The kinds that carry a record
    /// or a key therefore have no limit.
    pub(super) fn len_max(self) -> u32 {
        match self {
            Kind::Append | Kind::Publish | Kind::RecordBatch | Kind::Inspect | Kind::WantKeys => {
                u32::MAX
            }
            Kind::Chunk => FRAME_MAX,
            _ => PLAIN_MAX,
        }
    }
}

impl Message<'_> {
    /// Which message it is.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Message::Follow(_) => Kind::Follow,
            Message::Welcome(_) => Kind::Welcome,
            Message::Refuse(_) => Kind::Refuse,
            Message::Append(_) => Kind::Append,
            Message::Heartbeat(_) => Kind::Heartbeat,
            Message::Ack(_) => Kind::Ack,
            Message::Probe { .. } => Kind::Probe,
            Message::ProbeAnswer { .. } => Kind::ProbeAnswer,
            Message::Offer(_) => Kind::Offer,
            Message::Fetch { .. } => Kind::Fetch,
            Message::Chunk(_) => Kind::Chunk,
            Message::Pull { .. } => Kind::Pull,
            Message::Pulled { .. } => Kind::Pulled,
            Message::Restart => Kind::Restart,
            Message::Publish(_) => Kind::Publish,
            Message::Subscribe(_) => Kind::Subscribe,
            Message::RecordBatch(_) => Kind::RecordBatch,
            Message::Relay { .. } => Kind::Relay,
            Message::Mark(_) => Kind::Mark,
            Message::MarkReply(_) => Kind::MarkReply,
            Message::Sync => Kind::Sync,
            Message::Resync => Kind::Resync,
            Message::Inspect { .. } => Kind::Inspect,
            Message::Compressed { .. } => Kind::Compressed,
            Message::WantKeys { .. } => Kind::WantKeys,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_of_a_kind_leads_back_to_it() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_byte(kind as u8), Some(kind));
        }
        assert_eq!([0, 18, 27].map(Kind::from_byte), [None; 3]);
    }
}
