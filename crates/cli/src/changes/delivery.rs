//! Delivers batches to a command or a webhook, and repeats each until it is accepted.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::{Args, value_parser};
use reqwest::StatusCode;
use trefoil_server::terminal::print_error;
use trefoil_status::record::Record;
use trefoil_wire::resp::client::Value;

use super::signature::Signer;
use super::sizing::{self, Sizing};
use super::webhook::{self, Refusal, Webhook};
use super::{Batch, exec, lines};

const HEADING: &str = "Delivery";
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
const STOP_POLL: Duration = Duration::from_millis(20);
const ATTEMPTS_WITHOUT_FOLLOW: u32 = 8;
/// After this many failures in a row, each further one is reported to the cluster.
const FAILURES_UNREPORTED: u32 = 4;

/// The options that send events elsewhere than to standard output.
#[derive(Args, Debug)]
pub(super) struct DeliveryOptions {
    /// Run this shell command for each batch, with the events on its standard input. Exit code 0
    /// accepts the batch.
    #[arg(long, value_name = "COMMAND", group = "receiver", help_heading = HEADING)]
    exec: Option<OsString>,
    /// POST each batch to this URL as JSON. A 2xx status accepts the batch.
    #[arg(long, value_name = "URL", group = "receiver", help_heading = HEADING)]
    webhook: Option<String>,
    /// Send this header to the webhook, or those on the lines of a file. Can be repeated.
    #[arg(
        long,
        value_name = "NAME:VALUE|@FILE",
        requires = "webhook",
        conflicts_with = "exec",
        help_heading = HEADING
    )]
    header: Vec<String>,
    /// Sign each request as Standard Webhooks specifies, with the secrets on the lines of this
    /// file.
    #[arg(
        long,
        value_name = "FILE",
        requires = "webhook",
        conflicts_with = "exec",
        help_heading = HEADING
    )]
    webhook_secret_file: Option<PathBuf>,
    /// The largest body to send to the webhook, unless the feed has no smaller batch. Status 413
    /// lowers it.
    #[arg(
        long,
        value_name = "BYTES",
        default_value_t = sizing::BYTES_DEFAULT,
        value_parser = value_parser!(u32).range(1..),
        requires = "webhook",
        conflicts_with = "exec",
        help_heading = HEADING
    )]
    batch_bytes: u32,
    /// An attempt fails after this long, and its command is killed.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 30,
        value_parser = value_parser!(u32).range(1..),
        requires = "receiver",
        help_heading = HEADING
    )]
    timeout: u32,
    /// Exit with code 1 once a batch has failed this many times. [default: no limit with --follow,
    /// 8 without]
    #[arg(
        long,
        value_name = "N",
        value_parser = value_parser!(u32).range(1..),
        requires = "receiver",
        help_heading = HEADING
    )]
    attempts: Option<u32>,
}

enum Receiver {
    Command(OsString),
    Webhook(Box<Webhook>),
}

/// How the delivery of a batch has ended.
pub(super) enum Outcome {
    Accepted,
    /// None of it was accepted. It must be read again, with the new [`Delivery::count`].
    TooLarge,
    /// A signal arrived before all of it was accepted.
    Stopped,
}

/// A receiver, and the limits of the attempts to reach it.
pub(super) struct Delivery {
    receiver: Receiver,
    timeout: Duration,
    attempts_max: Option<u32>,
    sizing: Sizing,
}

impl Delivery {
    /// Returns `None` if the events go to standard output.
    pub(super) fn new(
        options: &DeliveryOptions,
        batch_size: usize,
        follows: bool,
    ) -> Result<Option<Delivery>> {
        let receiver = match (&options.exec, &options.webhook) {
            // An unset shell variable would otherwise accept and discard every batch.
            (Some(command), _) if command.as_encoded_bytes().trim_ascii().is_empty() => {
                bail!("the command after --exec is empty")
            }
            (Some(command), _) => Receiver::Command(command.clone()),
            (None, Some(url)) => {
                let signer =
                    options.webhook_secret_file.as_deref().map(Signer::load).transpose()?;
                Receiver::Webhook(Webhook::new(url, &options.header, signer)?.into())
            }
            (None, None) => return Ok(None),
        };
        let timeout = Duration::from_secs(options.timeout.into());
        let attempts_max = options.attempts.or((!follows).then_some(ATTEMPTS_WITHOUT_FOLLOW));
        let bytes_max =
            if options.webhook.is_some() { options.batch_bytes as usize } else { usize::MAX };
        let sizing = Sizing::new(batch_size, bytes_max);
        Ok(Some(Delivery { receiver, timeout, attempts_max, sizing }))
    }

    /// The COUNT of the next read.
    pub(super) fn count(&self) -> usize {
        self.sizing.count
    }

    /// Delivers the batch that was read from the cursor `start`. Calls `report` between the
    /// attempts while the receiver keeps failing.
    pub(super) fn send(
        &mut self,
        start: &str,
        batch: &Batch<'_>,
        stop: &AtomicBool,
        report: &mut dyn FnMut(),
    ) -> Result<Outcome> {
        // A second read from `$` would begin later.
        let mut can_read_again = start != "$";
        // The unsent parts, with the next one at the end.
        let mut parts = vec![batch.events];
        while let Some(events) = parts.pop().filter(|events| !events.is_empty()) {
            let input = match parts.is_empty() {
                true => self.input(events, &batch.cursor),
                false => self.input(events, &sizing::part_cursor(start, events)),
            };
            let bytes = input.len();
            if can_read_again && bytes > self.sizing.limit() && self.sizing.shrink(events, bytes) {
                return Ok(Outcome::TooLarge);
            }
            match self.repeat(&input, events, stop, report)? {
                Outcome::Accepted => self.sizing.on_accepted(events.len(), bytes),
                Outcome::Stopped => return Ok(Outcome::Stopped),
                Outcome::TooLarge => {
                    self.sizing.on_too_large(bytes);
                    if can_read_again && self.sizing.shrink(events, bytes) {
                        return Ok(Outcome::TooLarge);
                    }
                    let (first, second) = sizing::halves(events).expect("`repeat` has checked it");
                    parts.extend([second, first]);
                    can_read_again = false;
                }
            }
        }
        Ok(Outcome::Accepted)
    }

    /// The command's standard input, or the request's body.
    fn input(&self, events: &[Value], cursor: &str) -> String {
        let lines = lines::format(events, Some(cursor));
        match self.receiver {
            Receiver::Command(_) => lines,
            Receiver::Webhook(_) => webhook::body(&lines, cursor),
        }
    }

    /// Sends `input` until the receiver accepts it, or refuses its size and it can be divided.
    fn repeat(
        &self,
        input: &str,
        events: &[Value],
        stop: &AtomicBool,
        report: &mut dyn FnMut(),
    ) -> Result<Outcome> {
        let mut failures = 0;
        while let Err(error) = self.attempt(input) {
            let (refusal, mut cause) = (error.downcast_ref::<Refusal>(), format!("{error:#}"));
            if refusal.is_some_and(|it| it.status == StatusCode::PAYLOAD_TOO_LARGE) {
                cause = format!("{cause} to {} bytes", input.len());
                if sizing::halves(events).is_some() {
                    print_error(&format!("{cause}; halving the batch"));
                    let has_waited = wait(backoff(1, refusal), stop);
                    return Ok(if has_waited { Outcome::TooLarge } else { Outcome::Stopped });
                }
                cause = format!(
                    "{cause}, and the value or transaction of key {:?} cannot be divided (raise \
                     the receiver's limit, such as client_max_body_size of nginx)",
                    Record::new(&events[0]).text("key")
                );
            }
            failures += 1;
            if self.attempts_max == Some(failures) {
                bail!("{cause}; giving up after attempt {failures}. The batch is not acknowledged");
            }
            let pause = backoff(failures, refusal);
            print_error(&format!(
                "attempt {failures}: {cause}; sending the batch again in {pause:?}"
            ));
            if !wait(pause, stop) {
                return Ok(Outcome::Stopped);
            }
            if failures > FAILURES_UNREPORTED {
                report();
            }
        }
        if failures > 0 {
            print_error(&format!("the batch was accepted at attempt {}", failures + 1));
        }
        Ok(Outcome::Accepted)
    }

    fn attempt(&self, input: &str) -> Result<()> {
        match &self.receiver {
            Receiver::Command(command) => exec::run(command, input, self.timeout),
            Receiver::Webhook(webhook) => webhook.post(input, self.timeout),
        }
    }
}

/// Returns false if `stop` is set before the pause has passed.
fn wait(pause: Duration, stop: &AtomicBool) -> bool {
    let end = Instant::now() + pause;
    while Instant::now() < end {
        if stop.load(Ordering::Relaxed) {
            return false;
        }
        std::thread::sleep(STOP_POLL);
    }
    true
}

/// The pause after this many failures in a row.
fn backoff(failures: u32, requested: Option<&Refusal>) -> Duration {
    let own = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures - 1)).min(BACKOFF_MAX);
    requested.map_or(own, |it| it.pause.clamp(own, RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_a_receiver_can_only_lengthen_them() {
        let own = [1, 2, 9, 10, u32::MAX].map(|failures| backoff(failures, None).as_millis());
        assert_eq!(own, [100, 200, 25_600, 30_000, 30_000]);
        let requested = [0, 45, u64::MAX].map(Duration::from_secs).map(|pause| {
            backoff(2, Some(&Refusal { status: StatusCode::TOO_MANY_REQUESTS, pause })).as_millis()
        });
        assert_eq!(requested, [200, 45_000, 600_000]);
    }
}
