//! Carries keyspace events to the nodes whose subscribers want them (docs/formats/forward.md).
//!
//! The node with the subscribers opens a stream to each source, and repeats its [`Want`] once a
//! second. The source confirms it each time, so both ends notice a dead stream. Times are on the
//! monotonic clock.

mod continuity;
mod feeds;
mod outlet;

use serde::{Deserialize, Serialize};
use trefoil_clock::Lsn;
use trefoil_replica::feed::notify::{Notice, Relation, Want};

use crate::event_loop::Environment;
use crate::event_loop::links::Links;
use crate::event_loop::stream::Stream;
use crate::node::Node;
use feeds::Feeds;
use outlet::Outlet;

/// The reason for refusing a listener.
pub(in crate::event_loop) const NOT_PERMITTED: &str =
    "ERR its user may not run PSUBSCRIBE *; set peer-secret";
/// Either end closes a stream after this much silence.
const SILENCE_MS_MAX: u64 = 10_000;

/// A message from a source.
#[derive(Serialize, Deserialize)]
enum Message {
    /// The source sends the events in `want` from now on. `flags` are its own.
    Confirmed { want: Want, flags: u64 },
    /// An event, which the source has raised when its log ended at `after`.
    Event { after: Lsn, notice: Notice },
}

/// The event streams of one worker.
#[derive(Default)]
pub(in crate::event_loop) struct EventStreams {
    outlets: Vec<Outlet>,
    /// Used by the first worker only.
    feeds: Feeds,
    /// A stream is waiting for the leader's role, or for a record to be committed or applied.
    pub(in crate::event_loop) is_waiting: bool,
}

impl EventStreams {
    /// Takes over a stream that a listener has opened. Unless it `may_choose`, it gets only the
    /// events that this node's flags select.
    pub(in crate::event_loop) fn accept(
        &mut self,
        stream: Stream,
        (relation, may_choose): (Relation, bool),
        node: &Node,
        worker: usize,
    ) {
        self.outlets.push(Outlet::accept(stream, (relation, may_choose), node, worker));
    }

    /// Receives and sends events, and opens and closes streams as the demand changes.
    pub(in crate::event_loop) fn step(
        &mut self,
        (node, worker): (&Node, usize),
        links: &mut Links,
        environment: &mut dyn Environment,
    ) {
        self.is_waiting = worker == 0 && self.feeds.step(node, links, environment);
        self.outlets.retain_mut(|outlet| {
            let result = outlet.step(node, (environment.monotonic_ms(), environment.wall_ms()));
            self.is_waiting |= matches!(result, Ok(true));
            result.inspect_err(|_| node.replica.notifier.remove(outlet.listener)).is_ok()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_version_4_bytes() {
        let confirmed = Message::Confirmed { want: Want { classes: 5, shards: 6 }, flags: 7 };
        assert_eq!(postcard::to_extend(&confirmed, Vec::new()), Ok(vec![0, 5, 6, 7]));
        let event = b"\x01\x09\x80\x02\x07expired\x03\x01k\x01\x64\x01\x04\x2a\x02";
        let decoded: Message = postcard::from_bytes(event).expect("it is valid");
        assert!(matches!(decoded, Message::Event { after: Lsn(9), .. }));
        assert_eq!(postcard::to_extend(&decoded, Vec::new()), Ok(event.to_vec()));
    }
}
