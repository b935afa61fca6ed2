//! Seed sweeps of each simulation, and planted defects that its checkers must find.

mod cluster;
mod durability;
mod homes;
mod majority;
mod merges;
mod mixed;
mod primaries;
mod sweep;
