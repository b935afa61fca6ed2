//! Opens, times out and drops the streams of a side protocol, and warns of their failures.
//!
//! * A refusal, a broken link, an invalid message and too much silence all fail a stream alike.
//! * The next stream to that node opens [`REOPEN_MS`] after the failed one did. Its output waits
//!   until then, so the pause drops nothing, and a stream that has lasted is replaced at once.
//! * A stream leads to a node id, and each dial looks up the address. After a change of leader, a
//!   protocol asks for another id. It closes the former stream, or lets it time out when idle.

use std::io;

use trefoil_clock::{NodeId, SortedMap};

use super::side_stream::SideStream;
use crate::event_loop::Purpose;
use crate::event_loop::stream::Stream;

/// The least time between opening a stream that fails and opening the next one to its node.
const REOPEN_MS: u64 = 200;
/// How often a protocol compares its streams with the topology.
const PLAN_INTERVAL_MS: u64 = 20;
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The silence after which a stream is closed. A census stream counts it only while a question is
/// open.
pub(super) fn timeout_ms(stream: &SideStream) -> u64 {
    match stream.purpose {
        // Each timeout allows for the nodes that the other end has to ask in turn.
        Purpose::Census { is_follower: true } if stream.is_dialed => 3_000,
        Purpose::Census { is_follower: true } => 1_000,
        Purpose::Census { is_follower: false } => 2_000,
        Purpose::Messages { .. } => 3_000,
        // The dialer closes an idle stream first, so that no message races with the close.
        Purpose::Eviction { .. } if !stream.is_dialed => 20_000,
        _ => 10_000,
    }
}

/// What a failed stream means to the operator. The other node's id follows.
fn consequence(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Census { .. } => "PUBSUB cannot count subscribers with",
        Purpose::Events(_) => "Keyspace events cannot be received from",
        Purpose::Eviction { .. } => "Read reports and eviction requests may not have reached",
        Purpose::Messages { .. } => "Published messages cannot be exchanged with",
        _ => "Published messages may not have reached",
    }
}

/// The streams of one protocol on one worker, each with the protocol's state `S`.
pub(super) struct Keeper<S> {
    pub(super) streams: Vec<(SideStream, S)>,
    /// The last failure of a stream that was dialed to each node, while it is recent.
    failures: SortedMap<NodeId, Failure>,
    plan_due_ms: u64,
    warning_due_ms: u64,
}

struct Failure {
    opened_ms: u64,
    failed_ms: u64,
}

impl<S> Default for Keeper<S> {
    fn default() -> Self {
        let failures = SortedMap::new();
        Keeper { streams: Vec::new(), failures, plan_due_ms: 0, warning_due_ms: 0 }
    }
}

impl<S> Keeper<S> {
    /// The dialed stream to a node. If there is none, `start` prepares one, which
    /// [`Keeper::send`] opens.
    pub(super) fn dial(
        &mut self,
        to: NodeId,
        purpose: Purpose,
        now_ms: u64,
        start: impl FnOnce(&mut SideStream) -> S,
    ) -> &mut SideStream {
        let is_it = |it: &SideStream| it.is_dialed && it.to == to && it.purpose == purpose;
        let at = self.streams.iter().position(|(it, _)| is_it(it)).unwrap_or(self.streams.len());
        if at == self.streams.len() {
            let earliest_ms = self.failures.get(&to).map_or(0, |it| it.opened_ms + REOPEN_MS);
            let mut stream = SideStream::new(None, to, purpose, now_ms.max(earliest_ms));
            let state = start(&mut stream);
            self.streams.push((stream, state));
        }
        &mut self.streams[at].0
    }

    /// Whether a protocol that can choose among nodes should avoid this one.
    pub(super) fn has_just_failed(&self, to: NodeId, now_ms: u64) -> bool {
        self.failures.get(&to).is_some_and(|it| now_ms < it.failed_ms + REOPEN_MS)
    }

    /// Whether it is time to compare the streams with the topology, as it is after a failure.
    pub(super) fn take_plan(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms >= self.plan_due_ms;
        if is_due {
            self.plan_due_ms = now_ms + PLAN_INTERVAL_MS;
        }
        is_due
    }

    pub(super) fn plan_now(&mut self) {
        self.plan_due_ms = 0;
    }

    /// Lets `receive` handle each stream, then removes and returns those that have failed. Call it
    /// before [`Keeper::dial`], so that nothing new is queued on a broken stream.
    pub(super) fn poll(
        &mut self,
        now_ms: u64,
        mut receive: impl FnMut(&mut SideStream, &mut S) -> io::Result<()>,
    ) -> Vec<(SideStream, S)> {
        self.failures.retain(|_, it| now_ms < it.failed_ms + REOPEN_MS);
        let has_failed = |(stream, state): &mut (SideStream, S)| {
            let result = receive(stream, state).and_then(|()| check_silence(stream, now_ms));
            let Err(error) = result else { return false };
            if stream.is_dialed {
                let failure = Failure { opened_ms: stream.opened_ms, failed_ms: now_ms };
                self.failures.insert(stream.to, failure);
                self.plan_due_ms = 0;
            }
            if (stream.unanswered > 0 || stream.is_needed) && now_ms >= self.warning_due_ms {
                self.warning_due_ms = now_ms + WARNING_INTERVAL_MS;
                tracing::warn!("{} node {}: {error}", consequence(stream.purpose), stream.to);
            }
            true
        };
        self.streams.extract_if(.., has_failed).collect()
    }

    /// Opens the streams that are due, and writes the output of all.
    pub(super) fn send(&mut self, now_ms: u64, open: &mut dyn FnMut(NodeId, Purpose) -> Stream) {
        for (stream, _) in &mut self.streams {
            if stream.inner.is_none() && now_ms >= stream.opened_ms {
                stream.inner = Some(open(stream.to, stream.purpose));
                stream.opened_ms = now_ms;
                stream.heard_ms = now_ms;
            }
            stream.flush();
        }
    }
}

fn check_silence(stream: &SideStream, now_ms: u64) -> io::Result<()> {
    let timeout_ms = timeout_ms(stream);
    if stream.inner.is_some() && now_ms > stream.heard_ms + timeout_ms {
        return Err(io::Error::other(format!("it has been silent for {timeout_ms} ms")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use trefoil_replica::feed::notify::Relation;
    use trefoil_wire::mux::{Event, Mux};

    use super::*;
    use crate::event_loop::stream::SharedMux;

    const TO: NodeId = NodeId(7);

    /// A keeper, and both ends of its link.
    struct Rig {
        keeper: Keeper<()>,
        dialer: SharedMux,
        listener: SharedMux,
        received: Vec<String>,
    }

    impl Rig {
        /// Sends, and returns the other end of the stream that this has opened, if any.
        fn send(&mut self, purpose: Purpose, now_ms: u64) -> Option<SideStream> {
            self.keeper.send(now_ms, &mut |_, _| {
                let id = self.dialer.lock().open(b"header", 0);
                self.dialer.stream(id)
            });
            carry(&self.dialer, &self.listener).into_iter().find_map(|event| {
                let Event::Opened(id, _) = event else { return None };
                self.listener.lock().accept(id, 0);
                Some(SideStream::new(Some(self.listener.stream(id)), TO, purpose, now_ms))
            })
        }

        fn fails(&mut self, now_ms: u64) -> bool {
            carry(&self.listener, &self.dialer);
            let failed = self.keeper.poll(now_ms, |stream, ()| {
                while let Some(message) = stream.take(now_ms)? {
                    self.received.push(message);
                }
                Ok(())
            });
            !failed.is_empty()
        }
    }

    fn carry(from: &SharedMux, to: &SharedMux) -> Vec<Event> {
        let (bytes, mut events) = (from.lock().unsent().to_vec(), Vec::new());
        from.lock().advance(bytes.len());
        to.lock().receive(&bytes, &mut events).expect("the frames are valid");
        events
    }

    #[test]
    fn each_protocol_reopens_a_refused_silent_or_invalid_stream_alike() {
        for (purpose, timeout_ms) in [
            (Purpose::MessagesFromPeer, 10_000),
            (Purpose::Census { is_follower: true }, 3_000),
            (Purpose::Events(Relation::Peer), 10_000),
            (Purpose::Eviction { is_follower: true }, 10_000),
            (Purpose::Messages { is_follower: true }, 3_000),
        ] {
            let [dialer, listener] = [Mux::dialer(), Mux::listener()].map(SharedMux::new);
            let mut rig = Rig { keeper: Keeper::default(), dialer, listener, received: Vec::new() };
            rig.keeper.dial(TO, purpose, 0, |_| ());
            rig.send(purpose, 0).expect("it opens at once").close("no");
            assert!(rig.fails(1) && rig.keeper.has_just_failed(TO, REOPEN_MS));

            rig.keeper.dial(TO, purpose, 1, |_| ()).put(&"kept");
            assert!(rig.send(purpose, REOPEN_MS - 1).is_none(), "a refusal starts a pause");
            let mut other = rig.send(purpose, REOPEN_MS).expect("the pause has ended");
            let end_ms = REOPEN_MS + timeout_ms + 1;
            assert!(!rig.fails(end_ms - 1) && rig.send(purpose, end_ms - 1).is_none());
            assert_eq!(other.take::<String>(end_ms).ok(), Some(Some("kept".into())));
            assert!(rig.fails(end_ms));

            rig.keeper.dial(TO, purpose, end_ms, |stream| stream.message_bytes_max = 4);
            let mut other = rig.send(purpose, end_ms).expect("the last stream has lasted");
            assert_eq!([other.put(&"abc"), other.put(&"abcd")], [12, 13]);
            assert!(other.flush() && rig.fails(end_ms));
            assert_eq!(rig.received, ["abc"]);

            rig.keeper.dial(TO, purpose, end_ms, |_| ()).skip_pause(end_ms);
            assert!(rig.send(purpose, end_ms).is_some(), "a waiting client ends the pause");
        }
    }
}
