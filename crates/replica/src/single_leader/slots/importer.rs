//! The driver of an incoming shard link: it checks the dialer, merges its catalog, and runs the
//! migration that it may then begin.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::NodeId;
use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::Migration;
use trefoil_store::record::codec::{TABLES, Table};

use super::catalog;
use super::channel::Channel;
use super::context::SlotContext;
use super::import::Import;
use super::message::Message;
use super::wait::{Halt, SECOND_US, Timer, failed};
use crate::peers::link::{Link, LinkDriver, Now};

/// How long the sender's view of the cluster may be ahead of this node's.
const VIEW_TIMEOUT_US: u64 = 2 * SECOND_US;
const VIEW_MISMATCH: &str = "it does not match this node's view of the cluster";
/// How long a node that has just joined may take to learn the feature level.
const LEVEL_TIMEOUT_US: u64 = 5 * SECOND_US;

/// Serves one link that another shard's leader has opened.
pub struct Importer {
    context: Arc<SlotContext>,
    from: NodeId,
    channel: Channel,
    state: State,
    view_timer: Timer,
    deadline_us: u64,
}

enum State {
    /// Waits until the routing table shows the dialer as a shard's leader.
    CheckDialer,
    AwaitCatalog,
    AwaitBegin,
    /// Waits until this node has the dialer's feature level. It would otherwise refuse commands
    /// that clients already use on the moving slots.
    AwaitLevel {
        id: u64,
        tables: [Table; TABLES as usize],
    },
    /// Waits until the routing table shows the migration that the dialer has begun.
    CheckMigration {
        id: u64,
        tables: [Table; TABLES as usize],
    },
    Importing(Box<Import>),
    Finished,
}

impl Importer {
    /// Takes an authenticated connection from node `from`.
    #[must_use]
    pub fn accept(context: Arc<SlotContext>, from: NodeId) -> Importer {
        Importer {
            context,
            from,
            channel: Channel::new(Link::accepted()),
            state: State::CheckDialer,
            view_timer: Timer::default(),
            deadline_us: 0,
        }
    }

    fn advance(&mut self, now: Now) -> Result<(), Halt> {
        let (now_us, from) = (now.uptime_us, self.from);
        self.state = match &mut self.state {
            State::CheckDialer => {
                self.await_view(now_us, |table| {
                    table.leaders.values().any(|it| it.node == from).then_some(())
                })?;
                State::AwaitCatalog
            }
            State::AwaitCatalog => {
                let own = self.context.replica.replication.cluster();
                match self.channel.peek(now_us)? {
                    Message::Catalog(cluster, entries) if cluster == own => {
                        catalog::merge(&self.context, now, entries)?;
                    }
                    _ => return Err(failed("it does not belong to this cluster")),
                }
                self.channel.consume();
                self.channel.send(Message::Done)?;
                State::AwaitBegin
            }
            State::AwaitBegin => {
                self.channel.ready(now_us)?;
                match self.channel.peek(now_us) {
                    Ok(Message::Begin(id, tables)) => {
                        self.channel.consume();
                        State::AwaitLevel { id, tables }
                    }
                    Err(Halt::Until(deadline_us)) => return Err(Halt::Until(deadline_us)),
                    // The link ends here if it was only for the catalog.
                    Ok(_) | Err(Halt::Failed(_)) => State::Finished,
                }
            }
            &mut State::AwaitLevel { id, tables } => {
                self.await_level(now_us)?;
                State::CheckMigration { id, tables }
            }
            &mut State::CheckMigration { id, tables } => {
                let migration = self.await_view(now_us, |table| incoming(table, id, from))?;
                if self.context.last_import.fetch_max(id, SeqCst) >= id {
                    return Err(failed("the migration has already begun"));
                }
                State::Importing(Box::new(Import::new(&self.context.replica, migration, tables)))
            }
            State::Importing(import) => match import.step(&self.context, now, &mut self.channel)? {
                true => State::Finished,
                false => return Ok(()),
            },
            State::Finished => return Err(Halt::Until(u64::MAX)),
        };
        Ok(())
    }

    /// Gives up silently, because a missing report must not keep slots from moving.
    fn await_level(&mut self, now_us: u64) -> Result<(), Halt> {
        let has_level = self.context.replica.feature_level.has_level_of(self.from);
        match self.view_timer.wait_for(has_level, now_us, LEVEL_TIMEOUT_US, "") {
            Err(Halt::Failed(_)) => self.view_timer = Timer::default(),
            waiting => waiting?,
        }
        Ok(())
    }

    fn await_view<T>(
        &mut self,
        now_us: u64,
        find: impl FnOnce(&SlotTable) -> Option<T>,
    ) -> Result<T, Halt> {
        let found = self.context.table().ok().and_then(|table| find(&table));
        self.view_timer.wait_for(found.is_some(), now_us, VIEW_TIMEOUT_US, VIEW_MISMATCH)?;
        found.ok_or_else(|| failed(VIEW_MISMATCH))
    }
}

/// The running migration, if it has this id and leads from node `from` to this node's shard.
fn incoming(table: &SlotTable, id: u64, from: NodeId) -> Option<Migration> {
    let migration = table.migration.as_ref()?;
    let source = table.leaders.get(&migration.source.0)?;
    let is_expected = migration.id == id && migration.target.0 == table.own && source.node == from;
    is_expected.then(|| migration.clone())
}

impl LinkDriver for Importer {
    fn step(&mut self, now: Now) {
        self.deadline_us = now.uptime_us;
        match self.advance(now) {
            Ok(()) => {}
            Err(Halt::Until(deadline_us)) => self.deadline_us = deadline_us,
            Err(Halt::Failed(error)) => {
                tracing::debug!("the shard link from node {} has ended: {error}", self.from);
                self.state = State::Finished;
            }
        }
        if self.is_finished() {
            self.channel.close();
        }
    }

    fn deadline_us(&self) -> u64 {
        self.deadline_us
    }

    fn link(&mut self) -> &mut Link {
        &mut self.channel.link
    }

    fn is_finished(&self) -> bool {
        matches!(self.state, State::Finished)
    }
}
