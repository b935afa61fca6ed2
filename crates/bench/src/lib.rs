//! `trefoil bench`: a load generator for any server that speaks RESP.
//!
//! It keeps its own overhead low, so that it disturbs the measurement as little as possible. Each
//! thread has its own epoll loop and encodes requests directly into one buffer. Replies are counted
//! without being decoded. It is not a correctness checker: it counts replies, errors and misses,
//! but does not compare values.
//!
//! Invariants:
//! * Closed loop: a connection has at most one batch of `--pipeline` requests in flight.
//! * Open loop: latency is measured from a request's scheduled time, not from when it was sent.
//! * Every reply is matched to a request. An extra reply, or none for `--timeout`, ends the run.
//! * Outstanding requests, unsent bytes and distinct error messages are all bounded.
//!
//! A run first validates [`BenchArgs`] into a `Plan`. `drive` then opens the connections and starts
//! a `Worker` on each thread. Each worker sends the requests that its `Workload` encodes over its
//! `Connection`s. Finally, the collected `stats` become a [`Report`].

#![forbid(unsafe_code)]

mod args;
mod audience;
mod connection;
mod cpu;
mod drive;
mod handshake;
mod keys;
mod plan;
mod preload;
mod progress;
mod replies;
mod report;
mod run;
mod schedule;
mod stats;
mod table;
mod template;
mod values;
mod wakeup;
mod worker;
mod workload;

pub use args::{Arrival, BenchArgs, Distribution, Ratio, ValueSize};
pub use report::{
    ClientCost, ConfigReport, Latency, OpenLoopReport, PercentilePoint, PreloadReport, Report,
    SendLag, ServerCost,
};
pub use run::{measure, run};
