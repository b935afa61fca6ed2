//! The destination of the server log: standard error, or a file that can be reopened.
//!
//! Each of the two has its own thread, and no other thread opens or writes to it.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tracing::Level;
use trefoil_replica::threads::spawn;
use trefoil_telemetry::server_log::{OutputProgress, SERVER_LOG};

use super::line::{Format, Line};
use super::queue::{Entry, Queue, STALL_TIMEOUT};

/// How often a full output in non-blocking mode is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of standard error while the log goes to a file. Nothing reports it.
static BESIDE_LOGFILE: OutputProgress = OutputProgress::new();

/// The queues of the outputs.
pub(super) struct Sink {
    pub(super) stderr: Arc<Queue>,
    pub(super) file: Option<Arc<Queue>>,
}

impl Sink {
    /// Starts the writers, and opens `path` for appending. An empty path selects standard error.
    pub(super) fn open(path: &Path, format: Format) -> Result<Sink> {
        let has_file = !path.as_os_str().is_empty();
        let stderr = Arc::new(Queue::new(if has_file { &BESIDE_LOGFILE } else { &SERVER_LOG }));
        let writer = Writer { queue: Arc::clone(&stderr), format, fallback: None, unreported: 0 };
        spawn("log-stderr", move || writer.run(Some(io::stderr()), |_| ()))?;
        if !has_file {
            return Ok(Sink { stderr, file: None });
        }
        let (queue, fallback) = (Arc::new(Queue::new(&SERVER_LOG)), Some(Arc::clone(&stderr)));
        let writer = Writer { queue: Arc::clone(&queue), format, fallback, unreported: 0 };
        let (opened, first_result) = mpsc::sync_channel(0);
        let mut logfile = Logfile { path: path.to_owned(), first_result: Some(opened) };
        queue.request_open();
        spawn("log-file", move || writer.run(None, |file| logfile.open(file)))?;
        // A hung disk, or a named pipe without a reader, must not hold up the start either.
        first_result.recv_timeout(STALL_TIMEOUT).unwrap_or(Ok(()))?;
        Ok(Sink { stderr, file: Some(queue) })
    }

    /// Queues a line. It never waits for the output.
    pub(super) fn write(&self, line: String) {
        self.file.as_ref().unwrap_or(&self.stderr).push(line);
    }

    /// Waits for the queued lines, for a bounded time.
    pub(super) fn flush(&self) {
        // The file is first, because its writer passes the lines that it cannot write on.
        self.file.iter().chain([&self.stderr]).for_each(|queue| queue.flush());
    }
}

struct Logfile {
    path: PathBuf,
    /// Takes the result of the first attempt, unless the start has stopped waiting for it.
    first_result: Option<mpsc::SyncSender<Result<()>>>,
}

impl Logfile {
    /// On failure the old file stays in use.
    fn open(&mut self, file: &mut Option<File>) {
        let opened = File::options().create(true).append(true).mode(0o640).open(&self.path);
        let opened = opened.with_context(|| format!("cannot open logfile {}", self.path.display()));
        let result = opened.map(|opened| *file = Some(opened));
        match (self.first_result.take(), result) {
            (Some(start), result) => {
                if let Err(mpsc::SendError(Err(error))) = start.send(result) {
                    tracing::error!("{error:#}; writing to standard error until SIGHUP");
                }
            }
            (None, Ok(())) => tracing::info!("reopened the logfile after SIGHUP"),
            (None, Err(error)) => tracing::error!("{error:#}; still writing to the previous file"),
        }
    }
}

struct Writer {
    queue: Arc<Queue>,
    format: Format,
    /// Gets the lines that the output refuses.
    fallback: Option<Arc<Queue>>,
    /// Dropped lines that the output has not been told of.
    unreported: u64,
}

impl Writer {
    fn run<W: Write>(mut self, mut output: Option<W>, mut open: impl FnMut(&mut Option<W>)) {
        loop {
            match self.queue.next() {
                Entry::Line(line) => self.write(&mut output, line),
                Entry::Gap(lines) => {
                    self.unreported += lines;
                    self.report_gap(&mut output);
                }
                Entry::Open => open(&mut output),
            }
        }
    }

    /// A full disk or a closed terminal must not stop the node, so a failure is only counted.
    fn write(&mut self, output: &mut Option<impl Write>, line: String) {
        self.report_gap(output);
        if write_line(output, &line).is_err() {
            self.unreported += 1;
            self.queue.progress.dropped.fetch_add(1, Relaxed);
            if let Some(fallback) = &self.fallback {
                fallback.push(line);
            }
        }
    }

    /// Ignores `loglevel`, because a reader must know that the log is incomplete.
    fn report_gap(&mut self, output: &mut Option<impl Write>) {
        if self.unreported == 0 {
            return;
        }
        let mut line = Line::now(Level::WARN);
        line.message = format!(
            "dropped {} lines of the server log here, because its output did not take them",
            self.unreported
        );
        if write_line(output, &line.render(self.format)).is_ok() {
            self.unreported = 0;
        }
    }
}

/// Like `write_all`, but it also waits for a pipe that its other users have made non-blocking.
fn write_line(output: &mut Option<impl Write>, line: &str) -> io::Result<()> {
    let (output, mut rest) = (output.as_mut().ok_or(ErrorKind::NotFound)?, line.as_bytes());
    while !rest.is_empty() {
        match output.write(rest) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => rest = &rest[written..],
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                std::thread::sleep(RETRY_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
