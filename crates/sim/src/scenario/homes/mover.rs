//! The operator who creates, moves and deletes rules, without waiting for earlier changes.

use trefoil_replica::HomeState;
use trefoil_replication::multi_leader::homes::KeyHome;

use super::workload::{FORCED, OUTER, PREFIXES, text};
use crate::scenario::cluster::Cluster;
use crate::world::{Connection, Host, Micros, SECOND, words};

/// How long the operator waits for a reply.
const TIMEOUT: Micros = 20 * SECOND;

/// A command that awaits its reply.
struct Order {
    connection: Connection,
    sent_at: Micros,
    /// The coverage counter of its success.
    counter: &'static str,
}

/// The commands in flight.
pub(in crate::scenario) struct Mover {
    owner: usize,
    orders: Vec<Order>,
    /// The last error reply.
    pub(super) error: Option<String>,
}

impl Mover {
    pub(in crate::scenario) fn new(owner: usize) -> Mover {
        Mover { owner, orders: Vec::new(), error: None }
    }

    fn send(&mut self, cluster: &mut Cluster, host: Host, line: &str, counter: &'static str) {
        cluster.world.trace(format_args!("mover tells n{host}: {line}"));
        let connection = Connection::open(&cluster.world.network, host, self.owner);
        connection.send(&[words(line)]);
        self.orders.push(Order { connection, sent_at: cluster.world.now, counter });
    }

    pub(in crate::scenario) fn poll(&mut self, cluster: &mut Cluster) {
        let world = &mut cluster.world;
        self.orders.retain_mut(|Order { connection, sent_at, counter }| {
            let reply = match connection.receive() {
                Ok(Some(reply)) => reply,
                Ok(None) => {
                    return world.node_at(connection.host).is_some()
                        && world.now < *sent_at + TIMEOUT;
                }
                Err(_) => return false,
            };
            world.trace(format_args!("mover gets from n{}: {:?}", connection.host, text(&reply)));
            match reply.is_error() {
                true => self.error = text(&reply),
                false => world.coverage.note(counter),
            }
            false
        });
    }

    /// Changes a rule through any node or the proxy, and sometimes in a second region at once.
    pub(super) fn change(&mut self, cluster: &mut Cluster, may_force: bool) {
        let hosts = cluster.world.endpoints().len() as u64;
        let (host, prefix) = (cluster.world.rng.below(hosts), cluster.world.rng.one_of(PREFIXES));
        self.change_on(cluster, host as Host, prefix, may_force);
        if cluster.world.rng.one_in(3) {
            let (rival, any) = (cluster.any_host(), cluster.world.rng.one_of(PREFIXES));
            let prefix = cluster.world.rng.one_of([prefix, prefix, any]);
            self.change_on(cluster, rival, prefix, may_force);
        }
    }

    fn change_on(&mut self, cluster: &mut Cluster, host: Host, prefix: &str, may_force: bool) {
        let Some(table) = cluster.world.node_at(host).and_then(|it| it.replica.home_table()) else {
            return;
        };
        let (own, current) = (table.directory().own, table.lookup(0, prefix.as_bytes()).home);
        let regions = table.directory().leaders.keys().copied().chain([own]);
        let others: Vec<_> = regions.filter(|it| Some(*it) != current).collect();
        let home = table.name(*cluster.world.rng.pick(&others).unwrap_or(&own));
        let (line, counter) = match current.filter(|it| *it != own) {
            Some(lost) if may_force && prefix == FORCED => {
                cluster.checker.homed.forced.insert(FORCED);
                let lost = table.name(lost);
                (format!("HOME SET {prefix} {home} WITHOUT {lost}"), "homes: rules forced")
            }
            _ if ![OUTER, FORCED].contains(&prefix) && cluster.world.rng.one_in(3) => {
                (format!("HOME DEL {prefix}"), "homes: rules deleted")
            }
            _ => (format!("HOME SET {prefix} {home}{}", kind_of_rule(cluster)), "homes: rules set"),
        };
        self.send(cluster, host, &line, counter);
    }

    /// Moves the default home through any node or the proxy, or sets or deletes a prefix's rule.
    pub(in crate::scenario) fn change_default(&mut self, cluster: &mut Cluster, prefix: &str) {
        let host = cluster.world.rng.below(cluster.world.endpoints().len() as u64) as Host;
        let Some(table) = cluster.world.node_at(host).and_then(|it| it.replica.home_table()) else {
            return;
        };
        let (own, current) = (table.directory().own, table.default_home().and_then(|it| it.home));
        let regions = table.directory().leaders.keys().copied().chain([own]);
        let others: Vec<_> = regions.filter(|it| Some(*it) != current).collect();
        let home = table.name(*cluster.world.rng.pick(&others).unwrap_or(&own));
        let line = match cluster.world.rng.below(6) {
            0 => format!("HOME SET {prefix} {home}{}", kind_of_rule(cluster)),
            1 => format!("HOME DEL {prefix}"),
            _ => format!("HOME DEFAULT {home}{}", kind_of_rule(cluster)),
        };
        self.send(cluster, host, &line, "homes: rules set");
    }

    /// Takes the default home and a prefix away from the region that may be removed. Returns what
    /// is missing until then.
    pub(in crate::scenario) fn settle_default(
        &mut self,
        cluster: &mut Cluster,
        prefix: &str,
    ) -> Option<String> {
        if !self.orders.is_empty() {
            return Some("a HOME command is unanswered".to_owned());
        }
        let table = cluster.world.node_at(0)?.replica.home_table()?;
        // A majority home leaves that region by itself.
        let is_spare = |it: KeyHome| {
            !it.is_majority && it.home.is_some_and(|it| it.0 >= cluster.plan.shards as u32)
        };
        let line = if is_spare(table.default_home()?) {
            "HOME DEFAULT r0".to_owned()
        } else if is_spare(table.lookup(0, prefix.as_bytes())) {
            format!("HOME DEL {prefix}")
        } else {
            return None;
        };
        self.send(cluster, 0, &line, "homes: rules set");
        Some(format!("{line} has no effect: {:?}", self.error))
    }

    /// Gives each key a home in a region that will not be removed. Returns what is missing until
    /// all rules are active everywhere.
    pub(super) fn settle(&mut self, cluster: &mut Cluster) -> Option<String> {
        if !self.orders.is_empty() {
            return Some("a HOME command is unanswered".to_owned());
        }
        let Some(node) = cluster.world.node_at(0) else {
            return Some("n0 is not running".to_owned());
        };
        let lasting: Vec<_> = (0..cluster.plan.shards).map(|it| format!("r{it}")).collect();
        let table = node.replica.home_table();
        let is_homeless = |prefix: &&str| {
            let Some(table) = &table else { return true };
            let KeyHome { home, is_majority, .. } = table.lookup(0, prefix.as_bytes());
            !is_majority && home.is_none_or(|it| !lasting.iter().any(|name| name == table.name(it)))
        };
        let Some(prefix) = PREFIXES.into_iter().find(is_homeless) else {
            return inactive_rule(cluster);
        };
        let home = cluster.world.rng.pick(&lasting).expect("a cluster has regions");
        self.send(cluster, 0, &format!("HOME SET {prefix} {home}"), "homes: rules set");
        Some(format!("{prefix} gets no lasting home: {:?}", self.error))
    }
}

/// The word that makes most rules majority rules, if the plan wants that.
fn kind_of_rule(cluster: &mut Cluster) -> &'static str {
    if cluster.plan.elects_homes && !cluster.world.rng.one_in(6) { " MAJORITY" } else { "" }
}

/// Why the nodes and the proxy do not all route by the same active rules, if they do not.
pub(in crate::scenario) fn inactive_rule(cluster: &Cluster) -> Option<String> {
    let world = &cluster.world;
    let rules = |host| {
        let mut rules = world.node_at(host)?.replica.home_table()?.directory().rules.clone();
        // A proxy does not know which homes are elected.
        rules.values_mut().for_each(|it| it.is_majority = false);
        Some(rules)
    };
    world.endpoints().filter(|host| !cluster.parked.contains(host)).find_map(|host| {
        if rules(host).is_none() || rules(host) != rules(0) {
            return Some(format!("n{host} has the rules {:?}, and n0 {:?}", rules(host), rules(0)));
        }
        let replica = &world.node_at(host)?.replica;
        let mut statuses = replica.home_statuses().into_iter().chain(replica.default_home_status());
        let rule = statuses.find(|it| {
            !matches!(it.state, HomeState::Active | HomeState::Deleted)
                || (it.is_majority && it.elected != it.home)
        })?;
        Some(format!("a rule does not become active on n{host}: {rule:?}"))
    })
}
