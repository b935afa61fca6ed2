//! The replica's side of the control plane: its storage and messages, the lease, the node's clock,
//! the feature level and the policies. There are no threads or sockets here.
//!
//! The main driver is `trefoil_node::control`. These parts live below it because the membership
//! driver and the offline tools need them too.

pub mod clock;
pub mod clock_driver;
pub mod discovery;
pub mod level_poller;
pub mod naming;
pub mod network;
pub mod policy;
pub mod recover;
pub mod regional_policy;
pub mod removal;
pub mod state;
pub mod storage;
pub mod witness_users;
