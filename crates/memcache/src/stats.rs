//! Builds the `stats` reports from the server's INFO text and the gateways' counters.

use std::net::SocketAddr;

use crate::VERSION;
use crate::counters::{Counters, Outcome};
use crate::format::{Operation, Report};

type Rows = Vec<(&'static str, String)>;

/// Statistics that are fields of INFO under another name.
const FROM_INFO: [(&str, &str); 16] = [
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("pointer_size", "arch_bits"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "connected_clients"),
    ("connection_structures", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("limit_maxbytes", "maxmemory"),
    ("bytes", "used_memory"),
    ("evictions", "evicted_keys"),
    ("reclaimed", "expired_keys"),
];

const STORES: &[Operation] = &[Operation::Store, Operation::Cas];

/// Statistics that are sums of counters.
const COUNTED: [(&str, &[Operation], &[Outcome]); 22] = [
    ("cmd_get", &[Operation::Get], &Outcome::ALL),
    ("cmd_set", STORES, &Outcome::ALL),
    ("cmd_flush", &[Operation::Flush], &Outcome::ALL),
    ("cmd_touch", &[Operation::Touch], &Outcome::ALL),
    ("get_hits", &[Operation::Get], &[Outcome::Hit]),
    ("get_misses", &[Operation::Get], &[Outcome::Miss]),
    ("delete_hits", &[Operation::Delete], &[Outcome::Hit]),
    ("delete_misses", &[Operation::Delete], &[Outcome::Miss]),
    ("incr_hits", &[Operation::Increment], &[Outcome::Hit]),
    ("incr_misses", &[Operation::Increment], &[Outcome::Miss]),
    ("decr_hits", &[Operation::Decrement], &[Outcome::Hit]),
    ("decr_misses", &[Operation::Decrement], &[Outcome::Miss]),
    ("cas_hits", &[Operation::Cas], &[Outcome::Hit]),
    ("cas_misses", &[Operation::Cas], &[Outcome::Miss]),
    ("cas_badval", &[Operation::Cas], &[Outcome::Mismatch]),
    ("touch_hits", &[Operation::Touch], &[Outcome::Hit]),
    ("touch_misses", &[Operation::Touch], &[Outcome::Miss]),
    ("store_too_large", &[Operation::TooLarge], &Outcome::ALL),
    ("store_no_memory", STORES, &[Outcome::OutOfMemory]),
    ("auth_cmds", &[Operation::Login], &Outcome::ALL),
    ("auth_errors", &[Operation::Login], &[Outcome::Failed]),
    ("total_items", STORES, &[Outcome::Hit]),
];

/// Counters in `stats slabs`, where all items are in class 1.
const PER_CLASS: [&str; 8] = [
    "1:get_hits",
    "1:cmd_set",
    "1:delete_hits",
    "1:incr_hits",
    "1:decr_hits",
    "1:cas_hits",
    "1:cas_badval",
    "1:touch_hits",
];

/// The settings and counters that all memcached connections of a node share.
pub struct Service {
    address: SocketAddr,
    pub(crate) item_size_max: usize,
    /// One set for each worker.
    pub(crate) counters: Box<[Counters]>,
}

impl Service {
    /// Creates the state for a node with `workers` workers that listens on `address`.
    #[must_use]
    pub fn new(workers: usize, address: SocketAddr, item_size_max: usize) -> Service {
        let counters = (0..workers).map(|_| Counters::default()).collect();
        Service { address, item_size_max, counters }
    }

    pub(crate) fn report(&self, report: Report, info: &[u8]) -> Rows {
        let info = Info(str::from_utf8(info).unwrap_or_default());
        match report {
            Report::General => self.general(&info),
            Report::Settings => self.settings(&info),
            Report::Items if info.items() != "0" => vec![
                ("items:1:number", info.items()),
                ("items:1:mem_requested", info.field("used_memory")),
                ("items:1:evicted", info.field("evicted_keys")),
                ("items:1:reclaimed", info.field("expired_keys")),
                ("items:1:outofmemory", self.counted("store_no_memory")),
            ],
            Report::Slabs => {
                let mut rows = PER_CLASS.map(|name| (name, self.counted(&name[2..]))).to_vec();
                rows.push(("1:used_chunks", info.items()));
                rows.push(("active_slabs", "1".into()));
                rows.push(("total_malloced", info.field("used_memory")));
                rows
            }
            Report::Sizes => vec![("sizes_status", "disabled".into())],
            Report::Items | Report::Empty => Vec::new(),
        }
    }

    fn general(&self, info: &Info<'_>) -> Rows {
        let micros: u64 = info.field("server_time_usec").parse().unwrap_or(0);
        let mut rows = FROM_INFO.map(|(name, field)| (name, info.field(field))).to_vec();
        rows.extend([
            ("time", (micros / 1_000_000).to_string()),
            ("version", VERSION.into()),
            ("threads", self.counters.len().to_string()),
            ("curr_items", info.items()),
            // The listener rejects connections beyond the limit and is never paused.
            ("accepting_conns", "1".into()),
            ("listen_disabled_num", "0".into()),
            ("conn_yields", "0".into()),
        ]);
        rows.extend(COUNTED.map(|(name, ..)| (name, self.counted(name))));
        rows
    }

    fn settings(&self, info: &Info<'_>) -> Rows {
        let evictions = if info.field("maxmemory_policy") == "noeviction" { "off" } else { "on" };
        vec![
            ("maxbytes", info.field("maxmemory")),
            ("maxconns", info.field("maxclients")),
            ("tcpport", self.address.port().to_string()),
            ("udpport", "0".into()),
            ("inter", self.address.ip().to_string()),
            ("evictions", evictions.into()),
            ("num_threads", self.counters.len().to_string()),
            ("cas_enabled", "yes".into()),
            ("binding_protocol", "auto-negotiate".into()),
            ("item_size_max", self.item_size_max.to_string()),
            ("lru_crawler", "no".into()),
        ]
    }

    fn counted(&self, name: &str) -> String {
        let (_, operations, outcomes) =
            COUNTED.iter().find(|row| row.0 == name).expect("the name of a counted statistic");
        let mut sum = 0;
        for counters in &self.counters {
            for &operation in *operations {
                sum += outcomes.iter().map(|&it| counters.get(operation, it)).sum::<u64>();
            }
        }
        sum.to_string()
    }
}

/// The text of an INFO reply.
struct Info<'a>(&'a str);

impl Info<'_> {
    fn field(&self, name: &str) -> String {
        let value = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or("0").to_owned()
    }

    /// The number of keys in database 0.
    fn items(&self) -> String {
        let line = self.field("db0");
        line.split(',').find_map(|part| part.strip_prefix("keys=")).unwrap_or("0").to_owned()
    }
}
