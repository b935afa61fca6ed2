//! openraft's log store and state machine, both backed by [`Log`].

use std::cell::RefCell;
use std::io;
use std::ops::RangeBounds;
use std::rc::Rc;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftSnapshotBuilder, StoredMembership};
use tokio::sync::oneshot;

use super::log::Log;
use super::types::{self, LogId, RaftEntry, RaftSnapshot, Types, Vote};
use crate::entry::{Entry, HardState, Index, Snapshot};

#[derive(Clone)]
pub(super) struct Store(pub(super) Rc<RefCell<Log>>);

impl Store {
    /// Waits until all changes made so far are durable.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        self.0.borrow_mut().after_sync(move || {
            // The receiver is gone if the engine has stopped.
            let _ = sender.send(());
        });
        synced.await.map_err(io::Error::other)
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<RaftEntry>> {
        let log = self.0.borrow();
        Ok(log.entries.range(range).map(|(_, entry)| types::raft_entry(entry.clone())).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let log = self.0.borrow();
        let vote = log.hard.vote.map(|node| Vote::new(log.hard.term.0, node.0));
        Ok(vote.map(|vote| Vote { committed: log.is_elected, ..vote }))
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.0.borrow();
        let last = log.entries.values().next_back().map(Entry::position).or(log.purged);
        Ok(LogState {
            last_purged_log_id: log.purged.map(types::log_id),
            last_log_id: last.map(types::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Store {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let ballot = types::ballot(vote);
        let hard = HardState { term: ballot.term, vote: Some(ballot.node) };
        self.0.borrow_mut().is_elected = vote.committed;
        if self.0.borrow().hard != hard {
            self.0.borrow_mut().set_hard(hard);
        }
        // openraft also takes the return to mean that all earlier appends are durable.
        if self.0.borrow().is_synced() { Ok(()) } else { self.sync().await }
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry>,
    {
        let mut log = self.0.borrow_mut();
        entries.into_iter().for_each(|entry| log.append(types::entry(entry)));
        log.after_sync(move || flushed.io_completed(Ok(())));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.0.borrow_mut().truncate(Index(last.next_index()));
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let mut log = self.0.borrow_mut();
        log.entries = log.entries.split_off(&(last.index + 1));
        log.purged = Some(types::position(last));
        Ok(())
    }
}

impl RaftStateMachine<Types> for Store {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Built;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        let log = self.0.borrow();
        let membership = log.applied_config.as_ref().map(|(at, config)| {
            StoredMembership::new(Some(types::log_id(*at)), types::membership(config))
        });
        Ok((log.applied.map(types::log_id), membership.unwrap_or_default()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.0.borrow_mut().apply(types::entry(entry));
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    /// Only the caller can encode its state, so this extends the caller's last snapshot over
    /// entries without commands, and no further.
    async fn get_snapshot_builder(&mut self) -> Built {
        let mut log = self.0.borrow_mut();
        let snapshot = log.snapshot.as_ref();
        if !log.is_snapshot_outdated && snapshot.is_none_or(|it| Some(it.position()) < log.applied)
        {
            let data = snapshot.map(|it| it.data.clone()).unwrap_or_default();
            log.compact(data);
        }
        Built(log.snapshot.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: Vec<u8>,
    ) -> io::Result<()> {
        self.0.borrow_mut().install(types::snapshot(meta, data));
        self.sync().await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.0.borrow().snapshot.clone().map(types::raft_snapshot))
    }
}

/// A snapshot builder whose work is already done.
pub(super) struct Built(Option<Snapshot>);

impl RaftSnapshotBuilder<Types> for Built {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        self.0.take().map(types::raft_snapshot).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::testing::log::{StoreBuilder, Suite};
    use openraft::{AsyncRuntime, StorageError};

    use super::super::executor;
    use super::super::runtime::Runtime;
    use super::*;
    use crate::action::Ticket;

    /// Builds stores whose writes are synced every 10 ms.
    struct Builder;

    impl StoreBuilder<Types, Store, Store> for Builder {
        async fn build(&self) -> Result<((), Store, Store), StorageError<Types>> {
            let store = Store(Rc::default());
            let log = Rc::clone(&store.0);
            executor::spawn(async move {
                while Rc::strong_count(&log) > 1 {
                    log.borrow_mut().drain(&mut Vec::new());
                    log.borrow_mut().on_persisted(Ticket(u64::MAX));
                    Runtime::sleep(Duration::from_millis(10)).await;
                }
            });
            Ok(((), store.clone(), store))
        }
    }

    #[test]
    fn the_store_passes_the_openraft_storage_suite() {
        Runtime::run(Suite::test_all(Builder)).expect("no storage call fails");
    }
}
