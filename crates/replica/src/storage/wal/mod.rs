//! The write path of the write-ahead log: queueing, ordering, group commit and syncing.

mod backup_hold;
mod changes_hold;
mod directory;
mod driver;
mod group_commit;
mod integrity;
mod merge;
mod offsets;
mod pin;
mod queue;
mod received;
mod recent;
mod reply_hold;
mod sync_stats;
mod syncer;
mod task;

pub use backup_hold::BackupHold;
pub use changes_hold::ChangesHold;
pub(crate) use directory::{OTHERS_FILES, check_directory, has_only_own_files, written_segments};
pub use driver::{LogDriver, LogFailure, Progress, Turn};
pub(crate) use integrity::{Discard, IntegrityState};
pub use pin::LogPin;
pub use queue::{Extent, LogHealth, LogQueue, Stop};
pub use received::{Received, ReceivedRun};
pub(crate) use recent::{RecentRuns, RunCopies};
pub use reply_hold::ReplyHold;
pub use sync_stats::{Clock, SyncStats};
pub use syncer::{SyncThread, Syncer};
pub use task::{Outcome, Task, Ticket};
