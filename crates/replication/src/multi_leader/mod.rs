//! Multi-leader replication: every region's leader accepts writes and ships its log to the others.
//!
//! A receiver opens a link with a [`Subscription`]. The sender passes its log through a
//! [`LogFilter`], and [`CausalDelivery`] holds each record back until its dependencies have been
//! merged. [`Stability`] decides when CRDT metadata can be dropped, and [`ClockSkew`] fences a node
//! whose clock would win every conflict. Leaderless replicas use the same links, so a "peer" here
//! is a region or a leaderless node.
//!
//! Invariants:
//! * A record is merged only after all records that its writer had observed.
//! * A progress report follows the sender's earlier records, and no crash can take it back.

mod causal_delivery;
mod clock_skew;
mod framing;
pub mod homes;
mod link;
mod log_filter;
mod members;
mod orphans;
mod outage;
mod remote_run;
mod split;
mod stability;
mod subscription;
mod throttle;

pub use causal_delivery::{CausalDelivery, Context, ReceiverView, Verdict, is_in_future};
pub use clock_skew::{ClockSkew, SKEW_MS_MAX};
pub use framing::FramedRecords;
pub use link::{LinkError, LinkStatus, Refusal};
pub use log_filter::LogFilter;
pub use members::{IDS_MAX, MEMBERS_MAX, Members, mask_bit};
pub use orphans::Orphans;
pub use outage::{Outage, SendReport};
pub use remote_run::RemoteRun;
pub use split::effects_within;
pub use stability::Stability;
pub use subscription::{Escalation, SenderView, Subscription, TransferPlan};
pub use throttle::Throttle;
