//! `trefoil proxy`: a node without data that is not a member of its cluster (docs/proxy.md).
//!
//! A proxy has a follower's role and an empty keyspace, so its workers forward with the same code
//! as any follower. The [`Watcher`] takes the place of replication and the control plane. It turns
//! the nodes' [`Report`]s into the leader link, slot table, epochs and users that forwarding reads.
//! In a leaderless cluster, it chooses one node to take the leader's place.

mod key_counts;
mod link;
mod members;
mod report;
mod requester;
mod responder;
mod settings;
mod tracker;
mod users;
mod watcher;

pub use link::{Action, LinkEnd, frame};
pub use report::Report;
pub use requester::Requester;
pub use responder::Responder;
pub use settings::{configure, has_parameter, refuse_on_node};
pub use tracker::{Contact, Seeds};
pub use watcher::Watcher;
