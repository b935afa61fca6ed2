//! `trefoil import` and `trefoil export`. They use only client commands, so they work in every
//! mode.

pub(crate) mod export;
pub(crate) mod import;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};

use crate::connection::Connection;
use crate::target::Target;

/// Covers a failover and the largest values.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Opens a connection that reaches the keys of all shards.
pub(crate) fn connect(target: &Target) -> Result<Connection> {
    let mut connection = target.connect()?;
    connection.forward_to_shards(REPLY_TIMEOUT).map_err(|error| target.explain(error))?;
    Ok(connection)
}

/// A bar on a terminal, and otherwise a line every few seconds.
struct Progress {
    bar: ProgressBar,
    printed_at: Cell<Instant>,
}

impl Progress {
    fn new(label: &'static str, total: u64) -> Progress {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {percent}%, {eta} left")
            .expect("a valid template");
        Progress {
            bar: ProgressBar::new(total).with_style(style).with_message(label),
            printed_at: Cell::new(Instant::now()),
        }
    }

    fn set(&self, done: u64) {
        self.bar.set_position(done);
        if self.printed_at.get().elapsed() >= LINE_INTERVAL {
            self.printed_at.set(Instant::now());
            if self.bar.is_hidden() {
                let total = self.bar.length().unwrap_or(0).max(done).max(1);
                eprintln!("{}: {}%", self.bar.message(), done * 100 / total);
            }
        }
    }
}
