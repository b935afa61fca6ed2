//! Carries keyspace events to the nodes whose subscribers want them.
//!
//! The node with the subscribers opens a stream to each source, and sends its [`Want`] once a
//! second and after a change. The source confirms it each time, so both ends notice a dead stream.
//! The source closes the stream when its role changes or it cannot send every event.
//!
//! A peer gets only the events that the source raises. A follower or proxy also gets those that the
//! source receives and, unless it is the proxy of a leaderless cluster, those that the source's own
//! flags select.
//!
//! Flags are the bits of [`trefoil_config::event_classes`].

mod continuity;
mod feeds;
mod outlet;

use serde::{Deserialize, Serialize};
use trefoil_clock::Lsn;
use trefoil_replica::feed::notify::{Notice, Want};

pub(super) use feeds::Feeds;
pub(super) use outlet::Outlet;

/// The reason for refusing a listener.
pub(in crate::event_loop) const NOT_PERMITTED: &str =
    "ERR its user may not run PSUBSCRIBE *; set peer-secret";

/// A message from a source.
#[derive(Serialize, Deserialize)]
enum Message {
    /// The source sends the events in `want` from now on. `flags` are its own, and it confirms
    /// again when they change. A request for no shard is confirmed after the last event, and the
    /// dialer then closes the stream.
    Confirmed { want: Want, flags: u64 },
    /// An event, which is sent once its record is committed. A follower publishes it when it has
    /// applied the source's log up to `after`, which may be 0.
    Event { after: Lsn, notice: Notice },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_version_4_bytes() {
        let confirmed = Message::Confirmed { want: Want { classes: 5, shards: 6 }, flags: 7 };
        assert_eq!(postcard::to_vec(&confirmed), Ok(vec![0, 5, 6, 7]));
        let event = b"\x01\x09\x80\x02\x07expired\x03\x01k\x01\x64\x01\x04\x2a\x02";
        let decoded: Message = postcard::from_bytes(event).expect("it is valid");
        assert!(matches!(decoded, Message::Event { after: Lsn(9), .. }));
        assert_eq!(postcard::to_vec(&decoded), Ok(event.to_vec()));
    }
}
