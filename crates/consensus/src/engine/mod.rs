//! One running openraft instance, with its executor, storage and network.
//!
//! This is the only module that names openraft's types. Its methods queue work, which happens in
//! [`Engine::run`].

mod clock;
mod executor;
mod log;
mod network;
mod runtime;
mod storage;
mod types;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{EntryPayload, RaftMetrics, SnapshotPolicy, StepDownPolicy};
use trefoil_clock::NodeId;

use self::clock::SlowClock;
use self::executor::Executor;
use self::network::{Calls, Network};
use self::storage::Store;
use self::types::{Command, Types};
use crate::action::Action;
use crate::config::{Config, Quorum};
use crate::entry::Index;
use crate::message::{Body, CallId, Request, Response};
use crate::options::Options;

pub(crate) use self::log::Log;

/// Requests that may wait for a stalled disk. Further ones are dropped.
const INCOMING_MAX: usize = 256;
const APPEND_ENTRIES_MAX: u64 = 64;

/// A local request to openraft.
pub(crate) enum Input {
    Campaign,
    /// Send a heartbeat to these voters, or else to all members.
    Heartbeat {
        only: Option<Quorum>,
    },
    Propose(Vec<u8>),
    Reconfigure(Config),
    Transfer(NodeId),
    /// Adopt the log's new snapshot and drop the entries that it covers.
    Compacted,
}

pub(crate) struct Engine {
    executor: Executor,
    clock: SlowClock,
    raft: Rc<openraft::Raft<Types, Store>>,
    metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    store: Store,
    calls: Rc<RefCell<Calls>>,
}

impl Engine {
    /// Starts a follower on a log that is fully synced.
    pub(crate) fn start(now_ms: u64, options: &Options, log: &Rc<RefCell<Log>>) -> Engine {
        log.borrow_mut().is_elected = false;
        let store = Store(Rc::clone(log));
        let calls = Calls {
            last_seq: options.seed,
            retransmit_ms: options.heartbeat_ms,
            percent: 100,
            ..Calls::default()
        };
        let calls = Rc::new(RefCell::new(calls));
        let network = Network(Rc::clone(&calls));
        let config = Arc::new(settings(options));
        let raft =
            openraft::Raft::new(options.node.0, config, network, store.clone(), store.clone());
        let mut executor = Executor::default();
        let raft = executor.block_on(now_ms, raft).expect("a checked log can be loaded");
        Engine {
            executor,
            clock: SlowClock::new(now_ms),
            metrics: raft.metrics(),
            raft: Rc::new(raft),
            store,
            calls,
        }
    }

    /// The outcome shows in the log: openraft appends nothing for a request that it rejects.
    pub(crate) fn submit(&mut self, input: Input) {
        if let Input::Heartbeat { only } = &input {
            self.calls.borrow_mut().heartbeats_only.clone_from(only);
        }
        let raft = Rc::clone(&self.raft);
        self.executor.spawn(async move {
            match input {
                Input::Campaign => drop(raft.trigger().elect(true).await),
                Input::Heartbeat { .. } => drop(raft.trigger().heartbeat().await),
                Input::Propose(bytes) => drop(raft.client_write_ff(Command(bytes), None).await),
                Input::Reconfigure(config) => {
                    let membership = types::membership(&config);
                    drop(
                        Box::pin(raft.append_membership(membership, EntryPayload::Blank, [])).await,
                    );
                }
                Input::Transfer(to) => drop(raft.trigger().transfer_leader(to.0).await),
                Input::Compacted => drop(raft.trigger().snapshot().await),
            }
        });
    }

    pub(crate) fn on_request(&mut self, from: NodeId, call: CallId, request: Request) {
        let incoming = &mut self.calls.borrow_mut().incoming;
        if incoming.len() >= INCOMING_MAX || !incoming.insert((from, call)) {
            return;
        }
        let raft = Rc::clone(&self.raft);
        let calls = Rc::clone(&self.calls);
        // openraft acknowledges a snapshot at once if it has the same entries, even unsynced ones.
        let store = matches!(request, Request::Snapshot(_)).then(|| self.store.clone());
        self.executor.spawn(async move {
            let mut response = network::serve(&raft, from, call, request).await;
            if let Some(store) = store.filter(|store| !store.0.borrow().is_synced()) {
                response = store.sync().await.ok().and(response);
            }
            let mut calls = calls.borrow_mut();
            calls.incoming.remove(&(from, call));
            if let Some(response) = response {
                calls.send(from, call, Body::Response(response));
            }
        });
    }

    pub(crate) fn on_response(&mut self, from: NodeId, call: CallId, response: Response) {
        if let Some(caller) = self.calls.borrow_mut().outgoing.remove(&(from, call)) {
            // The caller is gone if it has timed out.
            let _ = caller.send(response);
        }
    }

    /// Runs openraft until it waits for a message, a timer or the disk. From now on, its timeouts
    /// take `percent` / 100 times as long.
    pub(crate) fn run(&mut self, now_ms: u64, percent: u64, out: &mut Vec<Action>) {
        self.calls.borrow_mut().percent = percent;
        if self.executor.run(self.clock.advance(now_ms, percent)) {
            out.append(&mut self.calls.borrow_mut().sends);
            if let Err(fatal) = &self.metrics.borrow_watched().running_state {
                panic!("openraft stopped, although its storage never fails: {fatal}");
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.executor.deadline().map(|slow_ms| self.clock.real_ms(slow_ms))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.metrics.borrow_watched().state.is_leader()
    }

    /// The sequence number of the latest request.
    pub(crate) fn last_seq(&self) -> u64 {
        self.calls.borrow().last_seq
    }

    /// The leader's match index for `node`.
    pub(crate) fn matched(&self, node: NodeId) -> Index {
        let metrics = self.metrics.borrow_watched();
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&node.0)?);
        Index(matched.map_or(0, |id| id.index))
    }
}

/// openraft's timers are off, because they tie the heartbeat timeout to the heartbeat interval.
/// Without them, the three times below only serve as the leader stickiness period, the vote timeout
/// and the heartbeat timeout. They have to be strictly ordered.
fn settings(options: &Options) -> openraft::Config {
    let config = openraft::Config {
        enable_tick: false,
        enable_elect: false,
        election_timeout_max: options.election_min_ms - 1,
        election_timeout_min: options.election_min_ms - 2,
        heartbeat_interval: options.election_min_ms - 3,
        backoff: Some(format!("{}ms", options.heartbeat_ms)),
        max_payload_entries: APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.tail_entries,
        removed_leader_step_down: StepDownPolicy::Never,
        // A learner may join again with an empty log.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    };
    config.validate().expect("the timeouts are ordered")
}
