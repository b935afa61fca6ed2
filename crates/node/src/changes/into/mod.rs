//! Slots with INTO: one [`Appender`] for each slot that this node is responsible for.
//!
//! Responsibility only avoids wasted work. The comparison in CHANGES.APPEND is what keeps two
//! appenders from appending the same change.

mod appender;
mod entries;
mod owner;
mod pipeline;

pub(super) use appender::Appender;
pub use owner::is_responsible;
