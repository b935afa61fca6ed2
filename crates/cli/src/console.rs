//! `trefoil console`: prints the address of a node's web console, with its access token.

use anyhow::{Context as _, Result};
use clap::Args;
use trefoil_server::terminal::escape;
use trefoil_status::record::text;

use crate::output::print;
use crate::target::Target;

/// Options of `trefoil console`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct ConsoleOptions {
    #[command(flatten)]
    target: Target,
}

const EXAMPLES: &str = "\
The address has an access token, with which the console shows data to a user without a password.
Each node has its own token, which lasts until the node restarts.

Examples:
  trefoil console                   ask the node on 127.0.0.1:6379
  trefoil console --port 7001       ask another node";

pub(crate) fn run(ConsoleOptions { target }: &ConsoleOptions) -> Result<()> {
    let reply = target.connect()?.ask(&["INSPECT", "CONSOLE", &target.host]);
    let url = text(&reply.map_err(|error| target.explain(error))?);
    print(&format!("{}\n", escape(&url.context("the node's reply is not an address")?)))?;
    Ok(())
}
