//! `trefoil home default | set | remove | list | of`: shows and changes the homes of keys.

mod change;
mod vacate;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Subcommand};
use trefoil_status::record::text;
use trefoil_status::report::{HomeChoice, HomeRule, KeyBytes};
use trefoil_status::text::utc;

use crate::connection::DEFAULT_TIMEOUT;
use crate::output::print;
use crate::paint::{Look, usual};
use crate::progress::say;
use crate::reply_json::{json, lines};
use crate::status::home_cells;
use crate::target::AskOptions;
use change::ChangeOptions;
pub(crate) use vacate::vacate;

/// Options of `trefoil home`, which lists the homes unless it has a subcommand.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct HomeOptions {
    #[command(subcommand)]
    command: Option<HomeCommand>,
    #[command(flatten)]
    ask: AskOptions,
}

/// The subcommands of `trefoil home`.
#[derive(Subcommand, Debug)]
enum HomeCommand {
    /// Show or move the region that runs locks, pops, increments, scripts and transactions on keys
    /// without a rule.
    #[command(after_help = DEFAULT_EXAMPLES, after_long_help = DEFAULT_EXAMPLES)]
    Default(DefaultOptions),
    /// Give the keys with a prefix a home, move it, or make them local, and wait until all regions
    /// have accepted.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    Set(SetOptions),
    /// Remove the rule for a prefix, and wait until all regions have accepted.
    Remove(RuleOptions),
    /// List the default home, the rules and their states.
    List(AskOptions),
    /// Show the home that a rule gives a key.
    Of(OfOptions),
}

const DEFAULT_EXAMPLES: &str = "\
Examples:
  trefoil home default eu                        move the default home to region eu
  trefoil home default eu --majority             let the other regions take over if eu is lost
  trefoil home default eu --without us           show the risks of moving it from a lost region
  trefoil home default eu --without us --force   accept them
  trefoil home default --local                   run every command in its client's region";

const EXAMPLES: &str = "\
Examples:
  trefoil home set lock: eu                        run all commands on lock:* in region eu
  trefoil home set lock: eu --majority             let the other regions take over if eu is lost
  trefoil home set '' eu --db 1                    the same for a whole database
  trefoil home set views: --local                  let every region count views:* by itself
  trefoil home set lock: us --without eu           show the risks of moving from a lost region
  trefoil home set lock: us --without eu --force   accept them";

/// Options of `trefoil home default`.
#[derive(Args, Debug)]
struct DefaultOptions {
    /// The new default home.
    #[arg(value_name = "REGION")]
    region: Option<String>,
    /// Let a majority of three or more regions take over when the home is lost. Each ordered
    /// command then waits for a second region.
    #[arg(long, requires = "region", conflicts_with = "local")]
    majority: bool,
    /// Have no default home. A lock can then have two holders, and a job can run twice.
    #[arg(long, conflicts_with = "region")]
    local: bool,
    /// Print the default home as JSON.
    #[arg(long, conflicts_with_all = ["region", "local"])]
    json: bool,
    #[command(flatten)]
    change: ChangeOptions,
}

/// Options of `trefoil home set`.
#[derive(Args, Debug)]
struct SetOptions {
    #[command(flatten)]
    rule: RuleOptions,
    /// The region that runs all commands on these keys.
    #[arg(value_name = "REGION", required_unless_present = "local")]
    region: Option<String>,
    /// Let a majority of three or more regions take over when the home is lost. Each command on
    /// these keys then waits for a second region.
    #[arg(long, conflicts_with = "local")]
    majority: bool,
    /// Run all commands on these keys in the client's region, and merge them. A lock can then have
    /// two holders, and a job can run twice.
    #[arg(long, conflicts_with = "region")]
    local: bool,
}

/// The options that `set` and `remove` share.
#[derive(Args, Debug)]
struct RuleOptions {
    /// The first bytes of the keys, not a pattern. '' stands for the whole database.
    #[arg(value_name = "PREFIX")]
    prefix: OsString,
    #[command(flatten)]
    keys: KeyOptions,
    #[command(flatten)]
    change: ChangeOptions,
}

impl RuleOptions {
    fn run(&self, choice: HomeChoice<'_>) -> Result<()> {
        let mut rule = HomeRule::default();
        rule.prefix = KeyBytes(self.keys.bytes(&self.prefix)?);
        rule.db = Some(self.keys.db.into());
        change::run(&self.change, &rule, choice)
    }
}

/// Options of `trefoil home of`.
#[derive(Args, Debug)]
struct OfOptions {
    /// The key, which need not exist.
    #[arg(value_name = "KEY")]
    key: OsString,
    #[command(flatten)]
    keys: KeyOptions,
    #[command(flatten)]
    ask: AskOptions,
}

#[derive(Args, Debug)]
struct KeyOptions {
    /// The database.
    #[arg(long, value_name = "N", default_value_t = 0)]
    db: u8,
    /// The prefix or key is written in hexadecimal.
    #[arg(long)]
    hex: bool,
}

impl KeyOptions {
    fn bytes(&self, word: &OsStr) -> Result<Vec<u8>> {
        if !self.hex {
            return Ok(word.as_bytes().into());
        }
        hex::decode(word.as_bytes())
            .ok()
            .context("--hex needs two hexadecimal digits for each byte")
    }
}

/// Runs a subcommand.
pub(crate) fn run(options: &HomeOptions) -> Result<()> {
    match &options.command {
        None => list(&options.ask),
        Some(HomeCommand::Default(options)) => default_home(options),
        Some(HomeCommand::Set(options)) => {
            options.rule.run(choice(options.region.as_deref(), options.majority))
        }
        Some(HomeCommand::Remove(options)) => options.run(HomeChoice::NoRule),
        Some(HomeCommand::List(options)) => list(options),
        Some(HomeCommand::Of(options)) => home_of(options),
    }
}

/// Without a region, `--local` was given.
fn choice(region: Option<&str>, is_majority: bool) -> HomeChoice<'_> {
    match region {
        Some(region) if is_majority => HomeChoice::Majority(region),
        Some(region) => HomeChoice::Region(region),
        None => HomeChoice::Local,
    }
}

fn default_home(
    DefaultOptions { region, majority, local, json: as_json, change }: &DefaultOptions,
) -> Result<()> {
    if region.is_some() || *local {
        return change::run(change, &HomeRule::default(), choice(region.as_deref(), *majority));
    }
    ensure!(change.without.is_empty(), "--without needs a region or --local");
    let target = &change.target;
    let reply =
        target.connect()?.ask(&["HOME", "DEFAULT"]).map_err(|error| target.explain(error))?;
    print(&match HomeRule::of_default(&reply) {
        _ if *as_json => lines(&json(&reply)),
        Some(rule) => table(&[rule]),
        None => bail!("only a multi-leader cluster has a default home"),
    })?;
    Ok(())
}

fn list(options: &AskOptions) -> Result<()> {
    let target = &options.target;
    let mut connection = target.connect()?;
    let reply = connection.ask(&["HOME", "LIST"]).map_err(|error| target.explain(error))?;
    if options.json {
        print(&lines(&json(&reply)))?;
        return Ok(());
    }
    // It needs a leader, and the rules are worth showing without one.
    let default = connection.ask(&["HOME", "DEFAULT"]);
    let mut rules = Vec::from_iter(default.as_ref().ok().and_then(HomeRule::of_default));
    rules.extend(HomeRule::list(&reply));
    print(&if rules.is_empty() { "no key has a home\n".into() } else { table(&rules) })?;
    if let Err(error) = default {
        say(&format!("The default home is not shown: {:#}", target.explain(error)));
    }
    Ok(())
}

fn table(rules: &[HomeRule]) -> String {
    let row = |rule: &HomeRule| {
        let [prefix, db, home, state] = home_cells(rule);
        let changed = if rule.changed_ms == 0 { "-".into() } else { utc(rule.changed_ms) };
        [prefix, db, home, state, usual(changed)]
    };
    let rows = Vec::from_iter(rules.iter().map(row));
    Look::of_stdout().table(["prefix", "db", "home", "state", "changed"], &rows)
}

fn home_of(OfOptions { key, keys, ask }: &OfOptions) -> Result<()> {
    let key = keys.bytes(key)?;
    let (mut connection, explain) = (ask.target.connect()?, |error| ask.target.explain(error));
    if keys.db != 0 {
        connection.ask(&["SELECT", &keys.db.to_string()]).map_err(explain)?;
    }
    let reply = connection.ask_bytes(DEFAULT_TIMEOUT, &[b"HOME", b"OF", &key]).map_err(explain)?;
    if ask.json {
        print(&lines(&json(&reply)))?;
    } else {
        say(text(&reply).as_deref().unwrap_or("no home"));
    }
    Ok(())
}
