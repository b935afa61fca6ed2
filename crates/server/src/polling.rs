//! The threads on which nodes exchange feature level and clock reports.
//!
//! Each poll and each answer has its own thread, so that an unreachable peer delays no other.

use std::sync::Arc;
use std::thread::Builder;

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_status::{Answer, Contact};
use trefoil_transport::{Connector, LinkKind, PeerStream, status as link};

/// The release of the node at a peer address.
pub(crate) enum Release {
    /// It has level and clock links.
    Current,
    /// Release 0.2.0, which reports only its status.
    Base(NodeId, Box<Answer>),
}

/// Runs `body` on a new thread, and returns whether that could be started.
pub(crate) fn detach(name: &str, body: impl FnOnce() + Send + 'static) -> bool {
    Builder::new().name(name.into()).spawn(body).is_ok()
}

/// Answers the links of one kind. Further ones are closed while `links_max` are being answered.
pub(crate) fn answer(
    connector: &Connector,
    kind: LinkKind,
    name: &'static str,
    links_max: usize,
    serve: impl Fn(PeerStream) + Send + Sync + 'static,
) {
    let serve = Arc::new(serve);
    connector.on_accept(kind, move |stream| {
        // This handler and each answering thread hold one reference.
        if Arc::strong_count(&serve) <= links_max {
            let serve = Arc::clone(&serve);
            detach(name, move || serve(stream));
        }
    });
}

/// Finds out a node's release over a status link, which all releases have. Blocks.
pub(crate) fn release_at(connector: &Connector, address: &str) -> Option<Release> {
    let mut stream = link::dial(connector, address, LinkKind::Status).ok()?;
    let status = link::receive(&mut stream).ok()?;
    Some(match FeatureLevel(stream.peer.version) < FeatureLevel::V0_3 {
        true => Release::Base(stream.peer.node, Box::new(Answer::new(Contact::default(), &status))),
        false => Release::Current,
    })
}
