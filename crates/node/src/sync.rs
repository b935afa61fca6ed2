//! The locks and atomics of the protocols between workers: the standard ones, or shuttle's when a
//! test explores their interleavings (`--cfg shuttle`, see `cargo xtask test`).

#[cfg(not(shuttle))]
pub(crate) use std::sync::{
    Condvar, Mutex, MutexGuard, RwLock,
    atomic::{AtomicU8, Ordering},
};

#[cfg(shuttle)]
pub(crate) use shuttle::sync::{
    Condvar, Mutex, MutexGuard, RwLock,
    atomic::{AtomicU8, Ordering},
};
