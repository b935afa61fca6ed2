//! Carries read reports and eviction requests to other nodes.
//!
//! There is one stream per node, which is opened on demand and times out when idle. Each message is
//! answered, so that a dead stream is noticed. Nothing is sent twice.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, Shards};
use trefoil_store::key::shard_of_slot;
use trefoil_store::key_list::KeyList;
use trefoil_store::read_reports::BYTES_PER_SECOND_MAX;
use trefoil_store::slot::slot_of;
use trefoil_store::walk::Population;

use super::keeper::Keeper;
use super::side_stream::SideStream;
use crate::event_loop::Purpose;
use crate::node::pubsub::Neighbor;
use crate::node::{Node, Unsent};
use crate::worker::Worker;

/// A list with its length, the message's number and a flag.
const MESSAGE_BYTES_MAX: usize = KeyList::BYTES_MAX + 5;

/// A message from the dialer. Both hold an encoded [`KeyList`], and a malformed or oversized one
/// closes the stream.
#[derive(Serialize, Deserialize)]
enum Message {
    /// Clients have read these keys. The receiver passes a follower's reads on.
    Reads(Vec<u8>),
    /// The sender, a region's leader, needs memory, and the receiver is the home of these keys.
    /// `is_volatile` says that the sender evicts only keys with a deadline.
    Evict { is_volatile: bool, keys: Vec<u8> },
}

/// The receiver sends one for each message, in order.
#[derive(Serialize, Deserialize)]
enum Answer {
    /// The receiver has skipped any keys that it lacks or may not evict.
    Done,
    /// The receiver does not lead, takes no writes, or has no policy that covers the sender's.
    Declined,
}

pub(super) fn accept(keeper: &mut Keeper<()>, mut stream: SideStream) {
    stream.message_bytes_max = MESSAGE_BYTES_MAX;
    keeper.streams.push((stream, ()));
}

/// Handles one message of each node, and queues this node's. Call it within a turn. Returns
/// whether more messages may be waiting.
pub(super) fn step(keeper: &mut Keeper<()>, worker: &mut Worker, now_ms: u64) -> bool {
    let mut has_more = false;
    let failed = keeper.poll(now_ms, |stream, ()| {
        if stream.is_dialed {
            return receive_answers(stream, worker, now_ms);
        }
        has_more |= answer_one(stream, worker, now_ms)?;
        Ok(())
    });
    for (stream, ()) in failed.iter().filter(|(it, ())| it.unanswered > 0) {
        worker.node.remote_eviction.on_failure(stream.to, worker.now_ms());
    }
    worker.executor.pass_on_read_reports();
    if worker.index == 0
        && let Some(unsent) = worker.node.remote_eviction.take_unsent()
    {
        queue(keeper, unsent, &worker.node, now_ms);
    }
    has_more
}

fn queue(keeper: &mut Keeper<()>, Unsent { reads, requests }: Unsent, node: &Node, now_ms: u64) {
    let policy = node.replica.settings.eviction_policy();
    let is_volatile = policy.is_some_and(|it| it.population != Population::AllKeys);
    for (to, lists) in requests {
        for list in lists {
            let message = Message::Evict { is_volatile, keys: list.bytes().into() };
            put(keeper, node, to, &message, now_ms);
        }
    }
    let targets = if reads.is_empty() { Vec::new() } else { node.read_report_targets() };
    for (to, shards) in targets {
        for list in within(&reads, shards) {
            put(keeper, node, to, &Message::Reads(list.bytes().into()), now_ms);
        }
    }
}

/// Queues a message, unless it reports reads to a node that is not keeping up.
fn put(keeper: &mut Keeper<()>, node: &Node, to: NodeId, message: &Message, now_ms: u64) {
    let purpose = Purpose::Eviction { is_follower: node.streaming_leader() == Some(to) };
    let stream = keeper.dial(to, purpose, now_ms, |it| it.message_bytes_max = 1);
    if matches!(message, Message::Reads(_)) && stream.unsent_bytes() >= BYTES_PER_SECOND_MAX {
        return;
    }
    node.remote_eviction.sent_bytes.fetch_add(stream.put(message), Relaxed);
    stream.on_request(now_ms);
}

/// The keys that belong to `shards`, in as few lists as possible.
fn within(lists: &[KeyList], shards: Shards) -> Vec<KeyList> {
    let has_all = shards.includes(Shards::DATA);
    let mut selected = Vec::new();
    for key in lists.iter().flat_map(KeyList::keys) {
        if has_all || shards.has(shard_of_slot(slot_of(key.name))) {
            KeyList::append(&mut selected, key);
        }
    }
    selected
}

/// Returns whether it has handled a message.
fn answer_one(stream: &mut SideStream, worker: &mut Worker, now_ms: u64) -> io::Result<bool> {
    let executor = &mut worker.executor;
    if !stream.flush() || !executor.takes_eviction_messages() {
        return Ok(false);
    }
    let Some(message) = stream.take(now_ms)? else { return Ok(false) };
    let decode = |bytes| KeyList::decode(bytes).ok_or(ErrorKind::InvalidData);
    let mut answer = Answer::Done;
    match message {
        Message::Reads(keys) if stream.neighbor() == Neighbor::Follower => {
            executor.on_follower_reads(&decode(keys)?);
        }
        Message::Reads(keys) => executor.on_peer_reads(&decode(keys)?),
        Message::Evict { is_volatile, keys } => {
            let from = if is_volatile { Population::WithDeadline } else { Population::AllKeys };
            if !executor.evict_on_request(from, &decode(keys)?) {
                answer = Answer::Declined;
            }
        }
    }
    worker.node.remote_eviction.sent_bytes.fetch_add(stream.put(&answer), Relaxed);
    Ok(true)
}

fn receive_answers(stream: &mut SideStream, worker: &Worker, now_ms: u64) -> io::Result<()> {
    while let Some(answer) = stream.take(now_ms)? {
        stream.on_answer()?;
        if matches!(answer, Answer::Declined) {
            worker.node.remote_eviction.on_failure(stream.to, worker.now_ms());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(value: &impl Serialize) -> Vec<u8> {
        postcard::to_vec(value).expect("a vector takes any message")
    }

    #[test]
    fn messages_keep_their_version_5_bytes() {
        assert_eq!(encode(&Purpose::Eviction { is_follower: true }), [10, 1]);
        assert_eq!(encode(&Message::Reads(vec![7])), [0, 1, 7]);
        assert_eq!(encode(&Message::Evict { is_volatile: true, keys: vec![7] }), [1, 1, 1, 7]);
        assert_eq!([encode(&Answer::Done), encode(&Answer::Declined)], [[0], [1]]);
        let longest = Message::Evict { is_volatile: false, keys: vec![0; KeyList::BYTES_MAX] };
        assert_eq!(encode(&longest).len(), MESSAGE_BYTES_MAX);
    }
}
