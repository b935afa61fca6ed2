//! This cluster's part in `trefoil migrate`: a target that is not open yet, or a fenced source.
//!
//! The catalog has the state on every node (docs/formats/migration.md). Only the hold is local. It
//! spares clients errors during a cutover, and safety never depends on it.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};

use trefoil_store::catalog::{Change, Namespace::Policies};
use trefoil_wire::refusal::{ErrorReply, Refusal};

use super::Replica;
use crate::exclusive::Wake;
use crate::health::{Cause, Problem};
use crate::sync::lock;

const IMPORT: &str = "migration/import";
const OPENED: &str = "migration/opened";
const FENCE: &str = "migration/fence";
const MARK: &str = "migration/mark/";

/// The migration that fills, or has filled, this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Import {
    /// Identifies the migration in both clusters.
    pub id: String,
    /// Identifies the only attempt that may write keys and open the cluster.
    pub token: String,
    /// The ids and client addresses of the source's nodes, separated by commas.
    pub sources: String,
}

/// Closes a source to clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// Identifies the migration in both clusters.
    pub id: String,
    /// Identifies the attempt that has set the fence.
    pub token: String,
    /// Client addresses of the target, separated by commas.
    pub clients: String,
    /// Peer addresses of the target, separated by commas.
    pub peers: String,
}

fn change(name: &str, fields: &[&str]) -> Change {
    Change { name: name.into(), value: Some(fields.join(" ").into_bytes()) }
}

impl Import {
    /// The names of its entry, and of the entry that opens the cluster.
    pub const ENTRIES: [&str; 2] = [IMPORT, OPENED];

    /// The change of the policies that stores it. No field may contain a space.
    #[must_use]
    pub fn to_change(&self) -> Change {
        change(IMPORT, &[&self.id, &self.token, &self.sources])
    }

    /// The change that opens the cluster. It has its own entry, which no concurrent claim can undo.
    #[must_use]
    pub fn opening(&self) -> Change {
        change(OPENED, &[&self.id])
    }
}

impl Fence {
    /// The change of the policies that stores it. No field may contain a space.
    #[must_use]
    pub fn to_change(&self) -> Change {
        change(FENCE, &[&self.id, &self.token, &self.clients, &self.peers])
    }

    /// The change that lifts any fence.
    #[must_use]
    pub fn removal() -> Change {
        Change { name: FENCE.into(), value: None }
    }

    /// The error for clients.
    #[must_use]
    pub fn error(&self) -> ErrorReply {
        Refusal::Migrated.with(&[&self.clients])
    }
}

/// The change with which one leader marks its log. A node that has it has all earlier records.
#[must_use]
pub fn migration_mark(leader: u16, mark: &str) -> Change {
    change(&format!("{MARK}{leader}"), &[mark])
}

/// The local state behind the flags.
#[derive(Default)]
pub(super) struct Migration {
    noticed_version: AtomicU64,
    /// The start and the end of the hold, in Unix milliseconds. Its lock also guards the flags.
    hold: Mutex<(u64, u64)>,
}

impl Replica {
    const IMPORTING: u64 = 1 << 14;
    const FENCED: u64 = 1 << 15;
    const HELD_FOR_CUTOVER: u64 = 1 << 16;

    #[inline]
    fn has_flag(&self, flags: u64) -> bool {
        self.special.load(Acquire) & flags != 0
    }

    /// Whether this is the target of a migration, and refuses clients' writes until the cutover.
    #[inline]
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.has_flag(Replica::IMPORTING)
    }

    /// Whether the data has moved to another cluster.
    #[inline]
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.has_flag(Replica::FENCED)
    }

    /// Whether writes wait for a cutover. Once the node is fenced, reads do too.
    #[inline]
    #[must_use]
    pub fn is_held_for_cutover(&self) -> bool {
        self.has_flag(Replica::HELD_FOR_CUTOVER)
    }

    /// Holds commands for `ms` milliseconds from now. With 0, it ends the hold.
    pub fn hold_for_cutover(&self, now_ms: u64, ms: u64) {
        *lock(&self.migration.hold) = (now_ms, now_ms.saturating_add(ms));
        self.update_migration_flags(now_ms);
    }

    /// Brings the flags up to date. A worker calls it whenever it has entered the gate.
    #[inline]
    pub fn notice_migration(&self, now_ms: u64) {
        let version = self.keyspace.catalog().version(Policies);
        if version != self.migration.noticed_version.load(Acquire) || self.is_held_for_cutover() {
            self.update_migration_flags(now_ms);
        }
    }

    #[cold]
    fn update_migration_flags(&self, now_ms: u64) {
        let mut hold = lock(&self.migration.hold);
        let version = self.keyspace.catalog().version(Policies);
        // The distance also ends the hold after the clock was set back.
        let is_held = now_ms.abs_diff(hold.0) < hold.1 - hold.0;
        if !is_held {
            *hold = (0, 0);
        }
        let mut has_changed = false;
        for (flag, is_set) in [
            (Replica::IMPORTING, self.pending_import().is_some()),
            (Replica::FENCED, self.fence().is_some()),
            (Replica::HELD_FOR_CUTOVER, is_held),
        ] {
            if self.has_flag(flag) != is_set {
                self.special.fetch_xor(flag, SeqCst);
                has_changed = true;
            }
        }
        self.migration.noticed_version.store(version, Release);
        drop(hold);
        if has_changed {
            self.wake(Wake::All);
        }
    }

    fn migration_entry<const N: usize>(&self, name: &str) -> Option<[String; N]> {
        let value = self.keyspace.catalog().get(Policies, name.as_bytes())?;
        let text = String::from_utf8_lossy(&value);
        let mut fields = text.split(' ');
        Some(std::array::from_fn(|_| fields.next().unwrap_or_default().to_owned()))
    }

    /// The last migration into this cluster.
    #[must_use]
    pub fn import(&self) -> Option<Import> {
        self.migration_entry(IMPORT).map(|[id, token, sources]| Import { id, token, sources })
    }

    /// The same, unless the cluster has been opened. It is never closed again.
    #[must_use]
    pub fn pending_import(&self) -> Option<Import> {
        self.import().filter(|_| self.opened_migration().is_none())
    }

    /// The id of the migration whose cutover has opened this cluster.
    #[must_use]
    pub fn opened_migration(&self) -> Option<String> {
        self.migration_entry(OPENED).map(|[id]| id)
    }

    /// The fence, as the catalog has it now.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        let [id, token, clients, peers] = self.migration_entry(FENCE)?;
        Some(Fence { id, token, clients, peers })
    }

    /// The last mark of each leader.
    #[must_use]
    pub fn migration_marks(&self) -> Vec<String> {
        let entries = self.keyspace.catalog().entries(Policies);
        let marks = entries.iter().filter(|(name, _)| name.starts_with(MARK.as_bytes()));
        marks.map(|(_, mark)| String::from_utf8_lossy(mark).into_owned()).collect()
    }

    /// The problem of a source that refuses clients.
    pub(crate) fn fence_problem(&self) -> Option<Problem> {
        let fence = (self.is_fenced() && !self.is_held_for_cutover()).then(|| self.fence())??;
        Some(Cause::Migrated.because(format!("the data has moved to {}", fence.clients)))
    }
}
