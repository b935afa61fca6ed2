//! Delivers batches to a command or a webhook, and repeats each until it is accepted.

use std::ffi::OsString;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::{Args, value_parser};
use trefoil_server::terminal::print_error;

use super::exec;
use super::webhook::{RetryAfter, Webhook};

const HEADING: &str = "Delivery";
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
const STOP_POLL: Duration = Duration::from_millis(20);
const ATTEMPTS_WITHOUT_FOLLOW: u32 = 8;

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

/// A receiver, and the limits of the attempts to reach it.
pub(super) struct Delivery {
    receiver: Receiver,
    timeout: Duration,
    attempts_max: Option<u32>,
}

impl Delivery {
    /// Returns `None` if the events go to standard output.
    pub(super) fn new(options: &DeliveryOptions, follows: bool) -> Result<Option<Delivery>> {
        let receiver = match (&options.exec, &options.webhook) {
            // An unset shell variable would otherwise accept and discard every batch.
            (Some(command), _) if command.as_encoded_bytes().trim_ascii().is_empty() => {
                bail!("the command after --exec is empty")
            }
            (Some(command), _) => Receiver::Command(command.clone()),
            (None, Some(url)) => Receiver::Webhook(Webhook::new(url, &options.header)?.into()),
            (None, None) => return Ok(None),
        };
        let timeout = Duration::from_secs(options.timeout.into());
        let attempts_max = options.attempts.or((!follows).then_some(ATTEMPTS_WITHOUT_FOLLOW));
        Ok(Some(Delivery { receiver, timeout, attempts_max }))
    }

    /// Sends JSON lines until the receiver accepts them. Returns false if `stop` is set before.
    pub(super) fn send(&self, lines: &str, cursor: &str, stop: &AtomicBool) -> Result<bool> {
        let mut failures = 0;
        while let Err(error) = self.attempt(lines, cursor) {
            failures += 1;
            if self.attempts_max == Some(failures) {
                bail!(
                    "{error:#}; giving up after attempt {failures}. The batch is not acknowledged"
                );
            }
            let pause = backoff(failures, error.downcast_ref());
            print_error(&format!("{error:#}; sending the batch again in {pause:?}"));
            let retry_at = Instant::now() + pause;
            while Instant::now() < retry_at {
                if stop.load(Ordering::Relaxed) {
                    return Ok(false);
                }
                std::thread::sleep(STOP_POLL);
            }
        }
        if failures > 0 {
            print_error(&format!("the batch was accepted at attempt {}", failures + 1));
        }
        Ok(true)
    }

    fn attempt(&self, lines: &str, cursor: &str) -> Result<()> {
        match &self.receiver {
            _ if lines.is_empty() => Ok(()),
            Receiver::Command(command) => exec::run(command, lines, self.timeout),
            Receiver::Webhook(webhook) => webhook.post(lines, cursor, self.timeout),
        }
    }
}

/// The pause after this many failures in a row.
fn backoff(failures: u32, requested: Option<&RetryAfter>) -> Duration {
    let own = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures - 1)).min(BACKOFF_MAX);
    requested.map_or(own, |it| it.pause.clamp(own, RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use reqwest::StatusCode;

    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_a_receiver_can_only_lengthen_them() {
        let own = [1, 2, 9, 10, u32::MAX].map(|failures| backoff(failures, None).as_millis());
        assert_eq!(own, [100, 200, 25_600, 30_000, 30_000]);
        let requested = [0, 45, u64::MAX].map(Duration::from_secs).map(|pause| {
            backoff(2, Some(&RetryAfter { status: StatusCode::TOO_MANY_REQUESTS, pause }))
                .as_millis()
        });
        assert_eq!(requested, [200, 45_000, 600_000]);
    }
}
