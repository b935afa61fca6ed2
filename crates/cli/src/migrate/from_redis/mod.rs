//! `trefoil migrate` from Redis or Valkey, for services that do not allow PSYNC (ADR 94).
//!
//! It only reads the source, with the commands of an ordinary client. Keyspace notifications keep
//! the copy recent, but nothing relies on them: the cutover compares all keys.

mod cutover;
mod mirror;
mod notifications;
mod report;
mod source;

pub(super) use cutover::{cut_over, on_opened};
pub(super) use mirror::Mirror;
pub(super) use report::report;
pub(super) use source::{Source, is_redis};
