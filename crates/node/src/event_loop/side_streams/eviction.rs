//! Carries read reports and eviction requests to other nodes (docs/formats/forward.md).
//!
//! Only the first worker sends, on one stream per node, which it opens on demand. Each message is
//! answered, so that a dead stream is noticed. Nothing is sent twice. Times are on the monotonic
//! clock.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, Shards, SortedMap};
use trefoil_store::key::shard_of_slot;
use trefoil_store::key_list::KeyList;
use trefoil_store::read_reports::BYTES_PER_SECOND_MAX;
use trefoil_store::slot::slot_of;
use trefoil_store::walk::Population;

use super::bus::NO_CONNECTION;
use super::framed::Framed;
use crate::event_loop::Environment;
use crate::event_loop::links::{Links, StreamRequest};
use crate::event_loop::stream::Stream;
use crate::event_loop::stream_header::Purpose;
use crate::node::{Node, Unsent};
use crate::session::Login;
use crate::table::Names;
use crate::worker::Worker;

/// A list with its length, the message's number and a flag.
const MESSAGE_BYTES_MAX: usize = KeyList::BYTES_MAX + 5;
/// The sender closes a stream after this much silence, whether or not it waits for an answer.
const SILENCE_MS_MAX: u64 = 10_000;
/// A node gets no new stream for this long after one has failed.
const RETRY_MS: u64 = 1_000;
const WARNING_INTERVAL_MS: u64 = 60_000;

/// Both hold an encoded [`KeyList`].
#[derive(Serialize, Deserialize)]
enum Message {
    /// Clients have read these keys.
    Reads(Vec<u8>),
    /// The sender needs memory, and the receiver is the home of these keys. `is_volatile` says that
    /// the sender evicts only keys with a deadline.
    Evict { is_volatile: bool, keys: Vec<u8> },
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Done,
    /// The receiver does not evict such keys now.
    Declined,
}

/// The eviction streams of one worker.
#[derive(Default)]
pub(in crate::event_loop) struct EvictionStreams {
    inlets: Vec<Inlet>,
    outlets: SortedMap<NodeId, Outlet>,
    /// The nodes whose streams have failed, and when they may get a new one.
    retry_at_ms: SortedMap<NodeId, u64>,
    warning_due_ms: u64,
}

struct Inlet {
    stream: Framed,
    is_from_follower: bool,
    heard_ms: u64,
}

struct Outlet {
    stream: Framed,
    unanswered: usize,
    /// The last answer, or the first message since all were answered.
    active_ms: u64,
}

impl EvictionStreams {
    /// Takes over a stream that another node has opened.
    pub(in crate::event_loop) fn accept(
        &mut self,
        stream: Stream,
        is_from_follower: bool,
        now_ms: u64,
    ) {
        stream.accept(NO_CONNECTION);
        let stream = Framed::bounded(stream, MESSAGE_BYTES_MAX);
        self.inlets.push(Inlet { stream, is_from_follower, heard_ms: now_ms });
    }

    /// Handles one message of each node, and sends this node's. Call it within a turn. Returns
    /// whether more messages may be waiting.
    pub(in crate::event_loop) fn step(
        &mut self,
        worker: &mut Worker,
        links: &mut Links,
        environment: &mut dyn Environment,
    ) -> bool {
        let mut has_more = false;
        self.inlets.retain_mut(|inlet| {
            let result = inlet.step(worker, environment.monotonic_ms());
            has_more |= matches!(result, Ok(true));
            result.is_ok()
        });
        worker.executor.pass_on_read_reports();
        if worker.index == 0 {
            // Broken streams go first, so that new messages are not queued on them.
            self.outlets.retain(|to, outlet| {
                let now_ms = environment.monotonic_ms();
                let Err(error) = outlet.receive(worker, *to, now_ms) else { return true };
                if outlet.unanswered > 0 {
                    worker.node.remote_eviction.on_failure(*to, worker.now_ms());
                    self.retry_at_ms.insert(*to, now_ms + RETRY_MS);
                    warn_of_failure(&mut self.warning_due_ms, *to, &error, now_ms);
                }
                false
            });
            if let Some(unsent) = worker.node.remote_eviction.take_unsent() {
                self.send(unsent, worker, links, environment);
            }
            self.outlets.values_mut().for_each(|outlet| _ = outlet.stream.flush());
        }
        has_more
    }

    fn send(
        &mut self,
        Unsent { reads, requests }: Unsent,
        worker: &Worker,
        links: &mut Links,
        environment: &mut dyn Environment,
    ) {
        let (node, now_ms) = (&worker.node, environment.monotonic_ms());
        self.retry_at_ms.retain(|_, at_ms| now_ms < *at_ms);
        let policy = node.replica.settings.eviction_policy();
        let is_volatile = policy.is_some_and(|it| it.population != Population::AllKeys);
        for (to, lists) in requests {
            let Some(outlet) = self.outlet(node, to, links, environment) else {
                node.remote_eviction.on_failure(to, worker.now_ms());
                continue;
            };
            for list in lists {
                outlet.put(
                    node,
                    &Message::Evict { is_volatile, keys: list.bytes().into() },
                    now_ms,
                );
            }
        }
        let targets = if reads.is_empty() { Vec::new() } else { node.read_report_targets() };
        for (to, shards) in targets {
            for list in within(&reads, shards) {
                if let Some(outlet) = self.outlet(node, to, links, environment)
                    && outlet.stream.unsent_bytes() < BYTES_PER_SECOND_MAX
                {
                    outlet.put(node, &Message::Reads(list.bytes().into()), now_ms);
                }
            }
        }
    }

    /// The stream to a node, unless one has just failed.
    fn outlet(
        &mut self,
        node: &Node,
        to: NodeId,
        links: &mut Links,
        environment: &mut dyn Environment,
    ) -> Option<&mut Outlet> {
        if self.retry_at_ms.contains_key(&to) {
            return None;
        }
        Some(self.outlets.entry(to).or_insert_with(|| {
            let purpose = Purpose::Eviction { is_follower: node.census_leader() == Some(to) };
            let (names, login) = (Names::Verbatim, &Login::default());
            let request = StreamRequest { to, purpose, names, login, token: NO_CONNECTION };
            let stream = Framed::bounded(links.open(node, &request, environment), 1);
            Outlet { stream, unanswered: 0, active_ms: 0 }
        }))
    }
}

fn warn_of_failure(due_ms: &mut u64, to: NodeId, error: &io::Error, now_ms: u64) {
    if now_ms >= *due_ms {
        *due_ms = now_ms + WARNING_INTERVAL_MS;
        tracing::warn!("Node {to} may miss read reports and eviction requests: {error}");
    }
}

/// The keys that belong to `shards`, in as few lists as possible.
fn within(lists: &[KeyList], shards: Shards) -> Vec<KeyList> {
    let (mut selected, has_all) = (Vec::new(), shards.includes(Shards::DATA));
    for key in lists.iter().flat_map(KeyList::keys) {
        if has_all || shards.has(shard_of_slot(slot_of(key.name))) {
            KeyList::append(&mut selected, key);
        }
    }
    selected
}

impl Inlet {
    /// Returns whether it has handled a message. After an error, the stream must be closed.
    fn step(&mut self, worker: &mut Worker, now_ms: u64) -> io::Result<bool> {
        // The sender closes an idle stream first, so that no message races with the close.
        if now_ms > self.heard_ms + 2 * SILENCE_MS_MAX {
            return Err(ErrorKind::TimedOut.into());
        }
        let executor = &mut worker.executor;
        if !self.stream.flush() || !executor.takes_eviction_messages() {
            return Ok(false);
        }
        let Some(message) = self.stream.take(|| self.heard_ms = now_ms)? else { return Ok(false) };
        let decode = |bytes| KeyList::decode(bytes).ok_or(ErrorKind::InvalidData);
        let mut answer = Answer::Done;
        match message {
            Message::Reads(keys) if self.is_from_follower => {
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
        worker.node.remote_eviction.sent_bytes.fetch_add(self.stream.put_counted(&answer), Relaxed);
        self.stream.flush();
        Ok(true)
    }
}

impl Outlet {
    fn put(&mut self, node: &Node, message: &Message, now_ms: u64) {
        if self.unanswered == 0 {
            self.active_ms = now_ms;
        }
        self.unanswered += 1;
        node.remote_eviction.sent_bytes.fetch_add(self.stream.put_counted(message), Relaxed);
    }

    /// Reads the answers. After an error, the stream must be closed.
    fn receive(&mut self, worker: &Worker, from: NodeId, now_ms: u64) -> io::Result<()> {
        while let Some(answer) = self.stream.take(|| self.active_ms = now_ms)? {
            self.unanswered = self.unanswered.checked_sub(1).ok_or(ErrorKind::InvalidData)?;
            if matches!(answer, Answer::Declined) {
                worker.node.remote_eviction.on_failure(from, worker.now_ms());
            }
        }
        if now_ms > self.active_ms + SILENCE_MS_MAX {
            return Err(io::Error::other(format!("it has not answered for {SILENCE_MS_MAX} ms")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(value: &impl Serialize) -> Vec<u8> {
        postcard::to_extend(value, Vec::new()).expect("a vector takes any message")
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
