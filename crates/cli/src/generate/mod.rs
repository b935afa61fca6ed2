//! `trefoil generate`: completions and documentation derived from the command line definition.

mod covered;
mod man;
mod reference;

use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use clap_complete::Shell;

use crate::configuration::SERVER_EXAMPLES;
use crate::parameters;

#[derive(Subcommand, Debug)]
pub(crate) enum GenerateCommand {
    /// Print a shell completion script.
    Completions {
        /// The shell that will load the script.
        shell: Shell,
    },
    /// Write a man page for each command.
    Man {
        /// Output directory; created if it does not exist.
        dir: PathBuf,
    },
    /// Print the configuration reference as Markdown.
    ConfigReference,
    /// Print the command-line reference as Markdown.
    CliReference,
}

pub(crate) fn run(command: &GenerateCommand, trefoil: clap::Command) -> Result<()> {
    match command {
        GenerateCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut with_parameters(trefoil), "trefoil", &mut script);
            print(&script)
        }
        GenerateCommand::Man { dir } => man::write_all(with_parameters(trefoil), dir),
        GenerateCommand::ConfigReference => print(parameters::markdown().as_bytes()),
        GenerateCommand::CliReference => {
            print(reference::markdown(without_parameter_list(trefoil)).as_bytes())
        }
    }
}

/// The command line, with each configuration parameter declared as an option. At run time
/// [`crate::configuration`] parses those, so clap does not otherwise know them.
fn with_parameters(trefoil: clap::Command) -> clap::Command {
    trefoil
        .mut_subcommand("server", |server| {
            server.args(parameters::options()).after_long_help(SERVER_EXAMPLES)
        })
        .mut_subcommand("witness", |witness| witness.args(parameters::options()))
}

/// The command line, with only the examples at the end of the server's help.
fn without_parameter_list(trefoil: clap::Command) -> clap::Command {
    // `mut_subcommand` would move the server to the end of the list.
    trefoil.mut_subcommands(|command| match command.get_name() {
        "server" => command.after_long_help(SERVER_EXAMPLES),
        _ => command,
    })
}

fn print(bytes: &[u8]) -> Result<()> {
    match io::stdout().write_all(bytes) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}
