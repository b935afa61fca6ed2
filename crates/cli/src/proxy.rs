//! `trefoil proxy`: one local address for a whole cluster.

use anyhow::Result;
use clap::Args;

use crate::configuration::{self, Program, ServerOptions};

/// The flags of `trefoil proxy`.
#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "trefoil proxy --cluster HOST:PORT,... [--config FILE] [--NAME VALUE]...",
    after_help = HELP,
    after_long_help = HELP
)]
pub(crate) struct ProxyOptions {
    #[command(flatten)]
    server: ServerOptions,
}

const HELP: &str = "\
Run it beside the application, which sees one writable server. The proxy follows leaders and shards.
It stores nothing and is not a member of the cluster.

  --cluster HOST:PORT,...        client addresses of some of the nodes
  --cluster-peers HOST:PORT,...  their peer addresses instead, for a cluster with TLS
  --fallback HOST:PORT,...       nodes of a second region, for when its own is evacuated or lost
  --fallback-peers HOST:PORT,... their peer addresses instead
  --read-from leader|replica     where reads go; --zone NAME prefers a replica in that zone
  --http HOST:PORT               serve /readyz, /livez and /metrics there (default: off)

It also accepts the parameters of `trefoil server` for listeners, TLS, passwords, peer credentials,
client limits and logging. Give it the same peer secret and passwords as the nodes.

Examples:
  trefoil proxy --port 6380 --cluster 127.0.0.1:7001,127.0.0.1:7002
  trefoil proxy --cluster db-1:6379,db-2:6379 --peer-secret-file FILE --requirepass-file FILE";

/// Runs the proxy until it is asked to stop.
pub(crate) fn run(options: &ProxyOptions) -> Result<()> {
    let program = Program { accepts: trefoil_server::is_proxy_parameter, ..Program::default() };
    let settings = configuration::settings_of(&program, &options.server)?;
    configuration::run(settings, trefoil_server::serve_proxy)
}
