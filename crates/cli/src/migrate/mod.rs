//! `trefoil migrate`: copies a running cluster into a new one, follows it, and cuts over (ADR 68).
//! The source can also be a Redis server or cluster ([`from_redis`]).
//!
//! It works in attempts. Each one takes the target over and compares all keys, so it relies on
//! nothing that an earlier one did, and any failure is handled by starting again.

mod attempt;
mod check;
mod cluster;
mod copier;
mod cutover;
mod feed_slots;
mod from_redis;
mod keys;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::builder::BoolishValueParser;
use clap::{ArgGroup, Args};

use crate::progress::say;
use crate::target::Target;
use attempt::Migration;
use cluster::Temporary;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE_MS: u64 = 3_000;

const EXAMPLES: &str = "Examples:
  trefoil migrate --from old-1:6379 --to new-1:6379 --check      show what would change
  trefoil migrate --from old-1:6379 --to new-1:6379              copy, and keep following
  trefoil migrate --from old-1:6379 --to new-1:6379 --cutover    switch to the new cluster

Each step is safe to interrupt and to repeat. The connection options apply to both clusters.
If the source is Redis or Valkey, stop its writers before the cutover.";

/// The options of `trefoil migrate`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("ending").args(["cutover", "abort"]))]
#[command(mut_arg("host", |it| it.hide(true).conflicts_with("from")))]
#[command(mut_arg("port", |it| it.hide(true).conflicts_with("from")))]
pub(crate) struct MigrateOptions {
    /// Nodes of the running cluster, which may be Redis or Valkey. One is enough.
    #[arg(long, value_name = "HOST:PORT,...", required = true, value_delimiter = ',')]
    from: Vec<String>,
    /// Nodes of the new, empty cluster. Proxies move to the region of the first one.
    #[arg(long, value_name = "HOST:PORT,...", required = true, value_delimiter = ',')]
    to: Vec<String>,
    /// Only show what cannot move, and what will behave differently.
    #[arg(long, conflicts_with = "ending")]
    check: bool,
    /// Verify the copy, pause writes, fence the source and open the target.
    #[arg(long)]
    cutover: bool,
    /// Give the migration up. The source takes writes, and the target stays closed.
    #[arg(long)]
    abort: bool,
    /// The other cluster is destroyed: open the target as it is, or with --abort the source.
    #[arg(long, requires = "ending")]
    force: bool,
    /// Give the cutover up if writes would have to wait for longer than this.
    #[arg(long, value_name = "MS", default_value_t = MAX_PAUSE_MS, value_parser = clap::value_parser!(u64).range(1..=300_000))]
    max_pause: u64,
    /// How long to wait for failed nodes, lagging feed slots, and the writers of a Redis source.
    /// Once it follows, the command waits without a limit.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
    /// Leave out this key, in every database. The option can be repeated.
    #[arg(long, value_name = "KEY")]
    skip_key: Vec<OsString>,
    /// Let the feed slots continue on the target, from its first write. They replace any of the
    /// same names there.
    #[arg(long, conflicts_with_all = ["abort", "force"])]
    move_slots: bool,
    /// Neither wait for this feed slot's consumer nor move the slot. The option can be repeated.
    #[arg(long, value_name = "NAME")]
    skip_slot: Vec<String>,
    /// The user for the target, while it refuses the source's login.
    #[arg(long, value_name = "NAME", requires = "to_password_file")]
    to_user: Option<String>,
    /// File with the password for the target, while it refuses the source's login.
    #[arg(long, value_name = "FILE")]
    to_password_file: Option<PathBuf>,
    /// Whether the target uses TLS. [default: as the source]
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    to_tls: Option<bool>,
    /// PEM file with the CA certificates used to verify the target. [default: as the source]
    #[arg(long, value_name = "FILE")]
    to_tls_ca_cert_file: Option<PathBuf>,
    /// The share of its time that a Redis source may spend on the copy. [default: 25, and 100 with
    /// --cutover]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    max_load: Option<u32>,
    /// Cut over although a Redis source still counts changes, if two comparisons in a row agree.
    /// Use it if the service itself keeps writing a key that --skip-key names.
    #[arg(long, requires = "cutover")]
    ignore_counter: bool,
    #[command(flatten)]
    login: Target,
}

/// Runs `trefoil migrate`.
pub(crate) fn run(options: &MigrateOptions) -> Result<()> {
    let mut migration = Migration::new(options)?;
    let (mut failing_since, mut reported) = (None, String::new());
    loop {
        let Err(error) = migration.attempt() else { return Ok(()) };
        let released = migration.release_source();
        let waited = failing_since.get_or_insert_with(Instant::now).elapsed();
        let may_wait = migration.has_followed || waited.as_secs() < options.timeout;
        if migration.interrupts.resume() || !error.is::<Temporary>() || !may_wait {
            if released.is_err() || migration.may_be_fenced {
                say("The source may be fenced. Repeat this command with --cutover or --abort.");
            }
            return Err(error);
        }
        let message = format!("{error:#}; trying again");
        if message != reported {
            say(&message);
            reported = message;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}
