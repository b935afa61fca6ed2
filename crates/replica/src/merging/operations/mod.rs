//! What the rest of a node may ask of [`Merging`](super::state::Merging), or have it do.

mod commit;
mod feed;
mod health;
mod report;
mod routing;
mod shipping;

pub(crate) use feed::SUPERSEDED_AFTER_MS;
