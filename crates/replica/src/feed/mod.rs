//! What subscribers receive: the changes feed, keyspace notifications and pub/sub messages.

pub mod change_slots;
pub mod changes;
pub mod notify;
pub mod outbox;
