//! INFO. Sections and fields use Redis's names where the meaning is the same. Other fields start
//! with `trefoil_` or describe the log.

mod backup;
mod cluster;
mod combine;
mod commands;
mod homes;
mod memory;
mod proxy;
mod redis_links;
mod replication;
mod scrub;
mod sections;
mod sentinel;
mod stats;
mod text;

use std::sync::atomic::Ordering::Relaxed;

pub(super) use memory::MEMORY_STATS;
use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_node::node::Node;
use trefoil_node::session::{Presentation, ServerMode};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::ClientPorts;

use sections::{InfoContext, Section};
use text::Lines;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec {
        name: "info",
        arity: -1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::DANGEROUS),
        group: Group::Server,
        summary: "Returns the node's state and statistics.",
        args: &[Arg { multiple: true, ..Arg::optional("section", "", ArgKind::String) }],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        traits: Traits::DESCRIBES_NODE,
        on_proxy: Availability::Yes,
        on_sentinel_port: Availability::Yes,
        ..Spec::BASE
    },
    info,
)];

fn info(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let asked: Vec<&[u8]> = call.args.skip(1).iter().collect();
    let needs_figures = proxy::from_nodes().any(|section| is_requested(section, &asked));
    if needs_figures && call.worker.router().awaits_figures(call.session) {
        return Ok(Flow::Retry);
    }
    let (node, now_ms) = (&call.worker.node, call.worker.now_ms());
    let Presentation { mode, hides_role, .. } = call.session.presentation(node);
    let is_for_sentinel = super::redis_sentinel::is_sender(call);
    let hides_role = hides_role && !is_for_sentinel;
    let seen = InfoContext { mode, hides_role, is_for_sentinel, ..context(node, now_ms) };
    if call.session.is_sentinel() {
        let text = sentinel::text(&seen, call.session.record.local, |it| is_requested(it, &asked));
        // A Sentinel sends a bulk string in RESP3 too.
        call.reply().bulk(text.as_bytes());
        return Ok(Flow::Continue);
    }
    let text = text(&seen, |section| is_requested(section, &asked));
    let mut text = call.session.login.reader().filter_info(text);
    let is_only = |title: &[u8]| matches!(asked[..], [word] if word.eq_ignore_ascii_case(title));
    if std::mem::replace(&mut call.session.probes_with_info, is_only(b"sentinel"))
        && is_only(b"cluster")
    {
        // Redis has no value with a colon here, and a probe may split lines at every colon.
        text = text.split_inclusive('\n').filter(|line| line.matches(':').count() < 2).collect();
    }
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Continue)
}

/// The sections that REPLICATION STATUS includes.
pub(super) fn status_sections(node: &Node, ports: ClientPorts<'_>, now_ms: u64) -> String {
    let titles = ["Server", "Clients", "Memory", "Persistence", "Replication"];
    text(&InfoContext { ports, ..context(node, now_ms) }, |section| titles.contains(&section.title))
}

/// The sections that a node sends to a proxy, which combines those of several nodes.
#[must_use]
pub fn sections_for_proxy(node: &Node, now_ms: u64) -> String {
    // The keys are counted by shard instead.
    text(&context(node, now_ms), |section| {
        section.title != "Keyspace" && proxy::from_nodes().any(|it| it.title == section.title)
    })
}

fn context(node: &Node, now_ms: u64) -> InfoContext<'_> {
    let tracks_latency = node.replica.settings.timing.tracks_latency.load(Relaxed);
    let counters = node.counters.totals();
    let (mode, hides_role, is_for_sentinel) = (ServerMode::Standalone, false, false);
    let ports = node.replica.client_ports(None);
    InfoContext { node, mode, hides_role, now_ms, counters, tracks_latency, is_for_sentinel, ports }
}

fn text(seen: &InfoContext<'_>, is_wanted: impl Fn(&Section) -> bool) -> String {
    let mut lines = Lines::default();
    if seen.node.topology().is_proxy() {
        proxy::write(seen, &seen.node.proxy, is_wanted, &mut lines);
        return lines.into_text();
    }
    for section in sections::ALL.iter().filter(|section| is_wanted(section)) {
        lines.section(section.title);
        (section.write)(seen, &mut lines);
    }
    lines.into_text()
}

fn is_requested(section: &Section, asked: &[&[u8]]) -> bool {
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    asked.is_empty() && section.is_default
        || asked.iter().any(|word| {
            is(word, "all")
                || is(word, "everything")
                || is(word, "default") && section.is_default
                || is(word, section.title)
        })
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
        let start = info.find(&format!(" {name}:"))? + name.len() + 2;
        info[start..].split(' ').next()
    }

    #[test]
    fn sections_are_chosen_by_name() {
        let mut node = test_node(1);
        let mut client = node.client();
        let titles = |info: &str| -> Vec<String> {
            let parts = info.split("# ").skip(1);
            parts.map(|part| part.split(' ').next().unwrap_or("").to_string()).collect()
        };
        let default = [
            "Server",
            "TLS",
            "Clients",
            "Memory",
            "Persistence",
            "Stats",
            "Replication",
            "CPU",
            "Modules",
            "Errorstats",
            "Cluster",
            "Keyspace",
        ];
        assert_eq!(titles(&node.run(&mut client, "INFO")), default);
        assert_eq!(titles(&node.run(&mut client, "INFO default")), default);
        let all = node.run(&mut client, "INFO all");
        assert_eq!(titles(&all), titles(&node.run(&mut client, "INFO everything")));
        for more in ["Commandstats", "Latencystats"] {
            assert!(titles(&all).contains(&more.to_string()), "{more}");
        }
        assert_eq!(titles(&node.run(&mut client, "INFO memory SERVER")), ["Server", "Memory"]);
        assert_eq!(node.run(&mut client, "INFO none"), "$0");
    }

    #[test]
    fn statistics_count_commands_and_errors() {
        let mut node = test_node(1);
        let mut client = node.client();
        for line in ["SET a 1 EX 100", "GET a", "GET b", "INCR a x", "INCR a", "SET s x", "INCR s"]
        {
            node.run(&mut client, line);
        }
        let info = node.run(&mut client, "INFO everything");
        for (name, value) in [
            ("keyspace_hits", "1"),
            ("keyspace_misses", "1"),
            ("db0", "keys=2,expires=1,avg_ttl=0"),
            ("errorstat_ERR", "count=2"),
            ("total_error_replies", "2"),
            ("total_commands_processed", "6"),
            ("role", "master"),
            ("maxmemory_policy", "noeviction"),
        ] {
            assert_eq!(field(&info, name), Some(value), "{name}");
        }
        let incr = field(&info, "cmdstat_incr").expect("it ran");
        assert!(
            incr.starts_with("calls=2,usec=") && incr.ends_with(",rejected_calls=0,failed_calls=1")
        );
        let latency = field(&info, "latency_percentiles_usec_get").expect("it ran");
        assert!(latency.starts_with("p50=") && latency.contains(",p99.9="), "{latency}");
        let used = node.node.replica.keyspace.memory().to_string();
        assert_eq!(field(&info, "used_memory_dataset"), Some(used.as_str()));
        assert_eq!(field(&info, "run_id").map(str::len), Some(40));
    }
}
