//! Classifies commands for routing and forwarding.

use trefoil_commands::{Flags, Group, RouteClass, Traits};

use crate::session::Session;
use crate::table::{Entry, Run};

/// The class of a command that decides how each role handles it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::worker) enum Kind {
    Write,
    Read,
    /// A read that a proxy sends to a follower. No command has this kind by itself.
    FollowerRead,
    /// SCAN, whose cursor chooses the shard or partition.
    Scan,
    /// WATCH.
    Watch,
    /// MULTI.
    Multi,
    /// EXEC, DISCARD.
    End,
    /// UNWATCH.
    Unwatch,
    /// Needs an answer from the leader (WAIT, WAITAOF, SESSION ROUTE).
    Asks,
    /// Concerns only this connection or this node.
    Local,
}

impl Kind {
    pub(in crate::worker) fn of(entry: &Entry) -> Kind {
        match entry.run {
            Run::Data(..) if entry.spec.flags.has(Flags::WRITE) => Kind::Write,
            Run::Data(..) if entry.spec.route == RouteClass::Scan => Kind::Scan,
            Run::Data(..) => Kind::Read,
            Run::Node(_) if entry.spec.flags.has(Flags::CATALOG) => Kind::Write,
            Run::Node(_) if entry.runs_script() => match entry.spec.flags.has(Flags::READONLY) {
                true => Kind::Read,
                false => Kind::Write,
            },
            Run::Node(_) => match entry.spec.route {
                RouteClass::Read => Kind::Read,
                RouteClass::Write => Kind::Write,
                RouteClass::Scan => Kind::Scan,
                RouteClass::Watch => Kind::Watch,
                RouteClass::Multi => Kind::Multi,
                RouteClass::Exec | RouteClass::Discard => Kind::End,
                RouteClass::Unwatch => Kind::Unwatch,
                RouteClass::CountsReplicas | RouteClass::FindsReplicas => Kind::Asks,
                RouteClass::ByFlags => Kind::Local,
            },
        }
    }
}

/// Whether a command acts on this node or this connection, and so cannot be part of a forwarded
/// transaction.
pub(in crate::worker) fn is_about_connection(entry: &Entry) -> bool {
    let (flags, group) = (entry.spec.flags, entry.spec.group);
    if flags.has(Flags::ADMIN) {
        return !flags.has(Flags::CATALOG) && entry.spec.route != RouteClass::Read;
    }
    match group {
        Group::Connection => flags.has(Flags::NOSCRIPT),
        Group::Pubsub => !flags.has(Flags::MAY_REPLICATE) && !entry.is_subcommand(),
        _ => entry.has(Traits::ABOUT_SESSION),
    }
}

/// Whether the queued transaction acts on this node or connection, and uses no data. Like its
/// commands, it then runs here in any role. A Sentinel changes a node's role with such a
/// transaction.
pub(super) fn is_node_transaction(session: &Session) -> bool {
    session.queue().is_some_and(|queue| {
        // Some forms of KEYSPACE ALTER write to the catalog.
        let is_local =
            |entry: &Entry| Kind::of(entry) == Kind::Local && entry.full_name != "keyspace|alter";
        queue.calls().all(|call| is_local(call.entry))
            && queue.calls().any(|call| is_about_connection(call.entry))
            && !queue.flags().has_any(Flags::WRITE | Flags::MAY_REPLICATE)
            && !session.is_watching()
    })
}

/// Whether a command accesses data and so needs a leader. Queueing it inside MULTI does not.
pub(in crate::worker) fn needs_leader(session: &Session, entry: &Entry) -> bool {
    match Kind::of(entry) {
        Kind::Write | Kind::Read | Kind::FollowerRead | Kind::Scan | Kind::Watch | Kind::Asks => {
            !session.queues(entry)
        }
        Kind::End if entry.is_exec() => {
            session.queue().is_some_and(|queue| !queue.is_broken()) && !is_node_transaction(session)
        }
        Kind::End | Kind::Multi | Kind::Unwatch | Kind::Local => false,
    }
}

/// Whether all that a command changes is in one record, which can hold its reply. MIGRATE changes
/// another server.
pub(super) fn is_recorded(entry: &Entry) -> bool {
    entry.runs_script()
        || entry.spec.flags.has(Flags::WRAPS)
        || (matches!(entry.run, Run::Data(..)) && !entry.has(Traits::EXTERNAL_EFFECTS))
}
