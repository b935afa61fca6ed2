//! `trefoil home set | remove | list | of`: shows and changes the homes of keys.

mod change;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use trefoil_status::record::text;
use trefoil_status::report::HomeRule;
use trefoil_status::text::utc;

use crate::connection::DEFAULT_TIMEOUT;
use crate::output::print;
use crate::paint::{Look, usual};
use crate::progress::say;
use crate::reply_json::{json, lines};
use crate::status::home_cells;
use crate::target::AskOptions;
use change::ChangeOptions;

/// The subcommands of `trefoil home`.
#[derive(Subcommand, Debug)]
pub(crate) enum HomeCommand {
    /// Give the keys with a prefix a home, or move it, and wait until all regions have accepted.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    Set(SetOptions),
    /// Remove the rule for a prefix, and wait until all regions have accepted.
    Remove(ChangeOptions),
    /// List the rules and their states.
    List(AskOptions),
    /// Show the home of a key.
    Of(OfOptions),
}

const EXAMPLES: &str = "\
Examples:
  trefoil home set lock: eu                        run all commands on lock:* in region eu
  trefoil home set '' eu --db 1                    the same for a database, as Celery needs
  trefoil home set lock: us --without eu           show the risks of moving from a lost region
  trefoil home set lock: us --without eu --force   accept them";

/// Options of `trefoil home set`.
#[derive(Args, Debug)]
pub(crate) struct SetOptions {
    #[command(flatten)]
    change: ChangeOptions,
    /// The region that runs all commands on these keys.
    #[arg(value_name = "REGION")]
    region: String,
}

/// Options of `trefoil home of`.
#[derive(Args, Debug)]
pub(crate) struct OfOptions {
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
pub(crate) fn run(command: &HomeCommand) -> Result<()> {
    match command {
        HomeCommand::Set(options) => change::run(&options.change, Some(&options.region)),
        HomeCommand::Remove(options) => change::run(options, None),
        HomeCommand::List(options) => list(options),
        HomeCommand::Of(options) => home_of(options),
    }
}

fn list(options: &AskOptions) -> Result<()> {
    let target = &options.target;
    let reply = target.connect()?.ask(&["HOME", "LIST"]).map_err(|error| target.explain(error))?;
    let row = |rule: &HomeRule| {
        let [prefix, db, home, state] = home_cells(rule);
        [prefix, db, home, state, usual(utc(rule.changed_ms))]
    };
    let rows = Vec::from_iter(HomeRule::list(&reply).iter().map(row));
    print(&match options.json {
        true => lines(&json(&reply)),
        false if rows.is_empty() => "no key has a home\n".into(),
        false => Look::of_stdout().table(["prefix", "db", "home", "state", "changed"], &rows),
    })?;
    Ok(())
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
