//! The decisions of a sharded cluster: where new nodes go, which slots move, and what a node may do
//! with each slot. The replicated state is [`crate::state::Sharding`].
//!
//! A migration is atomic for clients:
//!
//! 1. Raft records `Begin`. The source copies the slots and then their log to the target, which
//!    stores them but does not serve them.
//! 2. The source freezes the slots, sends the rest of the log, and waits until the target's copy
//!    would survive a failover ([`ExportStep`]).
//! 3. The source asks Raft for `Commit`. It stays frozen until it has applied `Commit` or `Abort`.

mod assign;
mod export;
mod plan;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub use assign::{BY_NAME, Resident, choose_shard};
pub use export::ExportStep;
pub use plan::{Move, next_step, plan, waiting_for};
pub use table::{Access, Holdings, Phase, ShardLeader, SlotTable};
