//! Log records, their effects and their encoding.
//!
//! Only [`codec`] and, for collections, [`Edit`] know how an effect is encoded. A worker's
//! transactions write their records to a [`LogBuffer`]. Frames, segments and files belong to the
//! log crate.

mod buffer;
mod catalog;
mod claim;
pub mod codec;
mod completion;
mod edits;
mod event_names;
mod joined;
mod note;
mod note_codec;
mod skip;
mod verbatim;

pub use buffer::{LogBatch, LogBuffer, Run, Stamp};
pub use catalog::{CatalogEntries, CatalogEntry, Namespace};
pub use claim::{Claim, ClaimKind};
pub use codec::{Cause, DecodeError, Effect, Scope};
pub use completion::{Completion, put_reply_header, take_reply};
pub use edits::{Edit, Edits};
pub use event_names::EventNames;
pub use joined::JoinedRun;
pub use note::Note;
pub use note_codec::{put_dot, take_dot};
