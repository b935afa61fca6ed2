//! The parts of `cargo xtask` that `trefoil-lab` also uses.

#![forbid(unsafe_code)]

pub mod peers;
pub mod terminal;
pub mod workspace;
