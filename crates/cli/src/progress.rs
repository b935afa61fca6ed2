//! Progress on standard error: a bar on a terminal, otherwise a line every few seconds.

use std::cell::Cell;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use trefoil_server::terminal::{escape, print_line};
use trefoil_status::text::bytes;

const LINE_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Progress {
    bar: ProgressBar,
    last_line: Cell<Instant>,
    /// What is counted, or `None` for bytes.
    unit: Option<&'static str>,
}

impl Progress {
    pub(super) fn new(activity: &'static str) -> Progress {
        Progress::start(activity, None)
    }

    /// Progress in items instead of bytes.
    pub(super) fn counting(activity: &'static str, unit: &'static str) -> Progress {
        Progress::start(activity, Some(unit))
    }

    fn start(activity: &'static str, unit: Option<&'static str>) -> Progress {
        let amount = match unit {
            Some(unit) => format!("{{pos}}/{{len}} {unit}"),
            None => "{decimal_bytes}/{decimal_total_bytes}".to_owned(),
        };
        let template = format!("{{spinner}} {{msg}} {{wide_bar}} {amount} {{elapsed}}");
        let style = ProgressStyle::with_template(&template).expect("the template is valid");
        let bar = ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear);
        bar.set_message(activity);
        bar.enable_steady_tick(Duration::from_millis(100));
        Progress { bar, last_line: Cell::new(Instant::now()), unit }
    }

    pub(super) fn set(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
        if self.bar.is_hidden() && self.last_line.get().elapsed() >= LINE_EVERY {
            self.last_line.set(Instant::now());
            let amount = match self.unit {
                Some(unit) => format!("{done} of {total} {unit}"),
                None => format!("{} of {}", bytes(done), bytes(total)),
            };
            let _ = writeln!(io::stderr(), "{}: {amount}", self.bar.message());
        }
    }

    /// Like [`say`], but above the bar.
    pub(super) fn say(&self, line: &str) {
        self.bar.suspend(|| say(line));
    }

    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// Prints a line that may contain names from a backup or from a node.
pub(super) fn say(line: &str) {
    print_line(&escape(line));
}
