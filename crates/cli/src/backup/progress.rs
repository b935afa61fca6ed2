//! Progress on standard error: a bar on a terminal, otherwise a line every few seconds.

use std::cell::Cell;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::terminal::{escape, print_line};
use crate::units::bytes;

const LINE_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Progress {
    bar: ProgressBar,
    last_line: Cell<Instant>,
}

impl Progress {
    pub(super) fn new(activity: &'static str) -> Progress {
        let template = "{spinner} {msg} {wide_bar} {decimal_bytes}/{decimal_total_bytes} {elapsed}";
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let bar = ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear);
        bar.set_message(activity);
        bar.enable_steady_tick(Duration::from_millis(100));
        Progress { bar, last_line: Cell::new(Instant::now()) }
    }

    pub(super) fn set(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
        if self.bar.is_hidden() && self.last_line.get().elapsed() >= LINE_EVERY {
            self.last_line.set(Instant::now());
            let _ = writeln!(
                io::stderr(),
                "{}: {} of {}",
                self.bar.message(),
                bytes(done),
                bytes(total)
            );
        }
    }

    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// Prints a line that may contain names from a backup or from a node.
pub(super) fn say(line: &str) {
    print_line(&escape(line));
}
