//! The background work of a shard's leader, as three [`crate::peers::link::LinkDriver`]s.
//!
//! * The [`Exporter`] sends slots to another shard, and deletes the keys that have moved away.
//! * The [`CatalogSender`] keeps users, functions and policies the same in all shards.
//! * An [`Importer`] serves one link that either of them has opened on another shard's leader.
//!
//! The protocol and the routing table are in [`trefoil_cluster::sharding`], and the messages in
//! `message.rs`. A driver that cannot continue keeps its state, returns a `Halt`, and tries the
//! same action again at its next step.

mod catalog;
mod channel;
mod context;
mod export;
mod exporter;
mod holdings;
mod import;
mod importer;
mod message;
mod purge;
#[cfg(test)]
mod tests;
mod transfer;
mod wait;

pub use catalog::CatalogSender;
pub use context::SlotContext;
pub use exporter::Exporter;
pub(crate) use holdings::{HOLDINGS, SOURCE, decode_holdings, decode_source};
pub use holdings::{has_logged_holdings, holdings_change, stored_holdings};
pub use importer::Importer;
