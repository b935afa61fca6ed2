//! The binary `trefoil`: a node, and the tools around it.

mod allocator;
mod background;
mod baton;
mod carrier;
mod certificates;
mod clock;
mod cluster;
mod configuration;
mod control;
mod convert;
mod feature_level;
mod front;
mod generate;
mod http;
mod log_tool;
mod logging;
mod membership;
mod memcached;
mod migration;
mod node_client;
mod node_link;
mod options;
mod peers;
mod polling;
mod redis_links;
mod runtime_file;
mod serve;
mod shard_links;
mod snapshots;
mod socket;
mod sql;
mod startup;
mod status;
mod supervision;
mod threads;
mod transport;
mod wal_receiver;
mod witness;
mod worker_thread;

use std::process::ExitCode;

use anyhow::Result;

use options::{Command, CommandLine, ServerOptions};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    trefoil_admin::install_commands();
    match run(CommandLine::parse_or_exit().command) {
        Ok(code) => code,
        Err(error) => {
            logging::report_fatal(&error);
            ExitCode::FAILURE
        }
    }
}

fn run(command: Option<Command>) -> Result<ExitCode> {
    let done = |()| ExitCode::SUCCESS;
    match command {
        None => serve::serve(&ServerOptions::default()).map(done),
        Some(Command::Server(options)) => serve::serve(&options).map(done),
        Some(Command::Witness(options)) => witness::run(&options).map(done),
        Some(Command::Memcached(options)) => memcached::run(&options).map(done),
        Some(Command::Cluster(options)) => cluster::run(&options),
        Some(Command::Status(options)) => trefoil_cli::status(&options),
        Some(Command::Failover(options)) => trefoil_cli::failover(&options),
        Some(Command::Keyspace(options)) => trefoil_cli::keyspace(&options),
        Some(Command::Diverged(options)) => trefoil_cli::diverged(&options),
        Some(Command::Receipts(options)) => trefoil_cli::receipts(&options),
        Some(Command::Repair(options)) => Ok(trefoil_cli::repair(&options)),
        Some(Command::Backup(command)) => trefoil_cli::backup(&command),
        Some(Command::Import(options)) => trefoil_cli::import(&options),
        Some(Command::Export(options)) => trefoil_cli::export(&options),
        Some(Command::Bench(args)) => trefoil_bench::run(*args).map(done),
        Some(Command::Convert(options)) => convert::run(&options).map(done),
        Some(Command::Log(command)) => log_tool::run(command).map(done),
        Some(Command::Generate(command)) => generate::run(&command).map(done),
    }
}
