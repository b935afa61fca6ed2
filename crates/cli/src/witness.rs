//! `trefoil witness`: a node that votes but holds no data, so that a cluster of two data nodes
//! survives the loss of either.
//!
//! A witness is an ordinary server with `member-kind witness`. Clients can ask it for the leader
//! and the members, but it refuses data commands.

use anyhow::Result;
use clap::Args;
use trefoil_config::settings::Settings;

use crate::configuration::{self, Program, ServerOptions};

/// A node that votes only.
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "trefoil witness --join HOST:PEERPORT [--config FILE] [--NAME VALUE]...",
    after_help = EXAMPLES,
    after_long_help = EXAMPLES
)]
pub(crate) struct WitnessOptions {
    #[command(flatten)]
    server: ServerOptions,
}

const EXAMPLES: &str = "\
A two-node cluster cannot fail over, because one node is not a majority. A witness adds a third vote
without storing data. Run it in a separate failure domain, such as a third machine or zone.

It accepts the parameters of `trefoil server`. The default data directory is ./trefoil-witness.
Clients can use it to discover the leader (PING, INFO, CLUSTER, SENTINEL), but not to access data.
They can also start a failover there, so give it the same passwords as the other nodes.

Examples:
  trefoil witness --join db-1:7379 --peer 0.0.0.0:7379 --peer-secret-file FILE --requirepass-file FILE
  trefoil witness --join 127.0.0.1:7379 --port 6390 --peer 127.0.0.1:7390   on one machine
  trefoil cluster members                                                   check that it votes";

/// The default data directory, in which the witness stores its votes.
const DATA_DIR: &str = "trefoil-witness";

/// Runs the witness until it is asked to stop.
pub(crate) fn run(options: &WitnessOptions) -> Result<()> {
    configuration::run(settings(&options.server)?, trefoil_server::serve)
}

fn settings(options: &ServerOptions) -> Result<Settings> {
    let mut words = options.words.clone();
    let has_file = options.config.is_some()
        || words.iter().any(|word| word == "--config" || word.starts_with("--config="))
        || words.first().is_some_and(|word| !word.starts_with('-'))
        || configuration::file_from_environment().is_some();
    words.extend(["--member-kind", "witness"].map(str::to_owned));
    let presets = Vec::from_iter((!has_file).then(|| ("data-dir", DATA_DIR.to_owned())));
    let server = ServerOptions { config: options.config.clone(), words };
    configuration::settings_of(&Program { presets, ..Program::default() }, &server)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_and_dir(line: &str) -> [String; 2] {
        let words = line.split(' ').map(str::to_owned).collect();
        let settings = settings(&ServerOptions { config: None, words }).expect("good");
        ["member-kind", "data-dir"].map(|name| {
            let parameter = trefoil_config::find(name.as_bytes()).expect("a parameter");
            String::from_utf8(parameter.text(&settings)).expect("text")
        })
    }

    #[test]
    fn a_witness_is_a_server_of_another_kind_in_another_directory() {
        assert_eq!(kind_and_dir("--join h:1"), ["witness", "trefoil-witness"]);
        assert_eq!(kind_and_dir("--data-dir=d"), ["witness", "d"]);
        assert_eq!(kind_and_dir("/dev/null"), ["witness", "trefoil-data"], "the file may name one");
    }
}
