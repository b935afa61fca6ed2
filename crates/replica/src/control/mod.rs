//! The control plane's storage and messaging, without threads or sockets.
//!
//! The driver that uses them is `trefoil_node::control`. They live below it because the membership
//! driver and the offline tools need them too.

pub mod discovery;
pub mod network;
pub mod recover;
pub mod storage;
