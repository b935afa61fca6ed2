//! Keeps users, functions, policies and the Redis source the same in all shards.
//!
//! Entries are last-writer-wins registers, so a leader simply sends all of them after a change. The
//! owner of slot 0 is the hub: it sends to every other shard, and they send only to it.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use trefoil_clock::{Epoch, Lsn, NodeId, ShardId, SortedMap};
use trefoil_store::catalog::Namespace;
use trefoil_store::record::{Effect, Note};
use trefoil_store::txn::merge_catalog_state;

use super::channel::Channel;
use super::context::{Gate, SlotContext};
use super::holdings::log_holdings;
use super::message::Message;
use super::wait::{Halt, IDLE_POLL_US, POLL_MAX_US, SECOND_US, failed};
use crate::export::redis_links::SOURCE;
use crate::peers::link::{Dial, Link, LinkDriver, Now};
use crate::replica::Replica;

const RETRY_AFTER_US: u64 = 250_000;
/// Short, because the shards are served one after another.
const TIMEOUT_US: u64 = 3 * SECOND_US;

/// Sends the shared catalog whenever it changes or a shard gets a new leader.
pub struct CatalogSender {
    context: Arc<SlotContext>,
    channel: Channel,
    /// The rest of the current round. The link, if there is one, belongs to the first.
    round: VecDeque<Update>,
    is_sending: bool,
    next_round_us: u64,
    /// For each shard, the epoch of the leader that has this version of the catalog.
    sent: SortedMap<ShardId, (Epoch, u64)>,
    retry_at_us: SortedMap<ShardId, u64>,
    deadline_us: u64,
}

#[derive(Clone, Copy)]
struct Update {
    shard: ShardId,
    leader: NodeId,
    epoch: Epoch,
    version: u64,
}

impl CatalogSender {
    /// Creates a sender that has sent nothing yet.
    #[must_use]
    pub fn new(context: Arc<SlotContext>) -> CatalogSender {
        CatalogSender {
            context,
            channel: Channel::new(Link::default()),
            round: VecDeque::new(),
            is_sending: false,
            next_round_us: 0,
            sent: SortedMap::new(),
            retry_at_us: SortedMap::new(),
            deadline_us: 0,
        }
    }

    /// Lists the shards that lack the current catalog.
    fn plan_round(&mut self, now_us: u64) {
        let Ok(table) = self.context.table() else { return };
        let (version, hub) = (shared_version(&self.context.replica), table.owner(0));
        for (&shard, leader) in &table.leaders {
            let Some(epoch) = leader.epoch else { continue };
            let is_target = shard != table.own && [shard, table.own].contains(&hub);
            let is_due = self.retry_at_us.get(&shard).is_none_or(|at_us| *at_us <= now_us);
            if is_target && is_due && self.sent.get(&shard) != Some(&(epoch, version)) {
                self.round.push_back(Update { shard, leader: leader.node, epoch, version });
            }
        }
    }

    fn send(&mut self, now: Now, to: NodeId) -> Result<(), Halt> {
        if !self.is_sending {
            connect(&self.context, now, &mut self.channel, to)?;
            self.channel.timeout_us = TIMEOUT_US;
            self.is_sending = true;
        }
        self.channel.ready(now.uptime_us)
    }
}

impl LinkDriver for CatalogSender {
    fn step(&mut self, now: Now) {
        let now_us = now.uptime_us;
        if self.round.is_empty() && self.next_round_us <= now_us {
            self.next_round_us = now_us + IDLE_POLL_US;
            self.plan_round(now_us);
        }
        let Some(&Update { shard, leader, epoch, version }) = self.round.front() else {
            self.deadline_us = self.next_round_us;
            return;
        };
        match self.send(now, leader) {
            Ok(()) => _ = self.sent.insert(shard, (epoch, version)),
            Err(Halt::Until(deadline_us)) => {
                self.deadline_us = deadline_us;
                return;
            }
            Err(Halt::Failed(error)) => {
                tracing::debug!("cannot send users and functions to shard {}: {error}", shard.0);
                self.retry_at_us.insert(shard, now_us + RETRY_AFTER_US);
            }
        }
        self.round.pop_front();
        self.channel.close();
        self.is_sending = false;
        self.next_round_us = now_us + IDLE_POLL_US;
        self.deadline_us = now_us;
    }

    fn deadline_us(&self) -> u64 {
        self.deadline_us
    }

    fn link(&mut self) -> &mut Link {
        &mut self.channel.link
    }

    fn is_finished(&self) -> bool {
        self.context.is_stopped()
    }
}

fn is_shared(namespace: Namespace, name: &[u8]) -> bool {
    Namespace::SHARED.contains(&namespace) || is_shared_source(namespace, name)
}

fn is_shared_source(namespace: Namespace, name: &[u8]) -> bool {
    namespace == Namespace::RedisSource && name.starts_with(SOURCE)
}

/// Changes with the shared entries, but not with the shard's own position in a Redis source.
fn shared_version(replica: &Replica) -> u64 {
    let (catalog, mut hasher) = (replica.keyspace.catalog(), DefaultHasher::new());
    Namespace::SHARED.iter().for_each(|it| hasher.write_u64(catalog.version(*it)));
    if replica.has_followed_redis() {
        let mut entries = Vec::new();
        catalog.encode_some(is_shared_source, &mut entries);
        hasher.write(&entries);
    }
    hasher.finish()
}

/// The shared entries at one point of the log.
pub(super) struct Draft {
    entries: Vec<u8>,
    role_generation: u64,
    /// The record that has to commit before the entries are sent.
    depends_on: Lsn,
}

impl Draft {
    fn of(replica: &Replica) -> Draft {
        let mut entries = Vec::new();
        replica.keyspace.catalog().encode_some(is_shared, &mut entries);
        // A failover must not undo a cutover that this shard has confirmed to the others.
        let depends_on = match replica.has_followed_redis() {
            true => replica.keyspace.sequencer().last_lsn(),
            false => Lsn::ZERO,
        };
        Draft { entries, role_generation: replica.replication.role_generation(), depends_on }
    }
}

/// Dials another shard's leader and queues the catalog, with which every link begins.
pub(super) fn connect(
    context: &SlotContext,
    now: Now,
    channel: &mut Channel,
    to: NodeId,
) -> Result<(), Halt> {
    let replica = &context.replica;
    let draft = match channel.draft.take() {
        Some(draft) => context.table().map(|_| draft)?,
        None => context.in_gate(now, Gate::Read, |_, _| Ok(Draft::of(replica)))?,
    };
    let released = replica.released_in(draft.role_generation, None);
    if released.ok_or_else(|| failed("this node's role has changed"))? < draft.depends_on {
        channel.draft = Some(draft);
        return Err(Halt::Until(now.uptime_us + POLL_MAX_US));
    }
    channel.link.dial(Dial::Shard(to));
    channel.call(Message::Catalog(replica.replication.cluster(), &draft.entries))
}

/// Merges another shard's catalog.
pub(super) fn merge(context: &SlotContext, now: Now, mut encoded: &[u8]) -> Result<(), Halt> {
    let entries = match (!encoded.is_empty()).then(|| Effect::decode(&mut encoded)) {
        None => None,
        Some(Ok(Effect::Note(Note::Catalog { entries })))
            if entries.iter().all(|entry| is_shared(entry.namespace, entry.name)) =>
        {
            Some(entries)
        }
        Some(_) => return Err(failed("malformed catalog")),
    };
    let keyspace = &context.replica.keyspace;
    context.in_gate(now, Gate::Catalog, |writer, table| {
        entries.into_iter().for_each(|entries| merge_catalog_state(keyspace, writer, entries));
        log_holdings(keyspace, writer, table);
        Ok(())
    })
}
