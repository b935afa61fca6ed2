//! The busiest keys and clients. A command runs on one node, so the nodes' counts add up.

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use super::{Ask, Estimate, Failures, HeavyHitters, MALFORMED, Metric, excerpt, first_error};
use crate::cluster::{Node, Status};
use crate::key::{Excerpt, escape};
use crate::record::Record;

/// How long the nodes count. With one second, the counts are rates.
const WINDOW_MS: &[u8] = b"1000";
/// A list has the first names by time, and those that lead only in commands or bytes.
const LISTED: [(Metric, usize); 3] =
    [(Metric::Nanos, 10), (Metric::Commands, 3), (Metric::Bytes, 3)];

/// The commands of one second on all data nodes.
#[derive(Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Activity {
    /// By time, the most first.
    pub keys: Vec<BusyKey>,
    pub clients: Vec<BusyClient>,
    /// Why a list is missing.
    pub keys_error: Option<String>,
    pub clients_error: Option<String>,
    /// Sentences about the nodes that have not answered.
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct BusyKey {
    pub db: u8,
    pub name: Excerpt,
    #[serde(flatten)]
    pub rates: Rates,
}

#[derive(Debug, Serialize)]
pub struct BusyClient {
    pub address: String,
    pub user: String,
    pub name: String,
    #[serde(flatten)]
    pub rates: Rates,
}

/// The errors are upper bounds.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Rates {
    pub commands_per_s: Estimate,
    /// Execution time.
    pub ns_per_s: Estimate,
    /// Of requests and replies.
    pub bytes_per_s: Estimate,
}

/// One of the two lists.
#[derive(Default)]
struct List {
    table: HeavyHitters,
    denial: Option<String>,
}

impl List {
    /// A node sends the reason instead of a table that the user may not see.
    fn decode(reply: &Value, name: &str) -> Result<List, String> {
        let reply = Record::new(reply);
        if let Some(why) = reply.said(name) {
            return Ok(List { denial: Some(why), ..List::default() });
        }
        let table = reply.get(name).and_then(HeavyHitters::decode).ok_or(MALFORMED)?;
        Ok(List { table, denial: None })
    }

    fn merge(&mut self, other: List) {
        self.table.merge(other.table);
        self.denial = self.denial.take().or(other.denial);
    }

    /// There are none if any node has denied the list, because they would pass for complete.
    fn rows<T>(&self, row: impl Fn(&[u8], Rates) -> Option<T>) -> Vec<T> {
        let mut names = Vec::new();
        for (metric, count) in LISTED.into_iter().filter(|_| self.denial.is_none()) {
            for (name, _) in self.table.ranking(metric).into_iter().take(count) {
                if !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        let rates = |name| Rates {
            commands_per_s: self.table.estimate(name, Metric::Commands),
            ns_per_s: self.table.estimate(name, Metric::Nanos),
            bytes_per_s: self.table.estimate(name, Metric::Bytes),
        };
        let mut rated = Vec::from_iter(names.into_iter().map(|name| (name, rates(name))));
        rated.sort_by_key(|(_, rates)| std::cmp::Reverse(rates.ns_per_s.value));
        rated.into_iter().filter_map(|(name, rates)| row(name, rates)).collect()
    }
}

impl Activity {
    /// Has each data node count its commands for a second. With a prefix, only the commands on keys
    /// that start with it count.
    pub fn collect(status: &Status, prefix: &[u8], ask: Ask<'_>) -> Activity {
        let words = [b"INSPECT", &b"ACTIVITY"[..], WINDOW_MS, prefix].map(<[u8]>::to_vec);
        // Asking a node that the status has found unreachable would only delay the rest.
        let nodes = status.nodes.iter().filter(|it| it.has_data());
        let (reachable, lost): (Vec<_>, Vec<_>) = nodes.partition(|it| it.is_reachable());
        let requests = Vec::from_iter(reachable.into_iter().map(|node| (node, words.to_vec())));
        let mut failures = Failures::new();
        let (mut keys, mut clients, mut is_answered) = (List::default(), List::default(), false);
        for ((node, _), reply) in requests.iter().zip(ask(&requests)) {
            let decode = |it| Ok((List::decode(&it, "keys")?, List::decode(&it, "clients")?));
            match reply.and_then(decode) {
                Ok((its_keys, its_clients)) => {
                    keys.merge(its_keys);
                    clients.merge(its_clients);
                    is_answered = true;
                }
                Err(error) => failures.push((node, error)),
            }
        }
        let failure = (!is_answered).then(|| first_error(&failures));
        let why = |node: &Node| node.error.clone().unwrap_or_else(|| "it is unreachable".into());
        failures.extend(lost.into_iter().map(|node| (node, why(node))));
        let warning = |(node, error): &(&Node, String)| {
            format!("The commands on {} are not counted: {error}", node.display_name)
        };
        Activity {
            keys: keys.rows(busy_key),
            clients: clients.rows(busy_client),
            keys_error: keys.denial.or(failure.clone()),
            clients_error: clients.denial.or(failure),
            warnings: failures.iter().filter(|_| is_answered).map(warning).collect(),
        }
    }
}

/// A key's name in a table starts with its database.
fn busy_key(name: &[u8], rates: Rates) -> Option<BusyKey> {
    let (&db, name) = name.split_first()?;
    Some(BusyKey { db, name: excerpt(name), rates })
}

/// A client's name in a table is its address, its user and its own name, with spaces in between.
fn busy_client(name: &[u8], rates: Rates) -> Option<BusyClient> {
    let mut words = name.splitn(3, |byte| *byte == b' ').map(escape);
    Some(BusyClient { address: words.next()?, user: words.next()?, name: words.next()?, rates })
}
