//! The merge workload: clients that write the same keys on all members, with or without quorums.
//!
//! They run random commands on every data type, and the operations that
//! [`merged`](crate::invariants::Act) checks. At the end, all nodes restart and must keep their
//! data.
//!
//! All replicas must also end with the same data, and drop their CRDT metadata and hints. The
//! workload runs in `merges` and in the odd seeds of `regions`, `leaderless` and `large`, which
//! vary `n`, `fsync`, `sloppy`, and live or static membership.

use trefoil_wire::resp::client::Value;

use super::Topology;
use super::cluster::Cluster;
use super::variants::{Extra, Size};
use super::workload::typed_command;
use crate::data::draw_line;
use crate::invariants::{Act, RENEWED_MS, SET_MEMBERS, handler_source, merged_state, witness_key};
use crate::model::{State, difference};
use crate::rng::Rng;
use crate::world::{Connection, Host, MS, Micros, NEVER, SECOND, START_MS, words};

/// The number of the first client among the owners of connections.
const FIRST_OWNER: usize = usize::MAX - 1_000;
const WRITERS: usize = 4;
const REGISTER_CLIENTS: usize = 2;
/// The time between two races, in which all idle writers set one new key without quorums.
const RACE_INTERVAL: Micros = SECOND;
const REGISTER: &str = "m:{register}";

/// All clients of the workload. There are none in a run without it.
#[derive(Default)]
pub(super) struct Mergers {
    clients: Vec<Merger>,
    keys: Keys,
    next_race: Micros,
    races: u64,
    /// When the clients of a small run stop. Otherwise they continue until the cluster has healed.
    stop_at: Option<Micros>,
    is_stopping: bool,
    /// The data on which the nodes had converged before they were restarted.
    converged: Option<State>,
}

/// The number of the newest key of each kind. Clients move on, so that many keys end in a conflict.
#[derive(Default)]
struct Keys {
    string: u64,
    session: u64,
    document: u64,
    lasting: u64,
    limiter: u64,
}

struct Merger {
    rng: Rng,
    uses_register: bool,
    /// The mean time between two requests, and the mean number of requests for each register write.
    gap: Micros,
    requests_per_write: u64,
    connection: Option<Connection>,
    has_quorums: bool,
    /// The number of outstanding replies, and the operation that the last one answers.
    pending: usize,
    operation: Option<usize>,
    due: Micros,
}

/// The commands of an operation. A write also adds its id to a set, which shows whether it has
/// survived.
pub(super) fn commands(id: usize, key: &str, act: Act) -> Vec<Vec<String>> {
    let read = format!("DOC.GET {key}");
    let lines = match act {
        Act::Get => return vec![words(&format!("GET {key}"))],
        Act::Count => vec![format!("INCRBY {key} 1")],
        Act::Set => vec![format!("SET {key} {id}{}", "-".repeat(id % 7))],
        Act::Create { deadline_ms } => vec![
            format!("SADD {key} {}", SET_MEMBERS.join(" ")),
            format!("PEXPIREAT {key} {deadline_ms}"),
        ],
        Act::Extend => vec![format!("PEXPIREAT {key} {RENEWED_MS}")],
        Act::Persist => vec![format!("PERSIST {key}")],
        Act::Request => vec![format!(
            "EVAL return(redis.call('INCR',KEYS[1])==1)and(redis.call('PEXPIREAT',KEYS[1],ARGV[1])) \
             1 {key} {RENEWED_MS}"
        )],
        Act::Reset => vec![format!("DEL {key}")],
        Act::Append => vec![read, format!("DOC.APPEND {key} {id},")],
        Act::Compact => vec![read, format!("DOC.COMPACT {key}")],
        Act::SaveVersion => vec![read, format!("DOC.VERSION SAVE {key} v{id}")],
        Act::Delete => vec![read, format!("DEL {key}")],
    };
    let end = [format!("SADD {} {id}", witness_key(key)), "EXEC".to_owned()];
    ["MULTI".to_owned()].into_iter().chain(lines).chain(end).map(|line| words(&line)).collect()
}

/// Validates the cores of the merging modes, and counts the states that leave no log message.
pub(super) fn sample(cluster: &mut Cluster) {
    let world = &mut cluster.world;
    for node in world.machines.iter().filter_map(|machine| machine.node()) {
        if !node.topology().merges() {
            continue;
        }
        let merging = &node.replica.merging;
        merging.validate();
        let has_hints = node.replica.keyspace.holdings().is_some_and(|it| !it.keeps.is_empty());
        let states = [
            (has_hints, "merges: samples with hints"),
            (
                merging.map().others().any(|peer| merging.link(peer).states > 1),
                "merges: samples after a repeated state transfer",
            ),
            (
                merging.shards().iter().any(|it| merging.quorum_marks().surplus(it) > 0),
                "merges: samples with a moving shard",
            ),
        ];
        states.into_iter().filter(|it| it.0).for_each(|(_, name)| world.coverage.note(name));
    }
}

impl Mergers {
    pub(super) fn start(cluster: &Cluster) -> Mergers {
        let Some(merges) = cluster.plan.merges else { return Mergers::default() };
        let mut seeds = Rng::new(merges.seed);
        let count = WRITERS + if merges.extra == Extra::Register { REGISTER_CLIENTS } else { 0 };
        let client = |number| {
            let (mut rng, uses_register) = (Rng::new(seeds.roll()), number >= WRITERS);
            Merger {
                uses_register,
                gap: if uses_register { 20 * MS } else { rng.within(30 * MS..150 * MS) },
                // Replicas grant read leases only while they are not writing.
                requests_per_write: rng.one_of([2, 10, 100]),
                connection: None,
                has_quorums: false,
                pending: 0,
                operation: None,
                due: cluster.world.now,
                rng,
            }
        };
        let end = cluster.world.now + cluster.plan.faults_for + SECOND;
        let stop_at = (merges.size == Size::Small).then_some(end);
        Mergers { clients: (0..count).map(client).collect(), stop_at, ..Mergers::default() }
    }

    pub(super) fn owns(owner: usize) -> bool {
        (FIRST_OWNER..FIRST_OWNER + WRITERS + REGISTER_CLIENTS).contains(&owner)
    }

    pub(super) fn deadline(&self) -> Option<Micros> {
        self.clients.iter().map(|client| client.due).min()
    }

    /// Lets each client end after its outstanding request.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn on_due(&mut self, cluster: &mut Cluster) {
        let now = cluster.world.now;
        self.is_stopping |= self.stop_at.is_some_and(|at| now >= at);
        if now >= self.next_race && !self.is_stopping {
            self.race(cluster);
        }
        for (number, client) in self.clients.iter_mut().enumerate().filter(|(_, it)| it.due <= now)
        {
            match client.pending {
                0 if self.is_stopping => client.due = NEVER,
                0 => client.send(cluster, number, &mut self.keys),
                _ => client.disconnect(now),
            }
        }
    }

    /// Random writes rarely leave a key with siblings, because a later write supersedes them. A
    /// small run rarely edits a document while it is deleted, so every second race does that there.
    fn race(&mut self, cluster: &mut Cluster) {
        let (now, is_small) = (cluster.world.now, self.stop_at.is_some());
        self.next_race = now + if is_small { RACE_INTERVAL / 2 } else { RACE_INTERVAL };
        self.races += 1;
        let document = format!("m:{{notes{}}}", self.keys.document);
        let writers = self.clients.iter_mut().take(WRITERS).enumerate();
        for (number, client) in writers.filter(|(_, it)| it.pending == 0) {
            let (key, act) = match is_small && self.races.is_multiple_of(2) {
                true => (document.clone(), if number == 0 { Act::Delete } else { Act::Append }),
                false => (format!("m:{{race{now}}}"), Act::Set),
            };
            let mut batch = vec![client.connect(cluster, number, false)];
            batch.extend(client.begin(cluster, &key, act));
            client.transmit(cluster, number, &batch);
        }
    }

    pub(super) fn on_readable(&mut self, cluster: &mut Cluster, owner: usize) {
        self.clients[owner - FIRST_OWNER].on_readable(cluster);
    }

    /// Restarts all nodes once they agree, and compares their data again. Returns what is missing.
    pub(super) fn converge(&mut self, cluster: &mut Cluster) -> Option<String> {
        cluster.plan.merges?;
        if self.clients.iter().any(|client| client.due != NEVER) {
            return Some("a request of the merge workload is unanswered".to_owned());
        }
        let state = match merged_state(&cluster.world) {
            Ok(state) => state,
            Err(missing) => return Some(missing),
        };
        if let Some(before) = &self.converged {
            let text = difference(before, &state)?;
            cluster.checker.fail("replay", format!("a restart has changed the data: {text}"));
            return None;
        }
        self.converged = Some(state);
        for host in cluster.active_hosts().collect::<Vec<_>>() {
            cluster.note("merges: restarts after convergence", host);
            cluster.kill(host);
        }
        Some("the nodes are restarting".to_owned())
    }
}

impl Merger {
    fn send(&mut self, cluster: &mut Cluster, number: usize, keys: &mut Keys) {
        let mut batch = Vec::new();
        if self.connection.is_none() || self.rng.one_in(if self.uses_register { 40 } else { 6 }) {
            let has_quorums = self.uses_register
                || (cluster.plan.topology == Topology::Leaderless && self.rng.one_in(2));
            batch.push(self.connect(cluster, number, has_quorums));
        }
        let now_ms = START_MS + cluster.world.now / MS;
        if self.uses_register || !self.rng.one_in(3) {
            let (key, act) = self.draw_operation(keys, now_ms);
            batch.extend(self.begin(cluster, &key, act));
        } else {
            batch.extend(self.draw_unchecked(cluster, now_ms));
        }
        self.transmit(cluster, number, &batch);
    }

    fn host(&self) -> Host {
        self.connection.as_ref().expect("it is open").host
    }

    /// Registers an operation with the checker, and returns its commands.
    fn begin(&mut self, cluster: &mut Cluster, key: &str, act: Act) -> Vec<Vec<String>> {
        let id =
            cluster.checker.begin_merged(&cluster.world, self.host(), key, act, self.has_quorums);
        self.operation = Some(id);
        commands(id, key, act)
    }

    fn transmit(&mut self, cluster: &mut Cluster, number: usize, batch: &[Vec<String>]) {
        let (now, host) = (cluster.world.now, self.host());
        let (id, lines) = (self.operation, batch.iter().map(|words| words.join(" ")));
        cluster.world.trace(format_args!(
            "m{number} asks n{host} for {id:?}: {:.400}",
            lines.collect::<Vec<_>>().join("; ")
        ));
        self.connection.iter().for_each(|connection| connection.send(batch));
        (self.pending, self.due) = (batch.len(), now + self.rng.one_of([SECOND / 2, 2 * SECOND]));
    }

    /// Opens a connection, and returns its first command.
    fn connect(&mut self, cluster: &Cluster, number: usize, has_quorums: bool) -> Vec<String> {
        let running: Vec<Host> =
            cluster.world.hosts().filter(|it| cluster.is_running(*it)).collect();
        let host = self.rng.pick(&running).copied().unwrap_or_default();
        self.connection =
            Some(Connection::open(&cluster.world.network, host, FIRST_OWNER + number));
        self.has_quorums = has_quorums;
        words(if self.has_quorums { "CONSISTENCY QUORUM" } else { "CONSISTENCY R 1 W 1" })
    }

    fn draw_operation(&mut self, keys: &mut Keys, now_ms: u64) -> (String, Act) {
        let rng = &mut self.rng;
        if self.uses_register {
            let act = if rng.one_in(self.requests_per_write) { Act::Set } else { Act::Get };
            return (REGISTER.to_owned(), act);
        }
        let (kind, number, act) = match rng.below(29) {
            0..=2 => ("number", 0, Act::Count),
            3..=6 => {
                keys.string += u64::from(rng.one_in(4));
                ("string", keys.string, Act::Set)
            }
            7..=9 => {
                keys.session += 1;
                let deadline_ms = now_ms + rng.within(100..1_600);
                ("session", keys.session, Act::Create { deadline_ms })
            }
            10..=12 => {
                let act = rng.one_of([Act::Extend, Act::Persist]);
                ("session", keys.session.saturating_sub(rng.below(4)), act)
            }
            13 => {
                // Only a node whose time is wrong can see this deadline pass.
                keys.lasting += 1;
                ("lasting", keys.lasting, Act::Create { deadline_ms: now_ms + 1_800_000 })
            }
            14..=18 => {
                keys.limiter += u64::from(rng.one_in(6));
                ("limiter", keys.limiter, if rng.one_in(3) { Act::Reset } else { Act::Request })
            }
            _ => {
                keys.document += u64::from(rng.one_in(16));
                let act = match rng.below(12) {
                    0 => Act::Delete,
                    1..=3 => Act::Compact,
                    4 => Act::SaveVersion,
                    _ => Act::Append,
                };
                ("notes", keys.document.saturating_sub(rng.below(2)), act)
            }
        };
        (format!("m:{{{kind}{number}}}"), act)
    }

    /// Commands of which only the convergence is checked.
    fn draw_unchecked(&mut self, cluster: &Cluster, now_ms: u64) -> Vec<Vec<String>> {
        let rng = &mut self.rng;
        if cluster.plan.merges.is_some_and(|it| it.extra == Extra::Handlers) && rng.one_in(12) {
            let modulus = rng.below(6) as usize;
            let mut set = words(&format!("CONFLICT HANDLER SET default {modulus}"));
            set.push(handler_source(modulus));
            return vec![if modulus == 0 { words("CONFLICT HANDLER DEL default") } else { set }];
        }
        if rng.one_in(30) {
            return ["SELECT 1", "FLUSHDB", "SELECT 0"].map(words).into();
        }
        let mut batch: Vec<_> =
            (0..rng.within(1..5)).map(|_| typed_command(&draw_line(now_ms, rng))).collect();
        if rng.one_in(3) {
            batch = [vec![words("MULTI")], batch, vec![words("EXEC")]].concat();
        }
        if rng.one_in(3) {
            batch = [vec![words("SELECT 1")], batch, vec![words("SELECT 0")]].concat();
        }
        batch
    }

    fn on_readable(&mut self, cluster: &mut Cluster) {
        let now = cluster.world.now;
        while let Some(connection) = &mut self.connection {
            let reply = match connection.receive() {
                Ok(Some(reply)) => reply,
                Ok(None) => return,
                Err(_) => return self.disconnect(now),
            };
            self.pending = self.pending.checked_sub(1).expect("a reply answers a request");
            if self.pending > 0 {
                continue;
            }
            self.due = now + self.rng.below(2 * self.gap);
            let Some(id) = self.operation.take() else { continue };
            if let Value::Error(text) = &reply {
                cluster.world.trace(format_args!("operation {id} gets {}", text.escape_ascii()));
                return self.disconnect(now);
            }
            cluster.world.trace(format_args!("operation {id} gets {reply:?}"));
            cluster.checker.on_merged_reply(now, id, &reply);
        }
    }

    fn disconnect(&mut self, now: Micros) {
        (self.connection, self.pending, self.operation) = (None, 0, None);
        self.due = now + self.rng.within(MS..100 * MS);
    }
}
