//! Starts the nodes, watches them, and stops them.
//!
//! If a node dies, the supervisor reports it with its last lines of output, and the other nodes
//! keep running. Only `trefoil cluster start` restarts it, because a user who kills a node wants to
//! see how the cluster behaves without it.

use std::io::{self, IsTerminal as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
use signal_hook::iterator::Signals;
use trefoil_clock::{SortedMap, SortedSet};
use trefoil_server::terminal::{print_error, print_line};

use super::child::{NodeProcess, describe};
use super::display::{Display, Running, banner};
use super::inventory::{Inventory, Node};
use super::layout::Layout;
use super::network::Network;
use super::query::{self, Endpoint, Role};
use super::readiness::Readiness;
use super::shards::Shards;
use super::{faults, stored};

/// The pause between two polls of the nodes.
const PACE: Duration = Duration::from_millis(100);
/// The pause with `--json`, because a test suite waits for many clusters and fault commands.
const SCRIPT_PACE: Duration = Duration::from_millis(20);
/// After this long, startup stops waiting for the nodes that have not caught up.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest that the other nodes of an existing cluster wait for the first one.
const HEAD_START: Duration = Duration::from_secs(2);

/// The end of each leader's log, by region and shard.
type LeaderEnds = SortedMap<(u16, Option<u32>), i64>;

/// The options for programs that start a cluster.
#[derive(Args, Clone, Copy, Default, Debug)]
pub(super) struct ScriptOptions {
    /// Print only one line of JSON, with the nodes' addresses and roles, once all nodes are ready.
    /// Fail if a node cannot start.
    #[arg(long)]
    json: bool,
    /// Kill the nodes and exit when standard input closes, so that they cannot outlive the program
    /// that has started the cluster.
    #[arg(long)]
    kill_on_eof: bool,
}

/// Owns the nodes' processes, and handles the signals that stop them.
pub(super) struct Supervisor<'a> {
    pub(super) layout: &'a Layout,
    pub(super) network: &'a Network,
    nodes: Vec<Watched>,
    password: Option<Vec<u8>>,
    signals: Signals,
    stop_asked: bool,
    prints_json: bool,
    /// With `--kill-on-eof`: a thread that ends when standard input does.
    input_reader: Option<JoinHandle<()>>,
}

struct Watched {
    number: u16,
    process: NodeProcess,
    /// Its shard, once it has reported one.
    shard: Option<u32>,
    /// Whether its exit has been reported.
    reported: bool,
    /// It ended in `trefoil cluster kill` or `start`, so the user may want to start it again.
    is_killed: bool,
}

impl Watched {
    /// Marks the node's exit as reported. It is a crash unless it was clean or an operator's
    /// signal.
    fn record_end(&mut self, status: ExitStatus) {
        self.reported = true;
        if !status.success() && !matches!(status.signal(), Some(SIGKILL | SIGTERM)) {
            let lines = self.process.last_lines().join("\n");
            trefoil_server::crash_log::record(&format!(
                "node {} {}\n{lines}",
                self.number,
                describe(status)
            ));
        }
    }
}

impl Watched {
    fn start(layout: &Layout, number: u16) -> Result<Watched> {
        let process = NodeProcess::start(layout.command(number), &layout.output(number))
            .with_context(|| format!("node {number}"))?;
        Ok(Watched { number, process, shard: None, reported: false, is_killed: false })
    }
}

impl<'a> Supervisor<'a> {
    /// Starts all nodes, and returns when they have caught up or the wait has timed out.
    pub(super) fn start(
        layout: &'a Layout,
        network: &'a Network,
        options: ScriptOptions,
    ) -> Result<Supervisor<'a>> {
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
        // The nodes report invalid parameters themselves.
        let password =
            match layout.settings(0).ok().and_then(|it| it.passwords().into_iter().next()) {
                None => crate::target::password_from_environment()?.map(String::into_bytes),
                configured => configured,
            };
        let read_input = || drop(io::copy(&mut io::stdin(), &mut io::sink()));
        let mut supervisor = Supervisor {
            layout,
            network,
            nodes: Vec::new(),
            password,
            signals,
            stop_asked: false,
            prints_json: options.json,
            input_reader: options.kill_on_eof.then(|| thread::spawn(read_input)),
        };
        let mut display = Display::new(layout, options.json);
        for number in layout.nodes().filter(|number| layout.is_removed(*number)) {
            display.show(number, None, &Readiness::Ended("removed from the cluster".into()));
        }
        let first = layout.first_nodes();
        ensure!(!first.is_empty(), "all nodes were removed from the cluster");
        for number in &first {
            supervisor.nodes.push(Watched::start(layout, *number)?);
        }
        let answers = |state: &Readiness| !matches!(state, Readiness::Started | Readiness::Busy(_));
        // A member with damaged files answers only once the others run.
        let may_rejoin = first.iter().all(|number| stored::can_rejoin(&layout.node_dir(*number)));
        let timeout = may_rejoin.then_some(HEAD_START).or(options.json.then_some(START_TIMEOUT));
        supervisor.wait(&mut display, timeout, answers)?;
        if !supervisor.is_stop_asked() {
            for number in layout.members().filter(|number| !first.contains(number)) {
                supervisor.nodes.push(Watched::start(layout, number)?);
            }
            supervisor.nodes.sort_by_key(|node| node.number);
            supervisor.wait(&mut display, Some(START_TIMEOUT), Readiness::is_final)?;
        }
        display.finish();
        Ok(supervisor)
    }

    /// Waits until the state of every started node satisfies `will_do`. Returns false on a signal
    /// or a timeout.
    fn wait(
        &mut self,
        display: &mut Display,
        timeout: Option<Duration>,
        will_do: impl Fn(&Readiness) -> bool,
    ) -> Result<bool> {
        let begun = Instant::now();
        let mut leader_ends = SortedMap::new();
        loop {
            let mut all = true;
            for node in 0..self.nodes.len() {
                let state = self.poll(node, &mut leader_ends);
                display.show(self.nodes[node].number, self.nodes[node].shard, &state);
                all &= will_do(&state);
            }
            // Nothing can start without the first nodes, which get unlimited time.
            if timeout.is_none() || self.nodes.len() == 1 || self.prints_json {
                self.check_running()?;
            }
            if all {
                return Ok(true);
            }
            if timeout.is_some_and(|most| begun.elapsed() > most) || self.is_stop_asked() {
                return Ok(false);
            }
            thread::sleep(self.pace());
        }
    }

    fn pace(&self) -> Duration {
        if self.prints_json { SCRIPT_PACE } else { PACE }
    }

    /// Fails with the last lines of a node that has exited.
    fn check_running(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            let Some(status) = node.process.ended() else { continue };
            let name = match node.number {
                0 => "the first node".to_owned(),
                number => format!("node {number}"),
            };
            let lines = node.process.last_lines().join("\n");
            bail!("{name} {}; its last lines:\n{lines}", describe(status));
        }
        Ok(())
    }

    /// Prints the line of `--json` once a test can inject its first fault.
    fn print_when_settled(&mut self) -> Result<()> {
        let begun = Instant::now();
        while !self.is_stop_asked() {
            self.check_running()?;
            let mut inventory = self.inventory();
            let Err(reason) = inventory.find_leaders().and_then(|()| inventory.check_settled())
            else {
                print_line(&inventory.to_json());
                break;
            };
            ensure!(begun.elapsed() < START_TIMEOUT, "the cluster is not ready: {reason:#}");
            thread::sleep(self.pace());
        }
        Ok(())
    }

    pub(super) fn inventory(&mut self) -> Inventory {
        let (faults, stopped) = (self.network.faults(), self.stopped_nodes());
        let row = |node: &Watched| {
            let pid = (!stopped.contains(&node.number)).then(|| node.process.pid());
            Node::new(self.layout, node.number, node.shard, pid)
        };
        Inventory {
            nodes: self.nodes.iter().map(row).collect(),
            password: self.password.clone(),
            is_leaderless: self.layout.is_leaderless(),
            faults: faults::describe(&faults, &stopped),
            partitions: faults.partitions,
        }
    }

    /// Polls a node's state. Records the end of each leader's log, to compare its followers with.
    fn poll(&mut self, node: usize, leader_ends: &mut LeaderEnds) -> Readiness {
        let Watched { number, process, shard, .. } = &mut self.nodes[node];
        if let Some(status) = process.ended() {
            return Readiness::Ended(describe(status));
        }
        let port = self.layout.client_port(*number);
        let endpoint = Endpoint { port, password: self.password.as_deref() };
        let mut answer = query::role(endpoint);
        // A member answers ROLE while it is still joining, or has no quorum.
        if self.layout.region_name(*number).is_some() && matches!(answer, Ok(Role::Leads { .. })) {
            answer = answer.and_then(|role| query::read(endpoint).map(|()| role));
        }
        if self.layout.is_sharded() && answer.is_ok() {
            *shard = query::shard(endpoint).or(*shard);
        }
        let group = (self.layout.region(*number), *shard);
        if let Ok(Role::Leads { end }) = &answer {
            leader_ends.entry(group).or_insert(*end);
        }
        let state = Readiness::of(answer, leader_ends.get(&group).copied());
        let is_new = matches!(self.layout.shards, Shards::New { .. });
        if is_new
            && state.is_final()
            && state != Readiness::NeedsLogin
            && !query::is_balanced(endpoint)
        {
            return Readiness::AwaitingSlots;
        }
        state
    }

    /// Prints how to use the cluster, then watches it until a signal asks it to stop. `serve` is
    /// called after each poll of the nodes.
    pub(super) fn run(mut self, mut serve: impl FnMut(&mut Self)) -> Result<()> {
        if self.prints_json {
            self.print_when_settled()?;
        } else if !self.is_stop_asked() {
            print_line(&self.banner());
        }
        while !self.is_stop_asked() {
            self.report_ends();
            if self.nodes.iter().all(|node| node.reported && !node.is_killed) {
                bail!("all nodes have exited");
            }
            serve(&mut self);
            thread::sleep(self.pace());
        }
        self.stop()
    }

    /// Kills those of the nodes that are running, and waits for their end.
    pub(super) fn kill(&mut self, numbers: &SortedSet<u16>) {
        for node in self.nodes.iter_mut().filter(|node| numbers.contains(&node.number)) {
            node.process.kill();
            (node.reported, node.is_killed) = (true, true);
        }
    }

    /// Starts those of the nodes that are stopped, and waits until they accept clients.
    pub(super) fn restart(&mut self, numbers: &SortedSet<u16>) -> Result<()> {
        let layout = self.layout.resumed();
        let mut stopped = self.stopped_nodes();
        stopped.retain(|number| numbers.contains(number));
        let mut starting = Vec::new();
        for (at, node) in self.nodes.iter_mut().enumerate() {
            if stopped.contains(&node.number) {
                *node = Watched { shard: node.shard, ..Watched::start(&layout, node.number)? };
                starting.push(at);
            }
        }
        let begun = Instant::now();
        for at in starting {
            let number = self.nodes[at].number;
            while self.poll(at, &mut LeaderEnds::new()) == Readiness::Started {
                ensure!(
                    begun.elapsed() < START_TIMEOUT && !self.is_stop_asked(),
                    "node {number} was started, but does not answer yet; see {}",
                    layout.output(number).display()
                );
                thread::sleep(self.pace());
            }
            let node = &mut self.nodes[at];
            if let Some(status) = node.process.ended() {
                (node.reported, node.is_killed) = (true, true);
                let lines = node.process.last_lines().join("\n");
                bail!("node {number} {}; its last lines:\n{lines}", describe(status));
            }
        }
        Ok(())
    }

    pub(super) fn stopped_nodes(&mut self) -> SortedSet<u16> {
        self.nodes.iter_mut().filter_map(|node| node.process.ended().map(|_| node.number)).collect()
    }

    fn banner(&mut self) -> String {
        let mut leader_ends = SortedMap::new();
        let mut running = Vec::new();
        // A shard's leader can come after its followers.
        for node in (0..self.nodes.len()).filter(|_| self.layout.is_sharded()) {
            self.poll(node, &mut leader_ends);
        }
        for node in 0..self.nodes.len() {
            let state = self.poll(node, &mut leader_ends);
            if !matches!(state, Readiness::Ended(_)) {
                let Watched { number, process, shard, .. } = &self.nodes[node];
                running.push(Running { node: *number, pid: process.pid(), shard: *shard, state });
            }
        }
        let port = self.layout.client_port(running.first().map_or(0, |it| it.node));
        let anonymous = Endpoint { port, password: None };
        let needs_login = Readiness::of(query::role(anonymous), None) == Readiness::NeedsLogin;
        // Other output may end up in a shared log, so only a terminal gets the access token.
        let console = io::stdout().is_terminal().then(|| query::console(anonymous));
        banner(self.layout, &running, needs_login, console.flatten())
    }

    /// Reports the nodes that have exited since the last poll.
    fn report_ends(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.reported) {
            let Some(status) = node.process.ended() else { continue };
            node.record_end(status);
            let lines = node.process.last_lines().join("\n");
            let (number, end) = (node.number, describe(status));
            print_error(&format!("node {number} {end}; its last lines:\n{lines}"));
        }
    }

    /// Whether a signal or the end of standard input has asked the cluster to stop.
    fn is_stop_asked(&mut self) -> bool {
        self.stop_asked |= self.signals.pending().next().is_some();
        self.stop_asked || self.has_input_ended()
    }

    fn has_input_ended(&self) -> bool {
        self.input_reader.as_ref().is_some_and(JoinHandle::is_finished)
    }

    fn print_progress(&self, text: &str) {
        if !self.prints_json {
            print_line(text);
        }
    }

    /// Stops all running nodes with SIGTERM, or kills them after a second signal.
    fn stop(mut self) -> Result<()> {
        if self.has_input_ended() {
            // Dropping the nodes kills them, even those that are suspended.
            self.report_ends();
            return Ok(());
        }
        self.print_progress("\nstopping; press Ctrl-C again to kill the nodes");
        for node in self.nodes.iter_mut().filter(|node| !node.reported) {
            node.process.terminate();
        }
        let mut unclean = 0;
        while let Some(left) = self.nodes.iter().position(|node| !node.reported) {
            // A closing terminal can send SIGHUP twice, which is not a request to kill.
            if self.signals.pending().any(|signal| signal != SIGHUP) || self.has_input_ended() {
                self.nodes.iter_mut().for_each(|node| node.process.kill());
            }
            match self.nodes[left].process.ended() {
                Some(status) => {
                    unclean += u32::from(!status.success());
                    self.nodes[left].record_end(status);
                    self.print_progress(&format!(
                        "node {} {}",
                        self.nodes[left].number,
                        describe(status)
                    ));
                }
                None => thread::sleep(self.pace()),
            }
        }
        if unclean > 0 {
            bail!("{unclean} nodes did not stop cleanly");
        }
        Ok(())
    }
}
