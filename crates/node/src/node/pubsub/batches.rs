//! Encodes the pub/sub messages that a leader sends to a proxy, and delivers them there.

use trefoil_clock::Lsn;
use trefoil_replica::feed::outbox::{Kind, Posted};
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::client::{Value, decode};

use crate::node::Node;
use crate::node::pubsub::Tap;

/// A batch ends with the message that takes it past this size.
const BATCH_BYTES: usize = 256 << 10;

/// Encodes the next messages whose preceding writes are committed.
pub(crate) fn take_batch(node: &Node, tap: &Tap) -> Vec<u8> {
    let committed = if node.replica.is_gated() { node.replica.released() } else { Lsn(u64::MAX) };
    let mut batch = Vec::new();
    while batch.len() < BATCH_BYTES
        && let Some(posted) = tap.queue.take(committed)
    {
        put_publish(&mut batch, &posted);
    }
    batch
}

/// Encodes a message as the command that publishes it.
pub(crate) fn put_publish(out: &mut Vec<u8>, posted: &Posted) {
    let name = if posted.kind == Kind::Shard { "SPUBLISH" } else { "PUBLISH" };
    encode_command(out, &[name.as_bytes(), &posted.channel, &posted.payload]);
}

/// Delivers the complete messages in `input` to this proxy's subscribers, and removes them.
/// Returns `None` if the input is malformed.
pub(crate) fn deliver(node: &Node, input: &mut Vec<u8>) -> Option<()> {
    let mut consumed = 0;
    while let Some((message, len)) = decode(&input[consumed..]).ok()? {
        consumed += len;
        let words: Vec<_> = message.as_elements()?.iter().filter_map(Value::as_bytes).collect();
        let [name, channel, payload] = words[..] else { return None };
        let kind = if name == b"SPUBLISH" { Kind::Shard } else { Kind::Plain };
        node.hub.publish(&*node.post, kind, (channel, payload), Lsn::ZERO);
    }
    input.drain(..consumed);
    Some(())
}
