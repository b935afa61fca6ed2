//! The protocol between nodes, without I/O. docs/formats/peer.md gives an overview. The files
//! `tests/golden/peer-*.txt` pin the bytes, which later versions may only extend.
//!
//! A link starts with a handshake ([`Handshaker`]), in which both sides choose a version, identify
//! themselves and prove that they know the cluster secret, if there is one. A replication link then
//! carries checksummed frames in both directions: [`encode`] and [`encode_head`] write them, and
//! [`FrameReader`] reads them.
//!
//! Invariants:
//! * No input causes a panic, and memory is allocated only for bytes that have arrived.
//! * The decoded messages do not depend on how the stream was split into reads.
//! * Nothing is decoded after an invalid frame.

mod body;
mod cluster_name;
mod comparison;
mod credentials;
mod error;
mod frame;
mod handshake;
mod hello;
mod input;
mod kind;
mod message;
mod reader;

pub use cluster_name::ClusterName;
pub use comparison::{Mark, MarkOutcome, MarkReply};
pub use credentials::{ClusterSecret, Credentials, Keys, LocalPolicy};
pub use error::FrameError;
pub use frame::{APPEND_HEAD_BYTES, decode_unframed, encode, encode_head, encode_unframed};
pub use handshake::{HandshakeProgress, Handshaker};
pub use hello::{
    HandshakeError, Hello, LinkKind, PEER_VERSIONS, Peer, Role, SecretState, VersionRange,
};
pub use kind::{FRAME_MAX, Kind};
pub use message::{
    Ack, Append, Chunk, Fence, Follow, Heartbeat, Message, Offer, Publish, RecordBatch,
    RecordStamp, Refuse, RefuseReason, SnapshotId, Stamps, Subscribe, Welcome, is_slot_name,
};
pub use reader::FrameReader;
