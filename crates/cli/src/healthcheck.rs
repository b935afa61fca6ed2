//! `trefoil healthcheck`: a probe of the local node for images that have no shell or curl.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, value_parser};
use trefoil_server::HealthCheck;
use trefoil_server::terminal::{escape, print_line};
use trefoil_wire::address::{join, split};

use crate::configuration::{self, Program, ServerOptions};

/// The flags of `trefoil healthcheck`.
#[derive(Args, Clone, Debug)]
#[command(after_help = HELP, after_long_help = HELP)]
pub(crate) struct HealthcheckOptions {
    /// Check only that the process is running. A node that is loading or waiting for peers passes.
    #[arg(long)]
    live: bool,
    /// The node's configuration file. [default: TREFOIL_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's `http` address. [default: TREFOIL_HTTP, the file, or 127.0.0.1:8379]
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Replaces the host of that address. You can also write `-h HOST` or `HOST:PORT`.
    #[arg(long, value_name = "HOST", conflicts_with = "http")]
    host: Option<String>,
    /// Replaces the port of that address. It is the HTTP port, not the client port.
    #[arg(long, short, value_name = "PORT", conflicts_with = "http")]
    port: Option<u16>,
    /// How long to wait for the answer.
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    timeout: u16,
}

const HELP: &str = "\
Exits with 0 if the check passes, and otherwise prints the reason and exits with 1.
It asks the node's HTTP listener, so it needs no password or certificate.

Examples:
  trefoil healthcheck
  trefoil healthcheck --live --config /etc/trefoil/trefoil.conf";

/// Fails unless the node passes the check.
pub(crate) fn run(options: HealthcheckOptions) -> Result<()> {
    let settings_with = |http: Option<String>| {
        let words = http.map(|http| format!("--http={http}")).into_iter().collect();
        let node = ServerOptions { config: options.config.clone(), words };
        configuration::without_secrets(&Program::default(), &node)
    };
    let mut settings = settings_with(options.http)?;
    if options.host.is_some() || options.port.is_some() {
        let configured = trefoil_transport::text(&settings.http);
        let (host, port) = split(&configured).unwrap_or(("127.0.0.1", 8379));
        let http = join(options.host.as_deref().unwrap_or(host), options.port.unwrap_or(port));
        settings = settings_with(Some(http))?;
    }
    let check = if options.live { HealthCheck::Live } else { HealthCheck::Ready };
    print_line(&escape(&check.run(&settings, Duration::from_secs(options.timeout.into()))?));
    Ok(())
}
