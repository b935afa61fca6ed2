//! The `trefoil` binary: the command line, and every tool besides the server itself.
//!
//! Tools for a running cluster use the client protocol, and know nothing that a client could not
//! ask for. `log`, `convert` and the local `cluster` read data directories.

#![forbid(unsafe_code)]

mod all_nodes;
mod backup;
mod changes;
mod cluster;
mod config;
mod configuration;
mod connection;
mod console;
mod convert;
mod diverged;
mod failover;
mod generate;
mod healthcheck;
mod home;
mod key;
mod keyspace;
mod log_tool;
mod maintenance;
mod member_table;
mod members;
mod memcached;
mod migrate;
mod names;
mod options;
mod output;
mod paint;
mod parameters;
mod progress;
mod proxy;
mod region;
mod repair;
mod reply_json;
mod scrub;
mod sharding;
mod small_files;
mod status;
mod target;
#[cfg(test)]
mod testing;
mod top;
mod transfer;
mod view;
mod witness;

use std::process::ExitCode;

use anyhow::Result;
use clap::CommandFactory as _;

use configuration::{HelpRequested, ServerOptions};
use options::{Command, CommandLine};

fn main() -> ExitCode {
    trefoil_server::crash_log::record_panics();
    trefoil_admin::install_commands();
    let result = match run(CommandLine::parse_or_exit().command) {
        Err(error) if error.is::<HelpRequested>() => options::print_server_help(),
        other => other,
    };
    trefoil_server::flush_log();
    result.unwrap_or_else(|error| {
        trefoil_server::report_fatal(&error);
        ExitCode::FAILURE
    })
}

fn run(command: Option<Command>) -> Result<ExitCode> {
    let done = |()| ExitCode::SUCCESS;
    match command {
        None => configuration::serve(&ServerOptions::default()).map(done),
        Some(Command::Server(options)) => configuration::serve(&options).map(done),
        Some(Command::Witness(options)) => witness::run(&options).map(done),
        Some(Command::Proxy(options)) => proxy::run(&options).map(done),
        Some(Command::Memcached(options)) => memcached::run(&options).map(done),
        Some(Command::Cluster(options)) => cluster::run(&options),
        Some(Command::Status(options)) => status::run(&options),
        Some(Command::Healthcheck(options)) => healthcheck::run(options).map(done),
        Some(Command::Failover(options)) => failover::run(&options),
        Some(Command::Console(options)) => console::run(&options).map(done),
        Some(Command::Key(options)) => Ok(key::run(&options)),
        Some(Command::Top(options)) => top::run(&options).map(done),
        Some(Command::Keyspace(options)) => keyspace::run(&options),
        Some(Command::Home(options)) => home::run(&options).map(done),
        Some(Command::Region(command)) => region::run(&command).map(done),
        Some(Command::Config(command)) => config::run(&command),
        Some(Command::Changes(options)) => changes::run(&options).map(done),
        Some(Command::Diverged(options)) => diverged::run(&options),
        Some(Command::Receipts(options)) => diverged::run_receipts(&options),
        Some(Command::Repair(options)) => Ok(repair::run(&options)),
        Some(Command::Scrub(options)) => Ok(scrub::run(&options)),
        Some(Command::Backup(command)) => backup::run(&command),
        Some(Command::Import(options)) => transfer::import::run(&options),
        Some(Command::Export(options)) => transfer::export::run(&options),
        Some(Command::Bench(args)) => trefoil_bench::run(*args).map(done),
        Some(Command::Migrate(options)) => migrate::run(&options).map(done),
        Some(Command::Convert(options)) => convert::run(&options).map(done),
        Some(Command::Log(command)) => log_tool::run(command).map(done),
        Some(Command::Generate(command)) => {
            generate::run(&command, CommandLine::command()).map(done)
        }
    }
}
