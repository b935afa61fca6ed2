//! Keeps a node that follows a Redis server from serving that server, directly or through others.
//!
//! In a circle, each side's full sync empties the other's source. The other way to close a circle,
//! following one's own replica, is caught by its replication id when the link starts.

use std::io;

use trefoil_replica::export::redis_links::{LinkPhase, POSITION, Position};

use super::client;
use crate::context::Context;

/// Fails unless a replica that has the history `replica_id` is certain not to feed this node.
pub(crate) fn check_no_circle(context: &Context, replica_id: &[u8]) -> io::Result<()> {
    let replica = &context.replica;
    replica.notice_redis_source();
    if !replica.follows_redis() {
        return Ok(());
    }
    let is_streaming = replica.redis.status().phase() == LinkPhase::Streaming;
    let Some(source) = replica.redis_source().filter(|_| is_streaming) else {
        return Err(io::Error::other("this node's own link to its Redis source is not up"));
    };
    // The primaries of a cluster cannot be given REPLICAOF.
    if source.is_cluster {
        return Ok(());
    }
    let mut link = client::open(context, &(&source).into())?;
    if client::describe(&mut link)?.role == "master" {
        return Ok(());
    }
    // The source is a replica. A server that feeds it has its history, or has just lost it as a
    // replica.
    let info = client::info(&mut link, "replication")?.unwrap_or_default();
    let position = replica.redis_entry(POSITION).and_then(|bytes| Position::decode(&bytes));
    let ids = [client::field(&info, "master_replid"), position.as_ref().map(|it| &*it.id)];
    let is_related = ids.into_iter().flatten().any(|id| id.as_bytes() == replica_id);
    if client::field(&info, "master_link_status") == Some("up") && !is_related {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "this node follows {source}, so serving this replica could form a circle; run REPLICAOF \
         NO ONE on this node first"
    )))
}
