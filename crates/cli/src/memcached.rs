//! `trefoil memcached`: a node in cache mode that takes memcached's common flags.

use std::net::Ipv6Addr;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use trefoil_wire::address::{join, split};

use crate::configuration::{self, Program, ServerOptions};

/// The flags of `trefoil memcached`, with memcached's names.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
pub(crate) struct MemcachedOptions {
    /// TCP port. [default: 11211]
    #[arg(short, long)]
    port: Option<u16>,
    /// Addresses to listen on, as HOST or HOST:PORT, separated by commas. [default: 127.0.0.1]
    #[arg(short, long, value_name = "ADDR", value_delimiter = ',')]
    listen: Vec<String>,
    /// Memory for items, in megabytes. [default: 64]
    #[arg(short, long, value_name = "MB", value_parser = value_parser!(u32).range(1..))]
    memory_limit: Option<u32>,
    /// Maximum number of connections. [default: 1024]
    #[arg(short, long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    conn_limit: Option<u32>,
    /// Worker threads. [default: one per core]
    #[arg(short, long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    threads: Option<u16>,
    /// The largest item, in bytes or with the suffix k or m. [default: 1m]
    #[arg(short = 'I', long, value_name = "SIZE", value_parser = item_size)]
    max_item_size: Option<u64>,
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

/// The parameters that apply without a flag or a variable.
const DEFAULTS: [(&str, &str); 9] = [
    ("persistence", "no"),
    ("port", "0"),
    ("http", "off"),
    ("memcache", "127.0.0.1:11211"),
    ("memcache-item-size-max", "1mb"),
    ("maxmemory", "64mb"),
    ("maxmemory-policy", "allkeys-lru"),
    ("maxclients", "1024"),
    ("threads", "0"),
];

/// Runs the cache until it is told to stop.
pub(crate) fn run(options: &MemcachedOptions) -> Result<()> {
    ensure!(options.udp_port == 0, "UDP is not supported; use -U 0 or omit it");
    let server = ServerOptions { words: options.server_words(), ..ServerOptions::default() };
    let presets = DEFAULTS.map(|(name, value)| (name, value.to_owned())).to_vec();
    let settings = configuration::settings_of(&Program { presets, ..Program::default() }, &server)?;
    ensure!(
        !settings.memcache.persistence.load(Relaxed),
        "`trefoil memcached` never persists; use `trefoil server --memcache ADDR` instead"
    );
    let serves_resp = settings.port.load(Relaxed) != 0
        || settings.tls_port.load(Relaxed) != 0
        || settings.is_given("unixsocket");
    if serves_resp {
        configuration::run(settings, trefoil_server::serve)
    } else {
        configuration::run(settings, trefoil_server::serve_gateways)
    }
}

impl MemcachedOptions {
    /// The flags that were given, as those of `trefoil server`.
    fn server_words(&self) -> Vec<String> {
        let port = self.port.unwrap_or(11211);
        let with_port = |host: &String| match (host.parse::<Ipv6Addr>(), split(host)) {
            (Err(_), Some(_)) => host.clone(),
            _ => join(host, port),
        };
        let addresses = match &self.listen[..] {
            [] => self.port.map(|port| format!("127.0.0.1:{port}")),
            hosts => Some(Vec::from_iter(hosts.iter().map(with_port)).join(" ")),
        };
        let flags = [
            addresses.map(|addresses| format!("--memcache={addresses}")),
            self.max_item_size.map(|bytes| format!("--memcache-item-size-max={bytes}")),
            self.memory_limit.map(|megabytes| format!("--maxmemory={megabytes}mb")),
            self.disable_evictions.then(|| "--maxmemory-policy=noeviction".into()),
            self.conn_limit.map(|count| format!("--maxclients={count}")),
            self.threads.map(|count| format!("--threads={count}")),
        ];
        let mut words: Vec<String> = flags.into_iter().flatten().collect();
        words.extend_from_slice(&self.parameters);
        words
    }
}

fn item_size(word: &str) -> Result<u64, &'static str> {
    // memcached's k and m are powers of 1024.
    let suffix = if word.ends_with(['k', 'K', 'm', 'M']) { "b" } else { "" };
    trefoil_config::parse_memory(format!("{word}{suffix}").as_bytes())
        .map(i64::unsigned_abs)
        .filter(|bytes| (1 << 10..=512 << 20).contains(bytes))
        .ok_or("expected a size from 1k to 512m")
}
