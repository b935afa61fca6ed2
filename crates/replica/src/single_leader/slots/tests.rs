//! Two shards of one node each, joined by an in-memory link. The test is their control plane.

use std::sync::Arc;

use trefoil_clock::{ClusterId, Epoch, Identity, NodeId, ShardId};
use trefoil_cluster::control::{ControlView, Request};
use trefoil_cluster::sharding::next_step;
use trefoil_cluster::state::{
    Addresses, Command, ControlState, FIRST_SHARD, GROUP_SLOTS, KeyspacePolicy, Member, MemberKind,
    Migration, ShardCommand, SlotSet,
};
use trefoil_config::settings::{Fsync, Settings};
use trefoil_log::{FaultDisk, WriterOptions};
use trefoil_store::KeyHasher;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::Effect;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::{change_catalog, import_effects};

use super::context::Gate;
use super::{Exporter, Importer, SlotContext};
use crate::exclusive::GateHandle;
use crate::feed::change_slots::{Cursor, Part, Slot};
use crate::host::NoHost;
use crate::peers::link::{Dial, Link, LinkDriver, Now};
use crate::replica::Replica;
use crate::single_leader::replication::Role;
use crate::storage::recovery::{StartOptions, start};
use crate::storage::wal::{LogDriver, LogQueue};

const KEYS: u64 = 2_000;

struct Shard {
    id: ShardId,
    replica: Arc<Replica>,
    context: Arc<SlotContext>,
    disk: FaultDisk,
    log: LogDriver<FaultDisk>,
}

impl Shard {
    fn new(id: ShardId) -> Shard {
        let identity = Identity { node: NodeId(id.0.into()), cluster: ClusterId(1) };
        let log = WriterOptions { segment_bytes: 1 << 20, ..WriterOptions::default() };
        let options = StartOptions { identity, hasher: KeyHasher::new(7), tallies: 2, log };
        let disk = FaultDisk::new();
        let started = start(disk.clone(), options).expect("an empty disk");
        let queue = Arc::new(LogQueue::new(Fsync::No, started.keyspace.sequencer().last_lsn()));
        let (epoch, history) = (started.report.epoch, (identity, started.report.epochs));
        let log = LogDriver::new(Arc::clone(&queue), started.writer, epoch, Box::new(|_| {}));
        let (settings, host) = (Settings::default(), Box::new(NoHost));
        let replica = Arc::new(Replica::new(started.keyspace, queue, history, 1, settings, host));
        replica.replication.set_role(Role::Leading);
        Shard { id, context: SlotContext::new(Arc::clone(&replica)), replica, disk, log }
    }

    fn member(&self) -> Member {
        let addresses = Addresses {
            peers: format!("127.0.0.1:{}", 9_000 + self.id.0).parse().expect("an address"),
            client_host: "127.0.0.1".into(),
            client_port: 1,
            client_tls_port: 0,
        };
        let (node, kind) = (NodeId(self.id.0.into()), MemberKind::Data);
        Member { node, generation: 1, kind, addresses, location: Default::default() }
    }

    fn publish(&self, state: &ControlState) {
        self.replica.sharding.set_state(state, self.id);
        self.replica.control_plane.set_view(Arc::new(ControlView {
            own: NodeId(self.id.0.into()),
            shard: self.id,
            state: state.clone(),
            raft_leader: None,
            term: Default::default(),
            index: Default::default(),
            voters: Default::default(),
            learners: Default::default(),
            awaits_vote: false,
            silent_ms: Default::default(),
            stage: None,
            damped_until_ms: None,
            stranded: Vec::new(),
            lease_until_ms: u64::MAX,
            delays: trefoil_cluster::state::Delays::default(),
        }));
    }
}

struct Cluster {
    state: ControlState,
    migration: Migration,
    source: Shard,
    target: Shard,
    exporter: Exporter<FaultDisk>,
    importer: Option<Importer>,
    now: Now,
    /// The bytes that the link moves in each direction per turn.
    bandwidth: usize,
    outcomes: Vec<ShardCommand>,
}

impl Cluster {
    /// The source has `KEYS` keys, and the first migration has begun.
    fn new() -> Cluster {
        let (source, target) = (Shard::new(FIRST_SHARD), Shard::new(ShardId(FIRST_SHARD.0 + 1)));
        let (mut state, policy) = (ControlState::new(ClusterId(1)), KeyspacePolicy::alone());
        for command in [
            Command::Found { member: source.member(), shard: source.id, epoch: Epoch(1), policy },
            Command::Shards(ShardCommand::Add { shard: target.id, size: 1 }),
            Command::JoinShard(target.member(), target.id),
            Command::Shards(ShardCommand::StartRebalance),
        ] {
            state.apply(&command).expect("a valid command");
        }
        let begin = next_step(&state).expect("slots have to move");
        state.apply(&Command::Shards(begin)).expect("the planned move");
        source.publish(&state);
        target.publish(&state);
        let cluster = Cluster {
            migration: state.sharding.migration.clone().expect("it has begun"),
            exporter: Exporter::new(Arc::clone(&source.context), source.disk.clone()),
            state,
            source,
            target,
            importer: None,
            now: Now { uptime_us: 0, wall_ms: 1_700_000_000_000 },
            bandwidth: 100,
            outcomes: Vec::new(),
        };
        (0..KEYS).for_each(|key| _ = cluster.write(key));
        cluster
    }

    /// Writes a key on the source, as a command would. Returns false if it would have to wait.
    fn write(&self, key: u64) -> bool {
        let (keyspace, key) = (&self.source.replica.keyspace, &key.to_le_bytes());
        let (value, deadline, item, mut effect) = (b"value", None, None, Vec::new());
        Effect::PutString { table: 0, key, value, deadline, raw: false, creates: true, item }
            .encode(&mut effect);
        let written = self.source.context.in_gate(self.now, Gate::Write, |writer, table| {
            let tables = std::array::from_fn(|table| table as u8);
            Ok(table.serves(slot_of(key))
                && import_effects(keyspace, writer, &tables, &(0..u16::MAX), &effect).is_ok())
        });
        written.unwrap_or(false)
    }

    fn is_moving(&self, key: u64) -> bool {
        self.migration.groups.contains(&(slot_of(&key.to_le_bytes()) / GROUP_SLOTS))
    }

    fn turn(&mut self) {
        self.now.uptime_us += 1_000;
        self.exporter.step(self.now);
        if let Some(dial) = self.exporter.link().take_dial() {
            assert_eq!(dial, Dial::Shard(self.target.member().node));
            let context = Arc::clone(&self.target.context);
            self.importer = Some(Importer::accept(context, self.source.member().node));
            self.exporter.link().on_connected();
        }
        if let Some(importer) = &mut self.importer {
            importer.step(self.now);
            transmit(self.exporter.link(), importer.link(), self.bandwidth);
            transmit(importer.link(), self.exporter.link(), self.bandwidth);
        }
        for shard in [&mut self.source, &mut self.target] {
            shard.log.turn().expect("a healthy disk");
            let Some(queued) = shard.replica.control_plane.requests.take() else { continue };
            let Request::Shards(outcome) = queued.request else { panic!("another request") };
            if self.state.apply(&Command::Shards(outcome.clone())).is_ok() {
                self.outcomes.push(outcome);
            }
        }
        self.source.publish(&self.state);
        self.target.publish(&self.state);
    }

    fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        for _ in 0..100_000 {
            if is_done(self) {
                return;
            }
            self.turn();
        }
        panic!("no progress; the outcomes are {:?}", self.outcomes);
    }

    fn key_counts(&self) -> [u64; 2] {
        [&self.source, &self.target].map(|shard| shard.replica.keyspace.len(0))
    }
}

fn transmit(from: &mut Link, to: &mut Link, bytes_max: usize) {
    if to.wants_input() {
        let count = from.unsent().len().min(bytes_max);
        to.feed(&from.unsent()[..count]);
        from.on_sent(count);
    }
}

#[test]
fn a_migration_moves_old_and_concurrent_writes_and_purges_only_those() {
    let mut cluster = Cluster::new();
    let mut keys: Vec<u64> = (0..KEYS).collect();
    let concurrent: Vec<u64> =
        (KEYS..).filter(|key| cluster.is_moving(*key)).take(50_000).collect();
    for (turn, key) in concurrent.into_iter().enumerate() {
        keys.extend((turn % 10 == 0 && cluster.write(key)).then_some(key));
        cluster.turn();
        if !cluster.outcomes.is_empty() {
            break;
        }
    }
    assert_eq!(cluster.outcomes, [ShardCommand::Commit(cluster.migration.id)]);
    assert!(keys.len() as u64 > KEYS + 1);
    let moved = keys.iter().filter(|key| cluster.is_moving(**key)).count() as u64;
    (0..1_000).for_each(|_| cluster.turn());
    assert_eq!(cluster.key_counts(), [keys.len() as u64 - moved, moved]);
    assert!(cluster.importer.is_some_and(|importer| importer.is_finished()));
}

#[test]
fn a_silent_target_aborts_the_migration_and_the_source_keeps_its_keys() {
    let mut cluster = Cluster::new();
    cluster.run_until(|cluster| cluster.key_counts()[1] > 0);
    cluster.bandwidth = 0;
    cluster.run_until(|cluster| !cluster.outcomes.is_empty());
    let reason = "the other leader is not responding".into();
    assert_eq!(cluster.outcomes, [ShardCommand::Abort(cluster.migration.id, reason)]);
    (0..1_000).for_each(|_| cluster.turn());
    assert_eq!(cluster.key_counts()[0], KEYS);
}

#[test]
fn stepping_down_releases_the_claim_of_a_freeze_that_waits_for_a_command() {
    let mut cluster = Cluster::new();
    let (replica, mut worker) = (Arc::clone(&cluster.source.replica), GateHandle::new(0));
    let is_gate_claimed = || replica.exclusive.visit(|| ()).0.is_none();
    worker.begin(&replica.exclusive);
    cluster.run_until(|_| is_gate_claimed());
    (0..100).for_each(|_| cluster.turn());
    assert!(is_gate_claimed() && replica.sharding.table().is_some_and(|it| !it.is_holding()));
    replica.replication.set_role(Role::Loading);
    cluster.turn();
    assert!(!is_gate_claimed() && !cluster.exporter.link().is_open());
}

#[test]
fn a_new_feed_slot_keeps_its_shard_at_once() {
    let Cluster { source: Shard { replica, context, .. }, now, .. } = Cluster::new();
    assert!(!replica.has_unread_changes());
    let cursor = Cursor { slot: None, copied: 0, parts: vec![Part::at_start(0, SlotSet::ALL)] };
    let slot = Slot {
        name: "s".into(),
        id: 1,
        pattern: None,
        into: None,
        cursor,
        owner: None,
        quiet_since: None,
    };
    let created = context.in_gate(now, Gate::Write, |writer, _| {
        Ok(change_catalog(&replica.keyspace, writer, Namespace::Changes, &[slot.creation()]))
    });
    assert!(created.is_ok() && replica.has_unread_changes());
}
