//! `on-corruption rejoin`: a member that cannot load its files replaces itself with a new node.
//!
//! 1. While the node runs, it keeps a [`PeerRecord`] of its peers and its place among them.
//! 2. After a start that failed on damage, [`Rejoin`] asks those peers. Each gives an [`answer`].
//! 3. Once they confirm that they have its acknowledged writes, it stores a [`Succession`].
//! 4. The next start sets the files aside, and joins under a new id (safety rule 4).

mod driver;
mod record;
mod recorder;
pub mod state;
mod succession;
#[cfg(test)]
mod tests;
mod verdict;

pub use driver::{Damage, Rejoin};
pub use record::PeerRecord;
pub(crate) use recorder::Recorder;
pub use recorder::attach;
pub use succession::Succession;
pub use verdict::{CHANNEL, answer};
