//! Routing: decides where a command runs.
//!
//! [`Router::route`] takes the [`Steps`] of this kind of node. They ask, in this order, which
//! region is the home of the keys ([`homes`]), which shard owns them ([`slots`]), what the node's
//! role allows ([`leader`], [`follower`]), and which member must run the command ([`merging`]). It
//! writes no reply and sends nothing; [`apply`] does that with its answer. The only session state
//! that it changes is that of watches, transactions, homes and timeouts.
//!
//! Invariants: only a leader changes data. Replies keep the order of the commands, so after a
//! forwarded command, later ones are forwarded too or wait.

mod apply;
mod barrier_wait;
mod feature_level;
mod follower;
mod follower_read;
mod history;
mod homes;
mod kind;
mod leader;
mod merging;
mod migration;
mod peer;
mod pipeline;
mod probe_batch;
mod proxy;
mod read_stream;
mod redis_source;
mod script_runners;
mod slots;
mod state;
mod transaction;

use std::borrow::Cow;
use std::sync::Arc;

use trefoil_clock::{NodeId, RegionId, Shards};
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replication::leaderless::Term;
use trefoil_wire::Args;
use trefoil_wire::refusal::{ErrorReply, Refusal};

use crate::fan_out::Part;
use crate::session::{Restrictions, Session};
use crate::table::Entry;
pub(crate) use barrier_wait::BarrierWait;
pub use follower_read::ReadRoute;
pub(super) use kind::{Kind, is_about_connection, needs_leader};
pub use merging::ZoneStep;
pub(super) use merging::{check_edit, partitions_of, withdraw_if_deposed};

pub(super) use migration::restores_for_migration;
pub use peer::NOT_DONE;
pub use state::Router;
pub(super) use state::RoutingState;
use state::Steps;

/// Where a command runs, or why it does not.
enum Route {
    Local(Scope),
    Forward(Target),
    /// Its parts run on several nodes.
    Split(Vec<Part>),
    /// It is routed again later.
    Wait,
    /// It fails with a MOVED or CROSSSLOT error. As in Redis Cluster, EXEC gets that error
    /// unchanged.
    Redirect(Cow<'static, str>),
    /// It fails with this error. EXEC also discards its transaction.
    Refuse(ErrorReply),
    /// EXEC returns nil, because its watches were lost.
    AbortWatched,
    /// The node that has forwarded it must send it, and all later commands, to another node.
    Dismiss,
    /// The same, because another shard, region or cluster owns the keys.
    DismissToOwner,
}

const LOCAL: Route = Route::Local(Scope { partitions: None, term: None });

/// The replicas that must confirm a local command in leaderless mode.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Scope {
    /// The partitions that it uses, or `None` for all that this node stores.
    partitions: Option<Shards>,
    /// Set if it is conditional, and this node is the primary.
    term: Option<Term>,
}

/// The node that a command is forwarded to.
struct Target {
    node: NodeId,
    /// Its address, if it is a replica or a shard's leader.
    endpoint: Option<Arc<Endpoint>>,
    /// Its region, if that is the home of the keys.
    home: Option<RegionId>,
    /// How to treat the command on the way, which can differ from its own kind.
    kind: Kind,
}

impl Target {
    fn new(node: NodeId, kind: Kind) -> Target {
        Target { node, endpoint: None, home: None, kind }
    }
}

/// A command, and its place in the session.
#[derive(Clone, Copy)]
struct Command<'a> {
    entry: &'static Entry,
    args: Args<'a>,
    kind: Kind,
    /// It will only be queued, inside MULTI.
    is_queued: bool,
    /// Earlier commands have been forwarded and not answered.
    follows_forwarded: bool,
    /// The node that the session should keep using, if several could run the command.
    preferred: Option<NodeId>,
}

impl<'a> Command<'a> {
    fn new(session: &Session, entry: &'static Entry, args: Args<'a>) -> Command<'a> {
        Command {
            entry,
            args,
            kind: Kind::of(entry),
            is_queued: session.queues(entry),
            follows_forwarded: session.restrictions.has(Restrictions::IN_FLIGHT),
            preferred: session.freshness.as_ref().and_then(|freshness| freshness.at),
        }
    }

    fn is_exec(&self) -> bool {
        self.entry.is_exec()
    }
}

impl Route {
    fn refuse(error: impl Into<ErrorReply>) -> Route {
        Route::Refuse(error.into())
    }

    fn moved(slot: u16, host: &str, port: u16) -> Route {
        Route::Redirect(format!("MOVED {slot} {host}:{port}").into())
    }

    fn to_endpoint(endpoint: Arc<Endpoint>, kind: Kind) -> Route {
        Route::Forward(Target { node: endpoint.node, endpoint: Some(endpoint), home: None, kind })
    }
}

impl Router<'_> {
    /// Decides where a command runs.
    fn route(&mut self, session: &mut Session, command: Command<'_>) -> Route {
        let elsewhere = match self.state.steps {
            Steps::SingleLeader => self.route_by_slot(session, command),
            Steps::Merging => self.route_by_home(session, command),
            Steps::Proxy => self
                .route_by_home(session, command)
                .or_else(|| self.route_on_proxy(session, command))
                .or_else(|| self.route_by_slot(session, command)),
            Steps::Witness => Some(leader::route_idle(session, command, Refusal::Witness)),
        };
        elsewhere.unwrap_or_else(|| self.route_by_role(session, command))
    }

    /// Routes a command that this node's shard or region handles.
    fn route_by_role(&mut self, session: &mut Session, command: Command<'_>) -> Route {
        let role = self.replica.replication.role();
        if role != Role::Leading && self.ends_wait(session, command) {
            return Route::refuse(Refusal::UnblockedByRoleChange);
        }
        if role != Role::Leading && !self.select_leader_stream(session, command) {
            return Route::Wait;
        }
        match role {
            Role::Leading => {
                let route = match self.state.steps {
                    Steps::Merging => self.route_to_member(session, command),
                    _ => LOCAL,
                };
                match route {
                    Route::Local(_) => self.leader_obstacle(session, command).unwrap_or(route),
                    // The target would not know that the transaction was watching keys.
                    Route::Forward(_)
                        if command.is_exec()
                            && session
                                .has_lost_watch(self.replica.replication.role_generation()) =>
                    {
                        Route::AbortWatched
                    }
                    route => route,
                }
            }
            Role::Following => self.route_following(session, command),
            Role::Loading if self.replica.replication.leader().is_some() => {
                self.route_following(session, command)
            }
            Role::Loading => leader::route_idle(session, command, Refusal::Loading),
            Role::Recovering => leader::route_idle(session, command, Refusal::Recovering),
            Role::Deposed if self.replica.topology().is_managed() => {
                self.route_without_leader(session, command)
            }
            Role::Deposed => leader::route_idle(session, command, Refusal::Deposed),
        }
    }

    /// Whether a role change ends a WAIT or WAITAOF. It is forwarded only if the new leader
    /// certainly has the awaited record.
    fn ends_wait(&self, session: &mut Session, command: Command<'_>) -> bool {
        let waiting = session.waiting.take_if(|_| command.kind == Kind::Asks);
        waiting
            .is_some_and(|it| it.target > self.replica.replication.final_commit(it.role_generation))
    }
}
