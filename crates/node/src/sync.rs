//! The locks and atomics that synchronize workers. They are the standard library's, or shuttle's
//! when a test explores interleavings (`--cfg shuttle`; see `cargo xtask test`).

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
