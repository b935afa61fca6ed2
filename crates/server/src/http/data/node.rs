//! `/api/node`: a node's slow commands, busiest commands, clients and settings.

use hyper::StatusCode;
use serde::Serialize;
use trefoil_config::settings::Settings;
use trefoil_status::cluster::Node as Member;
use trefoil_status::key::escape;
use trefoil_status::record::{Record, text};
use trefoil_wire::resp::client::Value;

use super::{Cluster, Failure, parameters};
use crate::http::message::{Request, Response, json};

const SLOW_MAX: &[u8] = b"32";
const CLIENTS_MAX: usize = 100;
/// The most bytes of a client's name, or of a setting.
const TEXT_BYTES_MAX: usize = 256;

/// The user may see some parts and not others.
#[derive(Serialize)]
struct Details {
    slow: Part<SlowCommand>,
    commands: Part<CommandTotals>,
    clients: Part<Client>,
    settings: Part<Setting>,
    /// The display names of the nodes whose settings are unknown.
    uncompared: Vec<String>,
}

#[derive(Serialize)]
struct Part<T> {
    rows: Vec<T>,
    /// The number of rows before they were cut.
    total: usize,
    error: Option<String>,
}

impl<T> Part<T> {
    fn of(reply: Result<Value, String>, read: impl FnOnce(&Value) -> Vec<T>) -> Part<T> {
        let rows = reply.as_ref().map(read).unwrap_or_default();
        Part { total: rows.len(), rows, error: reply.err() }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct SlowCommand {
    at_ms: u64,
    duration_us: u64,
    words: Vec<String>,
    client: String,
    client_name: String,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct CommandTotals {
    name: String,
    calls: u64,
    total_us: u64,
    /// Calls that failed or were rejected.
    errors: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Client {
    address: String,
    name: String,
    user: String,
    command: String,
    age_s: u64,
    idle_s: u64,
    memory: u64,
}

/// A parameter that differs from its default, or from another node. A secret has no values.
#[derive(Serialize)]
struct Setting {
    name: &'static str,
    value: Option<String>,
    default: String,
    /// Whether the nodes are expected to agree on it.
    uniform: bool,
    /// The display names and values of the nodes that have another value.
    others: Vec<(String, String)>,
}

pub(in crate::http) fn node(request: &Request, cluster: &Cluster<'_>) -> Result<Response, Failure> {
    let [name] = parameters(request, ["name"])?;
    let is_wanted = |it: &&Member| match &name {
        Some(name) => [&it.name, &it.display_name, &it.node].contains(&name),
        None => cluster.is_own(it),
    };
    let member = cluster.status.nodes.iter().find(is_wanted);
    let member = member.ok_or_else(|| Failure::NotFound("The cluster has no such node.".into()))?;
    let failed = |why| Failure::Node(format!("No answer from {}: {why}", member.display_name));
    let mut session = cluster.open(member).map_err(failed)?;
    let slow = Part::of(session.call(&[b"SLOWLOG", b"GET", SLOW_MAX]), slow_commands);
    let commands = Part::of(session.call(&[b"INFO", b"commandstats"]), command_totals);
    let config = session.call(&config_get(cluster.is_own(member)));
    // Last, because the session ends if the reply is too long.
    let mut clients = Part::of(session.call(&[b"CLIENT", b"LIST"]), clients);
    clients.rows.truncate(CLIENTS_MAX);
    let is_compared = |it: &&Member| config.is_ok() && it.node != member.node;
    let others = Vec::from_iter(cluster.status.nodes.iter().filter(is_compared));
    let (mut compared, mut uncompared) = (Vec::new(), Vec::new());
    for (other, reply) in others.iter().zip(cluster.ask(&others, &config_get(false))) {
        match reply {
            Ok(reply) => compared.push((other.display_name.as_str(), reply)),
            Err(_) => uncompared.push(other.display_name.clone()),
        }
    }
    let settings = Part::of(config, |own| settings(own, &compared));
    Ok(json(StatusCode::OK, &Details { slow, commands, clients, settings, uncompared }))
}

/// A peer link may be unencrypted, so only this node is asked `with_secrets`.
fn config_get(with_secrets: bool) -> Vec<&'static [u8]> {
    let names = trefoil_config::all().map(|it| it.name.as_bytes());
    let names = names.filter(|name| with_secrets || !trefoil_config::is_secret(name));
    [&b"CONFIG"[..], b"GET"].into_iter().chain(names).collect()
}

fn shown(bytes: &[u8]) -> String {
    match bytes.split_at_checked(TEXT_BYTES_MAX) {
        Some((start, [_, ..])) => escape(start) + "…",
        _ => escape(bytes),
    }
}

fn slow_commands(reply: &Value) -> Vec<SlowCommand> {
    let word = |value: &Value| shown(value.as_bytes().unwrap_or_default());
    let number = |value: &Value| text(value)?.parse::<u64>().ok();
    let row = |entry: &Value| {
        let [_, at_s, duration_us, words, client, name, ..] = entry.as_elements()? else {
            return None;
        };
        Some(SlowCommand {
            at_ms: number(at_s)?.saturating_mul(1_000),
            duration_us: number(duration_us)?,
            words: words.as_elements()?.iter().map(word).collect(),
            client: word(client),
            client_name: word(name),
        })
    };
    reply.as_elements().unwrap_or_default().iter().filter_map(row).collect()
}

/// The value of `name` in a line of `name=value` pairs.
fn field<'a>(line: &'a str, separator: char, name: &str) -> &'a str {
    let value = |pair: &'a str| pair.strip_prefix(name)?.strip_prefix('=');
    line.split(separator).find_map(value).unwrap_or_default()
}

/// Those that have taken the most time come first.
fn command_totals(reply: &Value) -> Vec<CommandTotals> {
    let row = |line: &str| {
        let (name, fields) = line.strip_prefix("cmdstat_")?.split_once(':')?;
        let number = |name| field(fields, ',', name).parse::<u64>().unwrap_or(0);
        Some(CommandTotals {
            name: name.into(),
            calls: number("calls"),
            total_us: number("usec"),
            errors: number("failed_calls").saturating_add(number("rejected_calls")),
        })
    };
    let mut rows = Vec::from_iter(text(reply).unwrap_or_default().lines().filter_map(row));
    rows.sort_unstable_by_key(|it| std::cmp::Reverse(it.total_us));
    rows
}

/// Those that use the most memory come first.
fn clients(reply: &Value) -> Vec<Client> {
    let row = |line: &str| {
        let word = |name| shown(field(line, ' ', name).as_bytes());
        let number = |name| field(line, ' ', name).parse().unwrap_or(0);
        Client {
            address: word("addr"),
            name: word("name"),
            user: word("user"),
            command: word("cmd"),
            age_s: number("age"),
            idle_s: number("idle"),
            memory: number("tot-mem"),
        }
    };
    let mut rows = Vec::from_iter(text(reply).unwrap_or_default().lines().map(row));
    rows.sort_unstable_by_key(|it| std::cmp::Reverse(it.memory));
    rows
}

fn settings(own: &Value, others: &[(&str, Value)]) -> Vec<Setting> {
    let defaults = Settings::default();
    let row = |parameter: &'static trefoil_config::Parameter| {
        let value_on = |reply| Record::new(reply).get(parameter.name).and_then(Value::as_bytes);
        let (value, default) = (value_on(own)?, parameter.text(&defaults));
        // CONFIG GET returns secrets, but this port may have no TLS.
        let is_secret = trefoil_config::is_secret(parameter.name.as_bytes());
        let differing = others.iter().filter(|_| !is_secret).filter_map(|(name, reply)| {
            Some(((*name).to_owned(), shown(value_on(reply).filter(|it| *it != value)?)))
        });
        let others = Vec::from_iter(differing);
        (value != default || !others.is_empty()).then(|| Setting {
            name: parameter.name,
            value: (!is_secret).then(|| shown(value)),
            default: shown(&default),
            uniform: trefoil_config::uniform().any(|(it, _)| it.name == parameter.name),
            others,
        })
    };
    trefoil_config::all().filter_map(row).collect()
}
