//! Renders docs/gossip.md: a description of the protocol, and its measured convergence times.

use std::fmt::Write;

use trefoil_gossip::Options;

use super::{Cell, theory};

/// The table's columns.
pub(super) const COLUMNS: [&str; 11] = [
    "nodes",
    "loss",
    "update",
    "join seen",
    "joiner synced",
    "first detection",
    "full detection",
    "false suspicions",
    "false deaths",
    "datagrams/s",
    "KB/s",
];

/// Formats one row of the table.
pub(super) fn row(cell: &Cell) -> [String; 11] {
    let time = |time: Option<(f64, f64)>| match time {
        Some((mean, longest)) => format!("{mean:.1} ({longest:.1})"),
        None => "not within two minutes".to_owned(),
    };
    [
        cell.nodes.to_string(),
        format!("{}%", cell.loss_per_mille as f64 / 10.0),
        time(cell.rounds(|run| run.updated_ms)),
        time(cell.rounds(|run| run.joined_ms)),
        time(cell.rounds(|run| run.informed_ms)),
        time(cell.rounds(|run| run.detected_ms)),
        time(cell.rounds(|run| run.all_detected_ms)),
        format!("{:.2}", cell.mean(|run| run.false_suspicions)),
        format!("{:.4}", cell.mean(|run| run.false_deaths)),
        format!("{:.0}", cell.mean(|run| run.datagrams)),
        format!("{:.1}", cell.mean(|run| run.bytes) / 1_000.0),
    ]
}

fn markdown(rows: impl Iterator<Item = Vec<String>>, columns: &[&str]) -> String {
    let mut text = format!("| {} |\n|{}\n", columns.join(" | "), "--:|".repeat(columns.len()));
    for row in rows {
        writeln!(text, "| {} |", row.join(" | ")).expect("writing to a string cannot fail");
    }
    text
}

/// Renders the whole page as Markdown.
pub(super) fn page(cells: &[Cell], seed: u64) -> String {
    let times = Options::default();
    let measured = markdown(cells.iter().map(|cell| row(cell).to_vec()), &COLUMNS);
    let (period, gossip, fanout) =
        (times.probe_period_ms, times.gossip_interval_ms, times.gossip_fanout);
    let (timeout, sync) = (times.probe_timeout_ms, times.sync_interval_ms);
    let compared = compared(cells);
    let runs: Vec<String> = cells
        .iter()
        .filter(|cell| cell.loss_per_mille == 0)
        .map(|cell| {
            let runs = if cell.runs.len() == 1 { "run" } else { "runs" };
            format!("{} {runs} of {} nodes", cell.runs.len(), cell.nodes)
        })
        .collect();
    let runs = runs.join(", ");
    format!(
        "<!-- Written by `cargo xtask gossip --seed {seed}`; change crates/lab/src/gossip/page.rs instead. -->\n\
# Gossip

This page describes the gossip protocol, and how fast it converges as a cluster grows.

The nodes of a cluster use SWIM to detect failures and spread metadata. Gossip is informational: failover relies on leases, which are faster
and safer ([ADR 17](adr/0017-gossip-with-foca.md)).

Each node probes a random member every {period} ms. If there is no reply within {timeout} ms, it probes indirectly through three other members, and then
marks the member as *suspect*. A suspect that does not refute this within 2 to 7 seconds, depending on cluster size, is declared *down*.

Updates are piggybacked on probes and also sent to {fanout} random members every {gossip} ms. Each node transmits an update 4 + 2 log2 N times.
For anti-entropy, each node compares versions with a random member every {sync} ms.

![Convergence time by cluster size](gossip-rounds.svg)

## Convergence times

These figures come from the real gossip code on a simulated network, with delays of 1 to 5 ms and 1% duplicated datagrams.
Times are in **rounds** (probe periods of {period} ms) and show the mean, with the maximum in parentheses.
The sample is {runs}, with seed {seed}.
The tables omit 20% loss at 1,000 nodes or more.

* *update*: from a change in a node's metadata until all nodes have it.
* *join seen*: from a new node's first message to its seed until all nodes see it. *joiner synced*: until it has all nodes' metadata.
* *first detection*, *full detection*: from a crash until one node, or every node, declares it down.
* *false suspicions*, *false deaths*: per node and minute in a healthy cluster. A falsely declared node rejoins with a new generation.
* *datagrams/s*, *KB/s*: idle traffic sent per node. The server sends each datagram as one message on a TCP peer link; framing and encryption add 34 bytes.

{measured}
## Compared with theory

If each informed node sends an update to k = {fanout} others per tick, and a fraction q of the datagrams arrives, the update reaches N nodes in
ln N / ln(1 + kq) + ln N / kq ticks (Pittel 1987 covers k = q = 1). A tick is {gossip} ms, or {tick:.1} rounds. A crashed node is probed after about one round,
regardless of N (section 3.1 of the SWIM paper). Full detection adds one round for the probe to fail, the suspicion timeout and the dissemination time.

{compared}
The measured times grow with log N, as predicted. Updates spread faster than the model because they also travel on probes and replies.
Heavy loss delays detection, because a node that is itself suspected slows its probes.

## Sources
* Abhinandan Das, Indranil Gupta, Ashish Motivala: *SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol* (DSN 2002)
* Armon Dadgar, James Phillips, Jon Currey: *Lifeguard: Local Health Awareness for More Accurate Failure Detection* (DSN 2018)
* Boris Pittel: *On Spreading a Rumor* (SIAM Journal on Applied Mathematics 47, 1987)
",
        tick = gossip as f64 / period as f64,
    )
}

fn compared(cells: &[Cell]) -> String {
    let rows = cells.iter().filter(|cell| [0, 200].contains(&cell.loss_per_mille)).map(|cell| {
        let mean =
            |time: Option<(f64, f64)>| time.map_or("-".into(), |(mean, _)| format!("{mean:.1}"));
        let (nodes, loss) = (cell.nodes, cell.loss_per_mille);
        vec![
            nodes.to_string(),
            format!("{}%", loss / 10),
            mean(cell.rounds(|run| run.updated_ms)),
            format!("{:.1}", theory::spreading(nodes, loss)),
            mean(cell.rounds(|run| run.all_detected_ms)),
            format!("{:.1}", theory::death(nodes, loss)),
        ]
    });
    markdown(rows, &["nodes", "loss", "update", "expected", "full detection", "expected"])
}
