//! Live membership of multi-leader and leaderless nodes, without threads or sockets.
//!
//! [`Admission`] gives a node its replica id before it loads any data. [`MembershipDriver`] then
//! runs its [`trefoil_membership::Agent`]. Both use one
//! [`crate::control::network::ControlNetwork`], which is separate from the control plane's.

mod admission;
mod driver;
mod error;
mod messages;
mod phases;
#[cfg(test)]
mod tests;

pub use admission::{Admission, AdmissionOptions, Admitted, Need};
pub use driver::MembershipDriver;
pub use error::MembershipError;
pub use messages::MembershipInput;

/// The longest time between two steps of either driver.
const TICK_MS: u64 = 50;
