//! A published message as it travels between processes, encoded with postcard.
//!
//! [`Content`] is also stored in the log (docs/formats/record.md).

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use trefoil_clock::ShardId;
use trefoil_replica::feed::outbox::Kind;

use crate::journal::REPLY_BYTES_MAX;

/// The memory of a kept message besides its channel and payload.
const OVERHEAD_BYTES: usize = 192;
const SCOPE_MASK: u64 = 0xfff;

/// A position in a sequence of messages, which starts at 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Id {
    pub(crate) origin: u64,
    pub(crate) number: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Message {
    /// A process has one origin for each kind of channel, because they take different paths.
    pub(crate) id: Id,
    /// Its place in a recorded stream. It is the same if another leader publishes it from the log.
    pub(crate) command: Option<Id>,
    pub(crate) body: Body,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body {
    Published(Content),
    /// Stands for the origin's messages up to this id that can no longer be delivered.
    Lost,
}

/// The arguments of PUBLISH or SPUBLISH.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    is_sharded: bool,
    #[serde(serialize_with = "put_bytes", deserialize_with = "take_bytes")]
    pub(crate) channel: Box<[u8]>,
    #[serde(serialize_with = "put_bytes", deserialize_with = "take_bytes")]
    pub(crate) payload: Box<[u8]>,
}

impl Id {
    /// The origin of a process's messages. It is random, except that its low 12 bits are 0 for
    /// PUBLISH, and name the shard for SPUBLISH.
    pub(crate) fn origin_of(nonce: u64, kind: Kind, shard: ShardId) -> u64 {
        let scope = if kind == Kind::Shard { u64::from(shard.0) % SCOPE_MASK + 1 } else { 0 };
        nonce & !SCOPE_MASK | scope
    }

    pub(crate) fn kind(self) -> Kind {
        if self.origin & SCOPE_MASK == 0 { Kind::Plain } else { Kind::Shard }
    }

    /// Whether the subscribers of this shard get the message.
    pub(crate) fn reaches(self, shard: ShardId) -> bool {
        self.origin == Id::origin_of(self.origin, self.kind(), shard)
    }

    /// Identifies the message with this index among those of a recorded stream's command.
    pub(crate) fn in_command(stream: u64, command: u64, index: usize) -> Id {
        Id { origin: stream, number: (command << 24) + index as u64 + 1 }
    }
}

impl Message {
    pub(crate) fn bytes(&self) -> usize {
        match &self.body {
            Body::Published(it) => it.channel.len() + it.payload.len() + OVERHEAD_BYTES,
            Body::Lost => OVERHEAD_BYTES,
        }
    }
}

impl Body {
    pub(crate) fn kind(&self) -> Kind {
        if let Body::Published(content) = self { content.kind() } else { Kind::Plain }
    }
}

impl Content {
    pub(crate) fn new(kind: Kind, channel: &[u8], payload: &[u8]) -> Content {
        Content {
            is_sharded: kind == Kind::Shard,
            channel: channel.into(),
            payload: payload.into(),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        if self.is_sharded { Kind::Shard } else { Kind::Plain }
    }

    /// Encodes a command's messages for its record. If they are too long, the result is empty, and
    /// the record only says that there were some.
    pub(crate) fn encode_for_log(all: &[&Content]) -> Vec<u8> {
        let len: usize = all.iter().map(|it| it.channel.len() + it.payload.len() + 8).sum();
        if len > REPLY_BYTES_MAX {
            return Vec::new();
        }
        postcard::to_vec(all).expect("a vector takes them all")
    }
}

// The derived code would handle one byte at a time.
fn put_bytes<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

fn take_bytes<'de, D: Deserializer<'de>>(from: D) -> Result<Box<[u8]>, D::Error> {
    <&[u8]>::deserialize(from).map(Box::from)
}
