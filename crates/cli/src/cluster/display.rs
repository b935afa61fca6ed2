//! Shows the startup progress: one updating line per node on a terminal, or one line per change in
//! a pipe.

use std::io::IsTerminal as _;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use owo_colors::OwoColorize as _;
use trefoil_server::terminal::{escape, print_line};

use super::layout::Layout;
use super::readiness::Readiness;

/// The displayed state of each node while the cluster starts.
pub(super) struct Display {
    shown: Vec<Option<(Option<u32>, Readiness)>>,
    /// One progress line per node, or `None` if the output is not a terminal.
    bars: Option<Vec<ProgressBar>>,
    is_quiet: bool,
}

impl Display {
    pub(super) fn new(layout: &Layout, is_quiet: bool) -> Display {
        let bars = (!is_quiet && std::io::stdout().is_terminal()).then(|| {
            let lines = MultiProgress::new();
            let style = ProgressStyle::with_template("{spinner:.green} {prefix}  {msg}")
                .unwrap_or_else(|_| ProgressStyle::default_spinner());
            let bar = |node: u16| {
                let bar = lines.add(ProgressBar::new_spinner().with_style(style.clone()));
                bar.set_prefix(format!("node {node} on port {}", layout.client_port(node)));
                bar.enable_steady_tick(Duration::from_millis(100));
                bar
            };
            layout.nodes().map(bar).collect()
        });
        Display { shown: vec![None; layout.nodes().len()], bars, is_quiet }
    }

    /// Shows a node's state if it has changed.
    pub(super) fn show(&mut self, node: u16, shard: Option<u32>, state: &Readiness) {
        let shown = &mut self.shown[usize::from(node)];
        let current = Some((shard, state.clone()));
        if self.is_quiet || *shown == current {
            return;
        }
        *shown = current;
        let shard = shard.map_or(String::new(), |shard| format!("shard {shard}, "));
        match &self.bars {
            Some(bars) => {
                let bar = &bars[usize::from(node)];
                if state.is_final() {
                    bar.set_style(
                        ProgressStyle::with_template("  {prefix}  {msg}")
                            .unwrap_or_else(|_| ProgressStyle::default_spinner()),
                    );
                    bar.finish_with_message(shard + &paint(state));
                } else {
                    bar.set_message(format!("{shard}{state}"));
                }
            }
            None => print_line(&escape(&format!("node {node}: {shard}{state}"))),
        }
    }

    /// Stops updating the progress lines, and leaves them on the screen.
    pub(super) fn finish(self) {
        for bar in self.bars.into_iter().flatten() {
            bar.abandon();
        }
    }
}

fn paint(state: &Readiness) -> String {
    match state {
        _ if std::env::var_os("NO_COLOR").is_some() => state.to_string(),
        Readiness::Ended(_) => state.red().to_string(),
        _ => state.green().to_string(),
    }
}

/// A node whose process is running.
pub(super) struct Running {
    pub(super) node: u16,
    pub(super) pid: u32,
    pub(super) shard: Option<u32>,
    pub(super) state: Readiness,
}

/// The message that lists the running nodes and shows how to connect to them. `console` is the
/// address with the first node's access token, if that may be printed.
pub(super) fn banner(
    layout: &Layout,
    nodes: &[Running],
    needs_login: bool,
    console: Option<String>,
) -> String {
    let mut text =
        format!("\nThe cluster is up: {} of {} nodes.\n\n", nodes.len(), layout.members().count());
    for Running { node, pid, shard, state } in nodes {
        let (port, dir) = (layout.client_port(*node), layout.node_dir(*node));
        let region =
            layout.region_name(*node).map(|name| format!("{}  ", escape(name))).unwrap_or_default();
        let shard = shard.map_or(String::new(), |shard| format!("shard {shard}  "));
        text.push_str(&format!(
            "  node {node}  {region}{shard}redis-cli -p {port:<5}  process {pid:<7}  {}  {state}\n",
            escape(&dir.to_string_lossy())
        ));
    }
    match (console, nodes.first().filter(|_| !layout.overrides_http())) {
        (Some(url), _) => text.push_str(&format!("\nThe web console is at {}", escape(&url))),
        (None, Some(first)) => text.push_str(&console_without_token(layout, first, needs_login)),
        (None, None) => {}
    }
    if let (Some(first), Some(last)) =
        (layout.memcache_port(0), layout.memcache_port(layout.nodes().end - 1))
    {
        text.push_str(&format!("\nmemcached clients can use ports {first} to {last}."));
    }
    if let (Some(first), Some(last)) =
        (layout.websocket_port(0), layout.websocket_port(layout.nodes().end - 1))
    {
        text.push_str(&format!(
            "\nYjs editors can connect to ws://127.0.0.1:{first}/KEY, or to any port up to {last}."
        ));
    }
    if let Some(first) = nodes.first()
        && layout.region_name(first.node).is_some()
        && !layout.is_leaderless()
    {
        text.push_str(&format!(
            "\n`trefoil home --port {}` shows the region that runs locks, queues and counters.",
            layout.client_port(first.node)
        ));
    }
    if needs_login {
        text.push_str("\nClients must log in. For redis-cli and trefoil, set REDISCLI_AUTH.");
    }
    text + &first_steps(layout, nodes)
}

fn console_without_token(layout: &Layout, first: &Running, needs_login: bool) -> String {
    let (http, port) = (layout.http_port(first.node), layout.client_port(first.node));
    let address = format!("\nThe web console is at http://127.0.0.1:{http}/");
    match needs_login {
        true => address,
        false => format!("{address}\n`trefoil console -p {port}` prints a link that shows keys."),
    }
}

/// The end of the banner: what the cluster promises, and commands to try.
fn first_steps(layout: &Layout, nodes: &[Running]) -> String {
    let mut text = String::new();
    let writer = nodes.iter().find(|it| it.state == Readiness::Writes);
    let (reader, promise) = if layout.is_leaderless() {
        (nodes.last(), "Reads and writes use a majority quorum".to_owned())
    } else {
        let follower = nodes.iter().find(|it| it.state == Readiness::CaughtUp);
        (follower, format!("The acknowledgement policy is `{}`", layout.acks()))
    };
    text.push_str("\nEach node's output is in output.log in its directory.");
    if let Some(writer) = writer.filter(|_| layout.is_sharded()) {
        let port = layout.client_port(writer.node);
        text.push_str(&format!(
            " {promise}.\nThe keys are sharded, so clients need cluster mode. Try:\n\n  \
             redis-cli -c -p {port} SET greeting hello\n  \
             redis-cli -c -p {port} GET greeting\n  \
             trefoil status --port {port}\n"
        ));
    } else if let (Some(writer), Some(reader)) = (writer, reader) {
        let (write, read) = (layout.client_port(writer.node), layout.client_port(reader.node));
        text.push_str(&format!(
            " {promise}. Try:\n\n  \
             redis-cli -p {write} SET greeting hello\n  \
             redis-cli -p {read} GET greeting\n  \
             redis-cli -p {write} REPLICATION PROMISE\n"
        ));
    }
    text.push_str("\nCtrl-C stops all nodes.");
    text
}
