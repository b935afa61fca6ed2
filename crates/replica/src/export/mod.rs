//! Copies outside the cluster: the source of backups, and the links to Redis servers.

pub mod fingerprint;
pub mod lost_record;
pub mod redis_links;
pub mod source;
pub mod state;
