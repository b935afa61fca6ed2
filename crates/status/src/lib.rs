//! The status of one node and of a whole cluster, without any I/O.
//!
//! [`NodeStatus::of`] samples a node's role and links for INFO, the metrics and SQL. A node sends
//! them to others in its [report](report::Report), and [`cluster::Status`] combines the reports for
//! `trefoil status`, the console and service discovery.

#![forbid(unsafe_code)]

mod answer;
#[expect(missing_docs, reason = "most fields are JSON keys; see docs/formats/status.md")]
pub mod cluster;
pub mod conflicts;
mod counters;
mod decode;
mod excerpt;
mod home_figures;
#[expect(missing_docs, reason = "most fields are JSON keys; see docs/formats/status.md")]
pub mod key;
pub mod lag_history;
pub mod load;
mod merging;
mod names;
mod node;
pub mod reader;
pub mod record;
#[expect(missing_docs, reason = "most fields are the keys of the replies that they decode")]
pub mod report;
mod steps;
pub mod text;
#[expect(missing_docs, reason = "most fields are JSON keys; see docs/formats/status.md")]
pub mod top;

pub use answer::{Answer, CLOSED_IN_HANDSHAKE, Contact, contacts, distinct, local_group};
pub use counters::ReplicationCounters;
pub use home_figures::HomeFigures;
pub use merging::{MergingDetails, MergingStatus, PartitionStatus};
pub use names::{FindError, Identity, Names};
pub use node::{AckStatus, NodeStatus, Peer, Positions, ROLES, is_master};
