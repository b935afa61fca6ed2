//! Captures the log messages of the simulated nodes.

use std::cell::RefCell;
use std::fmt::{Debug, Write as _};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

thread_local! {
    /// `None` on a thread that runs no world.
    static LINES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// The messages logged on this thread since the last call.
pub(super) fn take() -> Vec<String> {
    LINES.replace(Some(Vec::new())).unwrap_or_default()
}

/// Starts capturing on this thread.
pub(super) fn install() {
    // It fails if an earlier run has installed the subscriber.
    _ = tracing::subscriber::set_global_default(Capture);
    take();
}

struct Capture;

impl Subscriber for Capture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= Level::INFO
            && metadata.target().starts_with("trefoil")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| _ = write!(line, "{value:?}"));
        LINES.with_borrow_mut(|lines| lines.as_mut().map(|lines| lines.push(line)));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
