//! The threads on which nodes exchange feature level and clock reports.
//!
//! Each poll and each answer has its own thread, so that an unreachable peer delays no other.

use std::sync::Arc;

use trefoil_replica::threads;
use trefoil_transport::{Connector, LinkKind, PeerStream};

/// Runs `body` on a new thread, and returns whether that could be started.
pub(crate) fn detach(name: &str, body: impl FnOnce() + Send + 'static) -> bool {
    threads::spawn(name, body).is_ok()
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
