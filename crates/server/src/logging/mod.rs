//! The server log: receives `tracing` events, filters them by `loglevel` and adds node and epoch.
//!
//! Messages are escaped here, so callers may log names as they are. Callers must never log
//! passwords, command arguments or stored values.
//!
//! Logging only queues a line, so a blocked output stops no other work. Call [`flush_log`] before
//! the process ends.

mod line;
mod queue;
mod sink;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, Weak, mpsc};

use anyhow::{Error, Result};
use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use trefoil_config::settings::LoggingSettings;
use trefoil_node::node::Node;
use trefoil_replica::threads::spawn;

use line::{Format, Line};
use sink::Sink;

use crate::terminal::{error_text, print_error, print_line};

/// The filter for each of [`LoggingSettings::LEVELS`].
const FILTERS: [LevelFilter; LoggingSettings::LEVELS.len()] = [
    LevelFilter::TRACE,
    LevelFilter::DEBUG,
    LevelFilter::INFO,
    LevelFilter::WARN,
    LevelFilter::OFF,
];

static LOGGER: OnceLock<Logger> = OnceLock::new();

struct Logger {
    level: Arc<AtomicU8>,
    format: Format,
    sink: Sink,
    node: OnceLock<Weak<Node>>,
}

/// Installs the process-wide logger and the SIGHUP handler, which reopens the log file and
/// reloads certificates.
pub(crate) fn start(settings: &LoggingSettings) -> Result<()> {
    let mut hangups = Signals::new([SIGHUP])?;
    let path = settings.file.read().unwrap_or_else(PoisonError::into_inner);
    let is_terminal = path.is_empty() && io::stderr().is_terminal();
    let format = if settings.json.load(Relaxed) {
        Format::Json
    } else if is_terminal && std::env::var_os("NO_COLOR").is_none() {
        Format::ColoredText
    } else {
        Format::Text
    };
    let sink = Sink::open(Path::new(OsStr::from_bytes(&path)), format)?;
    let level = Arc::clone(&settings.level);
    let logger = LOGGER.get_or_init(|| Logger { level, format, sink, node: OnceLock::new() });
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(logger))?;
    // The default hook would block on standard error.
    std::panic::set_hook(Box::new(|panic| logger.on_panic(panic)));
    spawn("sighup", move || {
        for _ in hangups.forever() {
            logger.on_hangup();
        }
    })?;
    Ok(())
}

/// Adds this node's ID and current epoch to all later lines.
pub(crate) fn identify(node: &Arc<Node>) {
    if let Some(logger) = LOGGER.get() {
        logger.node.get_or_init(|| Arc::downgrade(node));
    }
}

/// Reports the error that ends the process, on standard error and in the log file if there is one.
pub fn report_fatal(error: &Error) {
    let message = format!("{error:#}");
    match LOGGER.get() {
        Some(logger) => logger.write_fatal(&message),
        None => print_error(&message),
    }
}

/// Waits until the queued lines are written. It gives up on an output that is blocked.
pub fn flush_log() {
    if let Some(logger) = LOGGER.get() {
        logger.sink.flush();
    }
}

/// Prints a line to standard output after the queued lines. If that is blocked, a thread stays
/// behind to wait for it.
pub(crate) fn print_after_log(line: String) -> Result<()> {
    flush_log();
    let (printed, is_printed) = mpsc::channel();
    spawn("stdout", move || {
        print_line(&line);
        let _ = printed.send(());
    })?;
    let _ = is_printed.recv_timeout(queue::STALL_TIMEOUT);
    Ok(())
}

impl Logger {
    fn on_hangup(&self) {
        let has_certificates = trefoil_transport::reload::reload_all();
        match &self.sink.file {
            Some(file) => file.request_open(),
            None if has_certificates => {}
            None => tracing::info!("ignoring SIGHUP: there is no logfile or certificate to reload"),
        }
    }

    fn on_panic(&self, panic: &PanicHookInfo<'_>) {
        crate::crash_log::record(&panic.to_string());
        let thread = std::thread::current();
        let mut message = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            message.push_str(&format!("\n{backtrace}"));
        }
        self.write_fatal(&message);
    }

    /// Reports on all outputs and waits for them, because the process may end next. Standard error
    /// gets plain text, unless it holds a log in JSON.
    ///
    /// Ignores `loglevel`, and omits node and epoch because a panicking thread may hold their lock.
    fn write_fatal(&self, message: &str) {
        let mut line = Line::now(Level::ERROR);
        line.message = message.to_owned();
        let (line, plain) = (line.render(self.format), error_text(message));
        match &self.sink.file {
            Some(file) => {
                file.push_fatal(line);
                self.sink.stderr.push_fatal(plain);
            }
            None if self.format == Format::Json => self.sink.stderr.push_fatal(line),
            None => self.sink.stderr.push_fatal(plain),
        }
        self.sink.flush();
    }
}

impl<S: Subscriber> Layer<S> for &'static Logger {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        // openraft warns of every missed heartbeat. The control plane reports what matters itself.
        if metadata.target().starts_with("openraft") {
            return Interest::never();
        }
        // CONFIG SET can change the level, so the answer of `enabled` must not be cached.
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        *metadata.level() <= FILTERS[usize::from(self.level.load(Relaxed))]
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = Line::now(*event.metadata().level());
        event.record(&mut line);
        crate::crash_log::record_mismatch(&line.message);
        if let Some(node) = self.node.get().and_then(Weak::upgrade) {
            // These take the replication state's private lock, which is never held while logging.
            line.node = Some(node.replica.replication.identity().node.to_string());
            line.epoch = Some(node.replica.replication.epoch().0);
        }
        self.sink.write(line.render(self.format));
    }
}
