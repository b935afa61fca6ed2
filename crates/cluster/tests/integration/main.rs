//! A simulation of a sharded cluster.

mod sharding;
