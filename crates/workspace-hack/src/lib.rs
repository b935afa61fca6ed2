//! An empty crate that depends on every third-party crate of the workspace.
//!
//! Cargo enables only the features that the selected packages need, so `cargo test -p NAME` would
//! rebuild shared dependencies, and everything above them, with other features. Each of our crates
//! has this one as a development dependency, which gives all those builds one feature set. Release
//! builds and published packages do not include it. `cargo xtask tidy` checks that it is complete.
