//! `trefoil memcached`: a node in cache mode that takes memcached's common flags.

use std::net::Ipv6Addr;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, ensure};
use clap::{Args, value_parser};

use crate::configuration::{self, ServerOptions};

/// The flags of `trefoil memcached`, with memcached's names.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct MemcachedOptions {
    /// TCP port.
    #[arg(short, long, default_value_t = 11211)]
    port: u16,
    /// Addresses to listen on, as HOST or HOST:PORT, separated by commas.
    #[arg(short, long, value_name = "ADDR", value_delimiter = ',', default_value = "127.0.0.1")]
    listen: Vec<String>,
    /// Memory for items, in megabytes.
    #[arg(short, long, value_name = "MB", default_value_t = 64, value_parser = value_parser!(u32).range(1..))]
    memory_limit: u32,
    /// Maximum number of connections.
    #[arg(short, long, value_name = "N", default_value_t = 1024, value_parser = value_parser!(u32).range(1..))]
    conn_limit: u32,
    /// Worker threads. [default: one per core]
    #[arg(short, long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    threads: Option<u16>,
    /// The largest item, in bytes or with the suffix k or m.
    #[arg(short = 'I', long, value_name = "SIZE", default_value = "1m", value_parser = item_size)]
    max_item_size: u64,
    /// Return an error when memory is full, instead of evicting the least recently used items.
    #[arg(short = 'M', long)]
    disable_evictions: bool,
    /// Only 0 is accepted: there is no UDP.
    #[arg(short = 'U', long, value_name = "PORT", default_value_t = 0)]
    udp_port: u16,
    /// More parameters, as for `trefoil server`.
    #[arg(last = true, value_name = "--NAME VALUE")]
    parameters: Vec<String>,
}

const EXAMPLES: &str = "\
Nothing is written to disk. For persistence and replication, use `trefoil server --memcache`.

Examples:
  trefoil memcached -m 1024
  trefoil memcached -l 0.0.0.0 -- --requirepass SECRET    remote clients, which must log in
  trefoil memcached -l 0.0.0.0 -- --protected-mode no     remote clients on a trusted network
  trefoil memcached -- --port 6379                        Redis clients as well";

/// Runs the cache until it is told to stop.
pub(crate) fn run(options: &MemcachedOptions) -> Result<()> {
    ensure!(options.udp_port == 0, "UDP is not supported; use -U 0 or omit it");
    let server = ServerOptions { words: options.server_words(), ..ServerOptions::default() };
    let settings = configuration::settings(&server)?;
    ensure!(
        !settings.memcache.persistence.load(Relaxed),
        "`trefoil memcached` never persists; use `trefoil server --memcache ADDR` instead"
    );
    let serves_resp = settings.port.load(Relaxed) != 0
        || settings.tls_port.load(Relaxed) != 0
        || settings.is_given("unixsocket");
    if serves_resp {
        trefoil_server::serve(settings)
    } else {
        trefoil_server::serve_gateways(settings)
    }
}

impl MemcachedOptions {
    fn server_words(&self) -> Vec<String> {
        let with_port = |host: &String| match host.parse::<Ipv6Addr>() {
            Ok(_) => format!("[{host}]:{}", self.port),
            Err(_) if host.contains(':') && !host.ends_with(']') => host.clone(),
            Err(_) => format!("{host}:{}", self.port),
        };
        let addresses: Vec<String> = self.listen.iter().map(with_port).collect();
        let policy = if self.disable_evictions { "noeviction" } else { "allkeys-lru" };
        let mut words = ["--persistence=no", "--port=0", "--http=off"].map(String::from).to_vec();
        words.extend([
            format!("--memcache={}", addresses.join(" ")),
            format!("--memcache-item-size-max={}", self.max_item_size),
            format!("--maxmemory={}mb", self.memory_limit),
            format!("--maxmemory-policy={policy}"),
            format!("--maxclients={}", self.conn_limit),
            format!("--threads={}", self.threads.unwrap_or(0)),
        ]);
        words.extend_from_slice(&self.parameters);
        words
    }
}

fn item_size(word: &str) -> Result<u64, &'static str> {
    let (digits, unit) = match (word.strip_suffix(['k', 'K']), word.strip_suffix(['m', 'M'])) {
        (Some(digits), _) => (digits, 1 << 10),
        (_, Some(digits)) => (digits, 1 << 20),
        _ => (word, 1),
    };
    let bytes = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    bytes
        .filter(|bytes| (1 << 10..=512 << 20).contains(bytes))
        .ok_or("expected a size from 1k to 512m")
}
