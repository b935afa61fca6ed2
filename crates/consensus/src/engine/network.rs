//! openraft's RPCs over a transport that may lose, duplicate and reorder messages.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, select};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::oneshot;
use trefoil_clock::{NodeId, SortedMap, SortedSet};

use super::runtime::{Elapsed, Runtime};
use super::storage::Store;
use super::types::{self, RaftSnapshot, Types, Vote};
use crate::action::Action;
use crate::config::Quorum;
use crate::message::{Body, CallId, Message, Request, Response};

/// Transmissions of a request before the RPC fails.
const ATTEMPTS: u64 = 20;
/// A large request is given time to cross a link of this speed before it is retransmitted.
const BYTES_PER_MS: u64 = 1_000;

/// The RPCs in progress.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) last_seq: u64,
    pub(super) retransmit_ms: u64,
    /// How much the clock is slowed down. Retransmissions keep their pace, and go on for longer.
    pub(super) percent: u64,
    /// The voters, if the current round of heartbeats leaves the learners out. openraft always
    /// addresses all members, and ignores a heartbeat that fails.
    pub(super) heartbeats_only: Option<Quorum>,
    pub(super) outgoing: SortedMap<(NodeId, CallId), oneshot::Sender<Response>>,
    pub(super) incoming: SortedSet<(NodeId, CallId)>,
    pub(super) sends: Vec<Action>,
}

impl Calls {
    pub(super) fn send(&mut self, to: NodeId, call: CallId, body: Body) {
        self.sends.push(Action::Send { to, message: Message { call, body } });
    }
}

pub(super) struct Network(pub(super) Rc<RefCell<Calls>>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u128, (): &()) -> Client {
        Client { target: NodeId(target), calls: Rc::clone(&self.0), sends_heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: u128, (): &()) -> Client {
        Client { target: NodeId(target), calls: Rc::clone(&self.0), sends_heartbeats: true }
    }
}

pub(super) struct Client {
    target: NodeId,
    calls: Rc<RefCell<Calls>>,
    sends_heartbeats: bool,
}

impl Client {
    fn is_left_out(&self) -> bool {
        let only = &self.calls.borrow().heartbeats_only;
        self.sends_heartbeats && only.as_ref().is_some_and(|voters| !voters.contains(self.target))
    }

    async fn call(&self, vote: &Vote, request: Request) -> Option<Response> {
        let (sender, mut response) = oneshot::channel();
        let call = self.register(vote, sender);
        let Calls { retransmit_ms, percent, .. } = *self.calls.borrow();
        let wait_ms =
            (retransmit_ms * 100 / percent).max(1) + request.payload_bytes() as u64 / BYTES_PER_MS;
        for _ in 0..ATTEMPTS * percent / 100 {
            self.calls.borrow_mut().send(self.target, call, Body::Request(request.clone()));
            if let Ok(response) =
                Runtime::timeout(Duration::from_millis(wait_ms), &mut response).await
            {
                return response.ok();
            }
        }
        None
    }

    /// Stops retransmitting when openraft stops waiting. It would ignore a later response, and it
    /// sends no further heartbeat until this one returns.
    async fn call_within(
        &self,
        option: &RPCOption,
        vote: &Vote,
        request: Request,
    ) -> Option<Response> {
        Runtime::timeout(option.hard_ttl(), self.call(vote, request)).await.ok()?
    }

    fn register(&self, vote: &Vote, sender: oneshot::Sender<Response>) -> CallId {
        let mut calls = self.calls.borrow_mut();
        calls.last_seq = calls.last_seq.wrapping_add(1);
        let call = CallId { term: types::ballot(vote).term, seq: calls.last_seq };
        calls.outgoing.retain(|_, sender| !sender.is_closed());
        calls.outgoing.insert((self.target, call), sender);
        call
    }

    async fn request_vote(
        &self,
        option: &RPCOption,
        vote: &Vote,
        request: Request,
    ) -> RpcResult<VoteResponse<Types>> {
        match self.call_within(option, vote, request).await {
            Some(Response::Voted { vote, last, granted }) => {
                Ok(VoteResponse::new(types::pending_vote(vote), last.map(types::log_id), granted))
            }
            _ => Err(no_response().into()),
        }
    }
}

type RpcResult<T> = Result<T, RPCError<Types>>;

fn no_response() -> NetworkError<Types> {
    NetworkError::new(&Elapsed)
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        if self.is_left_out() {
            return Err(no_response().into());
        }
        let last = rpc.last_log_id();
        let prev = rpc.prev_log_id.map(types::position);
        let entries = rpc.entries.into_iter().map(types::entry).collect();
        let commit = rpc.leader_commit.map(types::position);
        let request = Request::Append { prev, entries, commit };
        let response = if self.sends_heartbeats {
            self.call_within(&option, &rpc.vote, request).await
        } else {
            self.call(&rpc.vote, request).await
        };
        match (response, rpc.prev_log_id) {
            (Some(Response::Done), _) => Ok(Ok(last)),
            (Some(Response::Conflict), Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Some(Response::HigherVote(vote)), _) => {
                Ok(Err(AppendError::HigherVote(types::pending_vote(vote))))
            }
            _ => Err(no_response().into()),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let last = rpc.last_log_id.map(types::position);
        let transfer = rpc.leadership_transfer_from.is_some();
        self.request_vote(&option, &rpc.vote, Request::Vote { last, transfer }).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let last = rpc.last_log_id.map(types::position);
        self.request_vote(&option, &rpc.vote, Request::PreVote { last }).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let request =
            Request::Snapshot(Box::new(types::snapshot(&snapshot.meta, snapshot.snapshot)));
        let response = match select(Box::pin(cancel), Box::pin(self.call(&vote, request))).await {
            Either::Left((closed, _)) => return Err(closed.into()),
            Either::Right((response, _)) => response,
        };
        match response {
            Some(Response::Done) => Ok(SnapshotResponse::new(vote)),
            Some(Response::HigherVote(higher)) if higher.term > types::ballot(&vote).term => {
                Ok(SnapshotResponse::new(types::pending_vote(higher)))
            }
            _ => Err(no_response().into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        let last = rpc.last_log_id().copied().map(types::position);
        let request = Request::Transfer { to: NodeId(*rpc.to_node_id()), last };
        self.call_within(&option, rpc.from_leader(), request)
            .await
            .map(|_| Ok(()))
            .ok_or_else(|| no_response().into())
    }
}

/// Passes a peer's request to openraft. Returns `None` if there is nothing to send back.
pub(super) async fn serve(
    raft: &openraft::Raft<Types, Store>,
    from: NodeId,
    call: CallId,
    request: Request,
) -> Option<Response> {
    let leader = Vote::new_committed(call.term.0, from.0);
    let candidacy =
        |last: Option<_>| VoteRequest::new(Vote::new(call.term.0, from.0), last.map(types::log_id));
    let voted = |response: VoteResponse<Types>| Response::Voted {
        vote: types::ballot(&response.vote),
        last: response.last_log_id.map(types::position),
        granted: response.vote_granted,
    };
    match request {
        Request::PreVote { last } => raft.pre_vote(candidacy(last)).await.ok().map(voted),
        Request::Vote { last, transfer } => {
            // The message does not name the leader that asked for the election. It is the only
            // leader of the previous term.
            let followed = raft.metrics().borrow_watched().vote;
            let is_successor = types::ballot(&followed).term.0.checked_add(1) == Some(call.term.0);
            let leadership_transfer_from = (transfer && is_successor).then_some(followed);
            let rpc = VoteRequest { leadership_transfer_from, ..candidacy(last) };
            raft.vote(rpc).await.ok().map(voted)
        }
        Request::Append { prev, entries, commit } => {
            let rpc = AppendEntriesRequest {
                vote: leader,
                prev_log_id: prev.map(types::log_id),
                entries: entries.into_iter().map(types::raft_entry).collect(),
                leader_commit: commit.map(types::log_id),
            };
            Some(match raft.append_entries(rpc).await.ok()? {
                Ok(_) => Response::Done,
                Err(AppendError::Conflict { .. }) => Response::Conflict,
                Err(AppendError::HigherVote(vote)) => Response::HigherVote(types::ballot(&vote)),
            })
        }
        Request::Snapshot(snapshot) => {
            // If the log conflicts with the snapshot, openraft truncates back to its commit index,
            // which can cut a committed membership and fail a debug assertion. An empty append
            // first cuts the log at the conflict only.
            let probe = AppendEntriesRequest {
                vote: leader,
                prev_log_id: Some(types::log_id(snapshot.position())),
                entries: Vec::new(),
                leader_commit: None,
            };
            let _conflict = raft.append_entries(probe).await.ok()?;
            let install = raft.install_full_snapshot(leader, types::raft_snapshot(*snapshot));
            let vote = Box::pin(install).await.ok()?.vote;
            Some(if vote == leader {
                Response::Done
            } else {
                Response::HigherVote(types::ballot(&vote))
            })
        }
        Request::Transfer { to, last } => {
            let rpc = TransferLeaderRequest::new(leader, to.0, last.map(types::log_id));
            Box::pin(raft.handle_transfer_leader(rpc)).await.ok().map(|_| Response::Done)
        }
    }
}
