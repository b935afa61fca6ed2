//! Replicates the table through Raft, and keeps the Raft group equal to the table's nodes.

use trefoil_clock::NodeId;
use trefoil_consensus::{Action, Config, Entry, Options, Payload, Raft, Snapshot};

use super::Agent;
use crate::encode;
use crate::message::{Body, Proposal};
use crate::stored::Stored;
use crate::table::{Command, State, Table};

/// The whole log is rewritten at every change, so it is kept short.
const COMPACT_AFTER_ENTRIES: u64 = 32;

/// Returns the engine and the table in its snapshot. The timeouts suit links between continents.
pub(super) fn start_raft(
    now_ms: u64,
    node: NodeId,
    seed: u64,
    stored: &Stored,
) -> (Raft, Option<Table>) {
    let options = Options {
        heartbeat_ms: 250,
        election_min_ms: 1_200,
        election_max_ms: 2_400,
        // Without a tail, every new node starts from a snapshot.
        tail_entries: 0,
        ..Options::new(node, seed)
    };
    let raft = Raft::new(options, stored.log.clone(), now_ms).expect("a stored log was checked");
    (raft, stored.log.snapshot.as_ref().and_then(table_in))
}

fn table_in(snapshot: &Snapshot) -> Option<Table> {
    let (table, rest) = postcard::take_from_bytes::<Table>(&snapshot.data).ok()?;
    table.with_names(rest)
}

impl Agent {
    /// Abandons the current Raft group for the one that a recovery has started.
    pub(super) fn enter_group(&mut self, stored: Stored) {
        let (old, new) = (self.table(), &stored.table);
        assert_eq!(old.cluster, new.cluster, "a node never changes its cluster");
        assert!(old.version.group < new.version.group, "a node enters only a higher Raft group");
        (self.raft, self.applied) = start_raft(self.now_ms, self.node, self.seed, &stored);
        (self.stored, self.is_dirty, self.done, self.ahead) = (stored, true, None, None);
    }

    /// Sends a command to the leader, unless it would change nothing. Callers retry.
    pub(super) fn propose(&mut self, command: Command, revision: Option<u64>) {
        if !self.table().after(&command).is_ok_and(|next| next.version != self.table().version) {
            return;
        }
        let proposal = Proposal { command, revision };
        match self.raft.leader() {
            Some(leader) if leader == self.node => self.append(&proposal),
            Some(leader) => self.send(leader, Body::Propose(proposal)),
            None => {}
        }
    }

    pub(super) fn append(&mut self, proposal: &Proposal) {
        self.with_raft(|raft, now_ms, out| _ = raft.propose(now_ms, encode(proposal), out));
    }

    /// Compacts the log and, on the leader, adjusts the voters. Refused steps are retried.
    pub(super) fn maintain_group(&mut self) {
        let committed = self.raft.committed();
        if committed.0 >= self.raft.snapshot_index().0 + COMPACT_AFTER_ENTRIES
            && let Some(data) = self.applied.as_ref().map(Table::encode)
        {
            self.with_raft(|raft, _, out| _ = raft.compact(committed, data, out));
        }
        if self.raft.is_ready() {
            let config = self.wanted_config();
            self.with_raft(|raft, now_ms, out| _ = raft.change_config(now_ms, config, out));
        }
    }

    /// The nodes of active members vote once they have caught up. Other running nodes are learners,
    /// so the failure of a joining or leaving node cannot cost the majority.
    fn wanted_config(&self) -> Config {
        let has_caught_up = |node| {
            let mut rows = self.raft.progress().iter();
            rows.any(|row| row.node == node && row.matched >= self.raft.committed())
        };
        let mut config = Config::default();
        for (node, _) in self.table().nodes() {
            match self.table().state_of(node) {
                State::Reserved => {}
                State::Active if self.raft.config().is_voter(node) || has_caught_up(node) => {
                    config.voters.insert(node);
                }
                _ => _ = config.learners.insert(node),
            }
        }
        if config.voters.is_empty() {
            // The last voter is leaving, and its successors have to become learners first.
            config.voters.clone_from(&self.raft.config().voters);
            config.learners = &config.learners - &config.voters;
        }
        config
    }

    /// Calls the engine and carries out its actions. A write counts as synced at once, because no
    /// effect leaves the agent before [`Output::file`](super::Output::file) is durable.
    pub(super) fn with_raft(&mut self, call: impl FnOnce(&mut Raft, u64, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        call(&mut self.raft, self.now_ms, &mut actions);
        while !actions.is_empty() {
            for action in std::mem::take(&mut actions) {
                match action {
                    Action::Send { to, message } => self.send(to, Body::Raft(message)),
                    Action::Persist { ticket, write } => {
                        self.stored.log.apply(write);
                        self.is_dirty = true;
                        self.raft.on_persisted(self.now_ms, ticket, &mut actions);
                    }
                    Action::Commit(entries) => entries.iter().for_each(|entry| self.apply(entry)),
                    Action::Install(snapshot) => self.applied = table_in(&snapshot),
                    Action::Role(_) => self.retry_at_ms = 0,
                }
            }
        }
        if let Some(table) = self.applied.as_ref().filter(|it| it.version > self.table().version) {
            self.adopt(table.clone());
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let (Payload::Command(bytes), Some(table)) = (&entry.payload, &mut self.applied) else {
            return;
        };
        let Ok(Proposal { command, revision }) = postcard::from_bytes(bytes) else {
            // Skipping an entry would fork the table. Peers keep sending their committed ones.
            self.applied = None;
            return;
        };
        if revision.is_none_or(|revision| revision == table.version.revision)
            && let Ok(next) = table.after(&command)
        {
            *table = next;
        }
    }
}
