//! Simulations of gossip and of a sharded cluster.

mod gossip;
mod sharding;
