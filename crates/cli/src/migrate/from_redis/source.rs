//! The primaries of a Redis server or cluster, and the reads from them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use trefoil_migrate::quoted;
use trefoil_migrate::topology::{self, Address, Naming, View};
use trefoil_replica::export::redis_links::Slots;
use trefoil_status::record::{rows, text};
use trefoil_wire::address::join;
use trefoil_wire::resp::client::{Value, encode_command};

use crate::connection::{AskError, Connection, Connector};
use crate::migrate::MigrateOptions;
use crate::migrate::check::info_field;
use crate::migrate::cluster::{Member, Seeds, Temporary};
use crate::migrate::keys::{Key, about, bytes, for_each_key, scan};
use crate::target::{Target, is_denial};

const DEFAULT_LOAD_PERCENT: u32 = 25;
/// The most keys, and the intended bytes, that a primary buffers for one request.
const WINDOW_KEYS_MAX: usize = 256;
const WINDOW_BYTES: u64 = 1 << 20;
/// The assumed size of each value if the source refuses MEMORY USAGE.
const UNKNOWN_BYTES: u64 = WINDOW_BYTES / 16;

/// Whether the source is a Redis or Valkey. Returns `None` if none of its nodes answers.
pub(in crate::migrate) fn is_redis(seeds: &Seeds) -> Option<bool> {
    seeds.addresses.iter().find_map(|address| {
        let mut connection = Endpoint::of(&seeds.logins[0], address).ok()?.connect().ok()?;
        match connection.ask(&["INFO", "server"]) {
            Ok(info) => Some(info_field(&text(&info)?, "trefoil_version").is_none()),
            Err(AskError::Refused(_)) => match connection.ask(&["MIGRATION", "HELP"]) {
                Err(AskError::Refused(text)) => text.contains("unknown command").then_some(true),
                _ => None,
            },
            Err(AskError::Unreachable(_)) => None,
        }
    })
}

/// All that it takes to connect to one node.
#[derive(Clone)]
pub(super) struct Endpoint {
    connector: Connector,
    address: Address,
    /// The host that the operator named. A service can have one certificate for all its nodes.
    named_host: String,
}

impl Endpoint {
    fn of(login: &Target, address: &str) -> Result<Endpoint> {
        let Target { host, port, .. } = login.at(address)?;
        let address = Address { host: host.clone(), port };
        Ok(Endpoint { connector: login.connector()?, address, named_host: host })
    }

    fn connect(&self) -> Result<Connection, AskError> {
        let Address { host, port } = &self.address;
        let may_share_name = self.connector.tls.is_some()
            && host.parse::<IpAddr>().is_ok()
            && *host != self.named_host;
        match self.connector.open_resp2(host, *port, host) {
            Err(AskError::Unreachable(_)) if may_share_name => {
                self.connector.open_resp2(host, *port, &self.named_host)
            }
            opened => opened,
        }
    }

    pub(super) fn open(&self) -> Result<Member> {
        let address = join(&self.address.host, self.address.port);
        let label = format!("{address} of the source");
        match self.connect() {
            Ok(connection) => Ok(Member::new(String::new(), address, label, connection)),
            Err(AskError::Refused(text)) if is_denial(&text) => bail!("{label} replied: {text}"),
            Err(AskError::Refused(why) | AskError::Unreachable(why)) => {
                Err(Temporary(format!("cannot reach {label}: {why}")).into())
            }
        }
    }

    fn view(&self, node: &mut Member) -> Result<View> {
        let reply = text(&node.ask(&["CLUSTER", "NODES"])?).unwrap_or_default();
        let naming = if self.connector.tls.is_some() { Naming::Hostname } else { Naming::Ip };
        let view = View::parse(&reply, &self.address, naming).map_err(|text| anyhow!(text))?;
        ensure!(!view.is_resharding(), Temporary("the source is moving slots".into()));
        Ok(view)
    }
}

/// When a key expires.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Never,
    /// In Unix milliseconds.
    At(u64),
    /// In this many milliseconds after the instant. Before version 7, Redis says no more.
    After(Instant, u64),
}

/// The DUMP payload and the expiry of a key, if it exists.
pub(super) type Original = Option<(Vec<u8>, Expiry)>;

/// A primary, whose requests are spaced out to limit its load.
pub(super) struct Primary {
    pub(super) endpoint: Endpoint,
    pub(super) node: Member,
    /// Its last reply to INFO.
    pub(super) info: String,
    /// The time spent waiting to keep the load down.
    pub(super) rested: Duration,
    slots: Slots,
    db: u64,
    load_percent: u32,
    ready_at: Instant,
    has_expire_time: Option<bool>,
    has_memory_usage: bool,
}

impl Primary {
    pub(super) fn number(&self, field: &str) -> Option<u64> {
        info_field(&self.info, field)?.parse().ok()
    }

    /// The number of keys in each database that may have some.
    pub(super) fn databases(&mut self, limit: u64) -> Result<BTreeMap<u64, u64>> {
        let entry = |line: &str| -> Option<(u64, u64)> {
            let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((db.parse().ok()?, rest.split(',').next()?.parse().ok()?))
        };
        let mut found = BTreeMap::from([(0, 0)]);
        found.extend(self.info.lines().filter_map(entry));
        // Without that section of INFO, any database that can be selected may have keys.
        for db in (1..limit).take_while(|_| !self.info.contains("# Keyspace")) {
            if self.node.ask_if_allowed(&["SELECT", &db.to_string()])?.is_none() {
                break;
            }
            self.db = db;
            found.entry(db).or_default();
        }
        Ok(found)
    }

    /// Makes one request in a database. Its round trip is an upper bound of the server's work.
    pub(super) fn request<T>(
        &mut self,
        db: u64,
        exchange: impl FnOnce(&mut Member) -> Result<T>,
    ) -> Result<T> {
        if std::mem::replace(&mut self.db, db) != db {
            self.node.ask(&["SELECT", &db.to_string()])?;
        }
        let rest = self.ready_at.saturating_duration_since(Instant::now());
        std::thread::sleep(rest);
        self.rested += rest;
        let begun = Instant::now();
        let result = exchange(&mut self.node);
        self.ready_at = begun + begun.elapsed() * 100 / self.load_percent;
        result
    }

    /// Whether it has no keys, apart from those that the migration leaves out.
    pub(super) fn is_empty(
        &mut self,
        limit: u64,
        is_skipped: impl Fn(&Key) -> bool,
    ) -> Result<bool> {
        for db in self.databases(limit)?.into_keys() {
            let mut cursor = b"0".to_vec();
            let keys = self.request(db, |node| scan(node, &mut cursor))?;
            if cursor != b"0" || !keys.iter().all(&is_skipped) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Divides keys into the groups to read at once.
    pub(super) fn windows<'k>(&mut self, db: u64, keys: &'k [Key]) -> Result<Vec<&'k [Key]>> {
        let mut sizes = vec![UNKNOWN_BYTES; keys.len()];
        if self.has_memory_usage && keys.len() > 1 {
            self.has_memory_usage = self.request(db, |node| {
                let (mut request, mut is_allowed) = (Vec::new(), false);
                for key in keys {
                    encode_command(&mut request, &[b"MEMORY", b"USAGE", key]);
                }
                node.send(&request)?;
                for size in &mut sizes {
                    if let Some(reply) = node.receive_if_allowed()? {
                        (*size, is_allowed) =
                            (reply.as_integer().unwrap_or(0).unsigned_abs(), true);
                    }
                }
                Ok(is_allowed)
            })?;
        }
        Ok(split_by_size(keys, &sizes))
    }

    /// Reads keys. A write between the reads of an expiry and of its value is like one after both:
    /// its notification, or the next comparison, corrects the copy.
    pub(super) fn read(&mut self, db: u64, keys: &[Key]) -> Result<Vec<Original>> {
        if let (None, Some(key)) = (self.has_expire_time, keys.first()) {
            let reply = self.node.ask_if_allowed(&[&b"PEXPIRETIME"[..], key])?;
            self.has_expire_time = Some(reply.is_some());
        }
        let is_absolute = self.has_expire_time == Some(true);
        let command: &[u8] = if is_absolute { b"PEXPIRETIME" } else { b"PTTL" };
        self.request(db, |node| {
            let sent_at = Instant::now();
            node.send(&[for_each_key(command, keys), for_each_key(b"DUMP", keys)].concat())?;
            let mut next = |key: &Key| node.receive().map_err(about(db, key));
            let times = keys.iter().map(&mut next).collect::<Result<Vec<_>>>()?;
            let value = |(key, time): (&Key, Value)| {
                let expiry = match time.as_integer().context("an expiry time is no number")? {
                    ..=-2 => None,
                    -1 => Some(Expiry::Never),
                    ms if is_absolute => Some(Expiry::At(ms.unsigned_abs())),
                    ms => Some(Expiry::After(sent_at, ms.unsigned_abs())),
                };
                match next(key)? {
                    Value::Bulk(payload) => Ok(expiry.map(|expiry| (payload, expiry))),
                    Value::Null => Ok(None),
                    _ => bail!("invalid reply to DUMP"),
                }
            };
            keys.iter().zip(times).map(value).collect()
        })
    }
}

/// A key that exceeds [`WINDOW_BYTES`] is alone in its group.
fn split_by_size<'k>(keys: &'k [Key], sizes: &[u64]) -> Vec<&'k [Key]> {
    let (mut windows, mut start, mut total) = (Vec::new(), 0, 0_u64);
    for (at, &size) in sizes.iter().enumerate() {
        total = total.saturating_add(size);
        if at > start && (total > WINDOW_BYTES || at - start == WINDOW_KEYS_MAX) {
            windows.push(&keys[start..at]);
            (start, total) = (at, size);
        }
    }
    windows.push(&keys[start..]);
    windows
}

/// The source as one attempt sees it.
pub(in crate::migrate) struct Source {
    pub(super) primaries: Vec<Primary>,
    pub(super) is_cluster: bool,
}

impl Source {
    /// Connects through the first seed that works, and adds a cluster's other nodes to the seeds.
    pub(in crate::migrate) fn connect(
        seeds: &mut Seeds,
        options: &MigrateOptions,
    ) -> Result<Source> {
        let named_host = seeds.logins[0].at(&seeds.addresses[0])?.host;
        let mut failure = None;
        for address in seeds.addresses.clone() {
            let mut seed = Endpoint::of(&seeds.logins[0], &address)?;
            if !options.from.contains(&address) {
                seed.named_host.clone_from(&named_host);
            }
            match Source::connect_through(&seed, seeds, options) {
                Ok(source) => return Ok(source),
                Err(error) => _ = failure.get_or_insert(error),
            }
        }
        let error = failure.expect("there is an address");
        Err(match seeds.has_answered {
            true => error,
            false => anyhow!("{error:#}; check --from and the login options"),
        })
    }

    fn connect_through(
        seed: &Endpoint,
        seeds: &mut Seeds,
        options: &MigrateOptions,
    ) -> Result<Source> {
        let mut node = seed.open()?;
        let info = text(&node.ask(&["INFO"])?).unwrap_or_default();
        let is_cluster = info_field(&info, "cluster_enabled") == Some("1");
        let mut owners =
            vec![topology::Primary { address: seed.address.clone(), slots: Slots::all() }];
        if is_cluster {
            seeds.has_answered = true;
            let view = seed.view(&mut node)?;
            for address in view.addresses().map(|it| join(&it.host, it.port)) {
                seeds.addresses.extend((!seeds.addresses.contains(&address)).then_some(address));
            }
            owners = owners_in(&[view])?;
        }
        let default_load = if options.cutover { 100 } else { DEFAULT_LOAD_PERCENT };
        let mut primaries = Vec::new();
        for topology::Primary { address, slots } in owners {
            let endpoint = Endpoint { address, ..seed.clone() };
            let mut node = endpoint.open()?;
            // Otherwise the copy makes all keys look recently used to the source's eviction.
            node.ask_if_allowed(&["CLIENT", "NO-TOUCH", "ON"])?;
            primaries.push(Primary {
                endpoint,
                node,
                info: String::new(),
                rested: Duration::ZERO,
                slots,
                db: 0,
                load_percent: options.max_load.unwrap_or(default_load),
                ready_at: Instant::now(),
                has_expire_time: None,
                has_memory_usage: true,
            });
        }
        let mut source = Source { primaries, is_cluster };
        source.refresh()?;
        seeds.has_answered = true;
        Ok(source)
    }

    /// Reads INFO again. It fails after a failover or a move of slots, when a scan may miss keys.
    pub(super) fn refresh(&mut self) -> Result<()> {
        let mut views = Vec::new();
        for Primary { endpoint, node, info, .. } in &mut self.primaries {
            *info = text(&node.ask(&["INFO"])?).unwrap_or_default();
            let is_sentinel = info_field(info, "sentinel_masters").is_some();
            ensure!(
                !is_sentinel && info_field(info, "role").is_none_or(|it| it == "master"),
                Temporary(format!("{} of the source is not a primary", node.address))
            );
            views.extend(self.is_cluster.then(|| endpoint.view(node)).transpose()?);
        }
        if self.is_cluster {
            let owners = owners_in(&views)?;
            let known = self.primaries.iter().map(|it| (&it.endpoint.address, &it.slots));
            ensure!(
                owners.iter().map(|it| (&it.address, &it.slots)).eq(known),
                Temporary("the source has new primaries, or has moved slots".into())
            );
        }
        Ok(())
    }

    /// Divides keys by the index of their primary.
    pub(super) fn route(&self, keys: Vec<Key>) -> BTreeMap<usize, Vec<Key>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for key in keys {
            let at = self.primaries.iter().position(|it| it.slots.has_key(&key));
            groups.entry(at.expect("each slot has a primary")).or_default().push(key);
        }
        groups
    }

    /// The code of each function library, by name.
    pub(super) fn libraries(&mut self) -> Result<BTreeMap<Key, Vec<u8>>> {
        let mut found = BTreeMap::new();
        for primary in &mut self.primaries {
            let words = ["FUNCTION", "LIST", "WITHCODE"];
            // Not every server has functions, and not every service allows them.
            let reply = match primary.number("number_of_libraries") {
                Some(0) => continue,
                Some(_) => primary.node.ask(&words).context("cannot read the functions")?,
                None => primary.node.ask_if_allowed(&words)?.unwrap_or(Value::Null),
            };
            for library in rows(&reply) {
                let part = |name| bytes(library.get(name).unwrap_or(&Value::Null));
                let (name, code) = (part("library_name")?, part("library_code")?);
                let text =
                    format!("the source's primaries differ in the library {}", quoted(&name));
                ensure!(
                    *found.entry(name).or_insert_with(|| code.clone()) == code,
                    Temporary(text)
                );
            }
        }
        Ok(found)
    }
}

fn owners_in(views: &[View]) -> Result<Vec<topology::Primary>> {
    topology::primaries(views, &Slots::all())
        .map_err(|slots| Temporary(format!("the source has no primary for slots {slots}")).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_after_small_ones_are_read_one_at_a_time() {
        let sizes = [&[50; 300][..], &[20 << 20; 3], &[UNKNOWN_BYTES; 17]].concat();
        let keys = vec![Key::new(); sizes.len()];
        let lens = Vec::from_iter(split_by_size(&keys, &sizes).iter().map(|it| it.len()));
        assert_eq!(lens, [256, 44, 1, 1, 1, 16, 1]);
    }
}
