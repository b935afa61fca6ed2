//! The ports, directory and command line of each node of a local cluster.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use trefoil_clock::SortedSet;

use super::members::Membership;
use super::network::Network;
use super::relay::{Dialer, Relay};
use super::shards::{Shards, default_nodes};
use super::{ClusterOptions, stored};
use crate::configuration::{self, ServerOptions};

/// The offset from a node's client port to its HTTP port.
const HTTP_OFFSET: u16 = 1000;
/// The offset from a node's client port to its peer port.
const PEER_OFFSET: u16 = 2000;

/// The ports, directories and topology of a local cluster. Nodes are numbered from 0.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    program: PathBuf,
    nodes: u16,
    pub(super) base_port: u16,
    memcache: Option<u16>,
    websocket: Option<u16>,
    data_dir: PathBuf,
    /// The value of `--acks`, if it was given.
    acks: Option<String>,
    /// The region names. Empty if there is only one region.
    regions: Vec<String>,
    /// Whether the cluster is leaderless, so that each command needs a majority of the nodes.
    leaderless: bool,
    pub(super) shards: Shards,
    membership: Membership,
    /// The one-way delay between two regions.
    delay: Duration,
    /// Whether `--faults` was given.
    faults: bool,
    parameters: Vec<String>,
}

pub(super) fn node_dir(data_dir: &Path, node: u16) -> PathBuf {
    data_dir.join(node_name(node))
}

pub(super) fn node_name(node: u16) -> String {
    format!("node-{node}")
}

impl Layout {
    pub(super) fn new(program: PathBuf, options: &ClusterOptions) -> Result<Layout> {
        let leaderless = options.leaderless.then_some(options.nodes.unwrap_or(3));
        let mut regions = options.regions.clone();
        regions
            .extend(leaderless.into_iter().flat_map(|nodes| (0..nodes).map(|at| format!("n{at}"))));
        let count = u16::try_from(regions.len())?;
        let nodes = options.nodes.unwrap_or(if regions.is_empty() {
            default_nodes(options)
        } else {
            count
        });
        if options.leaderless && nodes < 2 {
            bail!("leaderless mode needs --nodes 2 or more");
        }
        if count == 1 || count > nodes {
            bail!(
                "--regions needs at least two names and a node for each: got {nodes} nodes for \
                 {count} regions"
            );
        }
        Ok(Layout {
            program,
            nodes,
            base_port: options.base_port.pick(),
            memcache: options.memcache,
            websocket: options.websocket,
            data_dir: options.data_dir.clone(),
            acks: options.acks.clone(),
            membership: Membership::of(&options.data_dir, nodes, &regions)?,
            regions,
            leaderless: options.leaderless,
            shards: Shards::new(options, nodes)?,
            delay: Duration::from_millis(options.round_trip.into()) / 2,
            faults: options.faults,
            parameters: options.parameters.clone(),
        })
    }

    /// The index of a node's region, which is 0 if there is only one.
    pub(super) fn region(&self, node: u16) -> u16 {
        node % self.regions_count()
    }

    /// The name of a node's region, or `None` if there is only one region.
    pub(super) fn region_name(&self, node: u16) -> Option<&str> {
        self.regions.get(usize::from(self.region(node))).map(String::as_str)
    }

    fn regions_count(&self) -> u16 {
        (self.regions.len() as u16).max(1)
    }

    /// Whether the links between the nodes pass through this process.
    pub(super) fn has_relays(&self) -> bool {
        self.faults || !self.delay.is_zero()
    }

    /// Puts a relay in front of each node's peer port, if the cluster has relays.
    pub(super) fn start_relays(&self, network: &Arc<Network>) -> Result<()> {
        for node in self.members().filter(|_| self.has_relays()) {
            let dialer = |other| Dialer {
                node: other,
                dir: self.node_dir(other),
                is_nearby: self.region(other) == self.region(node),
            };
            let relay = Relay {
                node,
                target_port: self.listening_peer_port(node),
                distance: self.delay,
                dialers: self.nodes().map(dialer).collect(),
                network: Arc::clone(network),
            };
            relay.start(TcpListener::bind((Ipv4Addr::LOCALHOST, self.peer_port(node)))?)?;
        }
        Ok(())
    }

    /// The members with these numbers, names, client ports or region names.
    pub(super) fn find_nodes(&self, names: &[String]) -> Result<SortedSet<u16>> {
        let mut found = SortedSet::new();
        for name in names {
            let is_named = |node: &u16| {
                [node.to_string(), node_name(*node), self.client_port(*node).to_string()]
                    .contains(name)
            };
            let in_region = |node: &u16| self.region_name(*node) == Some(name.as_str());
            let nodes: Vec<u16> = match self.members().find(is_named) {
                Some(node) => vec![node],
                None => self.members().filter(in_region).collect(),
            };
            if nodes.is_empty() {
                let known: Vec<_> = self.members().map(|node| node.to_string()).collect();
                bail!("the local cluster has no node {name:?}; its nodes are {}", known.join(", "));
            }
            found.extend(nodes);
        }
        Ok(found)
    }

    /// The layout for starting a node again while the cluster runs. It omits the flags that found
    /// a cluster, because the policies and shards may have been changed since.
    pub(super) fn resumed(&self) -> Layout {
        let mut layout = Layout { acks: None, ..self.clone() };
        if let Shards::New { .. } = layout.shards {
            layout.shards = Shards::Stored { removed: SortedSet::new() };
        }
        if let Membership::Live { admitted, .. } = &mut layout.membership {
            admitted.extend(self.members());
        }
        layout
    }

    pub(super) fn nodes(&self) -> std::ops::Range<u16> {
        0..self.nodes
    }

    /// The nodes to start.
    pub(super) fn members(&self) -> impl Iterator<Item = u16> + '_ {
        self.nodes().filter(|node| !self.is_removed(*node))
    }

    /// Whether a node has left the cluster for good.
    pub(super) fn is_removed(&self, node: u16) -> bool {
        self.shards.is_removed(node) || self.membership.is_removed(node)
    }

    /// The nodes that must be running before the others start.
    pub(super) fn first_nodes(&self) -> Vec<u16> {
        match &self.membership {
            Membership::Live { admitted, .. } if admitted.is_empty() => self.seeds().collect(),
            Membership::Live { admitted, .. } => admitted.iter().copied().take(1).collect(),
            Membership::SingleLeader | Membership::Static => self.members().take(1).collect(),
        }
    }

    /// The first node of each region, which is its initial leader.
    fn seeds(&self) -> impl Iterator<Item = u16> + '_ {
        self.members().filter(|node| self.first_of_region(*node) == *node)
    }

    fn first_of_region(&self, node: u16) -> u16 {
        self.members().find(|other| self.region(*other) == self.region(node)).unwrap_or(node)
    }

    pub(super) fn is_sharded(&self) -> bool {
        self.shards != Shards::Unsharded
    }

    /// The acknowledgement policy: the value of `--acks`, or else the stored or default one.
    pub(super) fn acks(&self) -> String {
        let first = self.node_dir(self.members().next().unwrap_or(0));
        let stored = || Some(stored::manifest(&first)?.value("acks").to_owned());
        let group_size = match self.shards {
            Shards::New { size, .. } => size,
            _ => self.nodes / self.regions_count(),
        };
        let default = if group_size >= 2 { "semi-sync:1" } else { "async" };
        self.acks.clone().or_else(stored).unwrap_or_else(|| default.to_owned())
    }

    /// Whether the cluster is leaderless, so that every node accepts writes.
    pub(super) fn is_leaderless(&self) -> bool {
        self.leaderless
    }

    pub(super) fn client_port(&self, node: u16) -> u16 {
        self.base_port + node
    }

    pub(super) fn memcache_port(&self, node: u16) -> Option<u16> {
        self.memcache.map(|first| first + node)
    }

    pub(super) fn websocket_port(&self, node: u16) -> Option<u16> {
        self.websocket.map(|first| first + node)
    }

    pub(super) fn http_port(&self, node: u16) -> u16 {
        self.base_port + HTTP_OFFSET + node
    }

    /// Whether the nodes' extra parameters move the HTTP listener or turn it off.
    pub(super) fn overrides_http(&self) -> bool {
        self.parameters.iter().any(|word| word == "--http" || word.starts_with("--http="))
    }

    /// The port that other nodes connect to.
    fn peer_port(&self, node: u16) -> u16 {
        self.base_port + PEER_OFFSET + node
    }

    /// The node's own peer listener, which is behind its relay if there is one.
    fn listening_peer_port(&self, node: u16) -> u16 {
        self.peer_port(node) + if self.has_relays() { self.nodes } else { 0 }
    }

    /// The node's data directory.
    pub(super) fn node_dir(&self, node: u16) -> PathBuf {
        node_dir(&self.data_dir, node)
    }

    /// The file that receives the node's standard output and standard error.
    pub(super) fn output(&self, node: u16) -> PathBuf {
        self.node_dir(node).join("output.log")
    }

    /// A node's ports that follow from the base port, each with its purpose.
    pub(super) fn derived_ports(&self, node: u16) -> impl Iterator<Item = (&'static str, u16)> {
        let ports = [
            ("clients", self.client_port(node)),
            ("HTTP", self.http_port(node)),
            ("peers", self.peer_port(node)),
        ];
        let flag = if self.faults { "--faults" } else { "--round-trip" };
        ports.into_iter().chain(self.has_relays().then(|| (flag, self.listening_peer_port(node))))
    }

    /// Fails with a list of the ports that are in use. Call it before starting any node.
    pub(super) fn check_ports(&self) -> Result<()> {
        let mut taken = Vec::new();
        for node in self.members() {
            let memcache = self.memcache_port(node).map(|port| ("--memcache", port));
            let websocket = self.websocket_port(node).map(|port| ("--websocket", port));
            for (whom, port) in self.derived_ports(node).chain(memcache).chain(websocket) {
                if let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                    taken.push(format!("  {port} (node {node}, {whom}): {error}"));
                }
            }
        }
        if taken.is_empty() {
            return Ok(());
        }
        bail!(
            "nothing was started because these ports can't be used:\n{}\nIs another cluster \
             running? Choose other ports, for example --base-port {}",
            taken.join("\n"),
            if self.base_port < 20_000 { 26_379 } else { 6379 }
        );
    }

    /// The settings that a node's command line gives it.
    pub(super) fn settings(&self, node: u16) -> Result<trefoil_config::settings::Settings> {
        let command = self.command(node);
        let words = command.get_args().skip(1).map(|word| word.to_string_lossy().into()).collect();
        configuration::settings(&ServerOptions { config: None, words })
    }

    /// The command that starts a node.
    pub(super) fn command(&self, node: u16) -> Command {
        let mut command = Command::new(&self.program);
        // The variables describe one node.
        for (name, _) in std::env::vars_os() {
            let is_parameter =
                name.to_string_lossy().starts_with(trefoil_config::environment::PREFIX);
            if is_parameter && name != "TREFOIL_WEBSOCKET_SECRET" {
                command.env_remove(name);
            }
        }
        // The nodes share one cgroup, so none of them may count on its memory.
        command.env("TREFOIL_CGROUP_LIMITS", "no");
        command.envs(super::secret::variable(&self.data_dir));
        command.arg("server").arg("--data-dir").arg(self.node_dir(node));
        // With a configured name, a node whose directory was deleted replaces its former self.
        command.args(["--node-name", &node_name(node)]);
        command.args(["--port", &self.client_port(node).to_string()]);
        command.args(["--peer", &address(self.listening_peer_port(node))]);
        if self.has_relays() {
            command.args(["--peer-announce", &address(self.peer_port(node))]);
        }
        command.args(["--http", &address(self.http_port(node))]);
        if let Some(port) = self.memcache_port(node) {
            command.args(["--memcache", &address(port)]);
        }
        if let Some(port) = self.websocket_port(node) {
            command.args(["--websocket", &address(port)]);
        }
        if let Some(acks) = &self.acks {
            command.args(["--acks", acks]);
        }
        if let Some(name) = self.region_name(node) {
            command.args(["--region", name]);
        }
        match &self.membership {
            Membership::SingleLeader => self.join_own_region(node, &mut command),
            Membership::Static => {
                self.list_members(node, &mut command);
                self.join_own_region(node, &mut command);
            }
            Membership::Live { admitted, .. } => {
                let mode = if self.leaderless { "leaderless" } else { "multi-leader" };
                command.args(["--mode", mode, "--join"]);
                // Members need the seeds too, to find each other after a change of --base-port.
                command.args(self.seeds().map(|seed| address(self.peer_port(seed))));
                if self.leaderless && admitted.is_empty() {
                    command.args(["--n", "all"]);
                }
            }
        }
        command.args(self.shards.parameters(node));
        command.args(&self.parameters);
        command
    }

    /// Points a new node at the first node of its region. A node that has a role may lead by now.
    fn join_own_region(&self, node: u16, command: &mut Command) {
        let first = self.first_of_region(node);
        if node != first && !self.node_dir(node).join("replication.role").exists() {
            command.args(["--join", &address(self.peer_port(first))]);
        }
    }

    /// Adds the static member list, and the policies that a node without a manifest needs.
    fn list_members(&self, node: u16, command: &mut Command) {
        let entry = |other| {
            let name = self.region_name(other).unwrap_or_default();
            format!("{name}={}", address(self.peer_port(other)))
        };
        command.args(["--regions", &self.nodes().map(entry).collect::<Vec<_>>().join(",")]);
        let manifest = |other| stored::manifest(&self.node_dir(other));
        if !stored::exists(&self.node_dir(node)) {
            command.args(["--region-joins", "yes"]);
            if let Some(other) = self.nodes().find_map(manifest) {
                for name in ["n", "r", "w"] {
                    command.args([&format!("--{name}"), other.value(name)]);
                }
            }
        } else if self.leaderless && manifest(node).is_none() {
            command.args(["--r", "quorum", "--w", "quorum"]);
        }
    }
}

pub(super) fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{BasePort, ScriptOptions, ports};

    fn layout(nodes: u16, base_port: u16, data_dir: PathBuf) -> Layout {
        layout_of(nodes, base_port, data_dir, false).expect("there is one region")
    }

    fn layout_of(
        nodes: u16,
        base_port: u16,
        data_dir: PathBuf,
        leaderless: bool,
    ) -> Result<Layout> {
        let parameters = vec!["--fsync".to_owned(), "always".to_owned()];
        let (command, acks, regions) = (None, None, Vec::new());
        let nodes = Some(nodes);
        let options = ClusterOptions {
            command,
            nodes,
            shards: None,
            regions,
            leaderless,
            round_trip: 0,
            faults: false,
            memcache: None,
            websocket: None,
            base_port: BasePort::Fixed(base_port),
            script: ScriptOptions::default(),
            data_dir,
            acks,
            parameters,
        };
        Layout::new("trefoil".into(), &options)
    }

    #[test]
    fn leaderless_nodes_bootstrap_together() {
        let layout = layout_of(3, 7000, "d".into(), true).expect("there are enough nodes");
        let words = words(&layout.command(1));
        let wanted = "--region n1 --mode leaderless --join 127.0.0.1:9000 127.0.0.1:9001 \
                      127.0.0.1:9002 --n all --fsync always";
        assert!(words.ends_with(wanted), "{words}");
        assert_eq!(layout.first_nodes(), [0, 1, 2]);
        assert!(layout_of(1, 7000, "d".into(), true).is_err());
    }

    fn words(command: &Command) -> String {
        let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        words.join(" ")
    }

    #[test]
    fn the_first_node_leads_and_the_others_join_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let layout = layout(3, 7000, dir.path().join("d"));
        let node_dir = |node| dir.path().join(format!("d/node-{node}")).display().to_string();
        assert_eq!(
            words(&layout.command(0)),
            format!(
                "server --data-dir {} --node-name node-0 --port 7000 --peer 127.0.0.1:9000 --http 127.0.0.1:8000 --fsync always",
                node_dir(0)
            )
        );
        assert_eq!(
            words(&layout.command(2)),
            format!(
                "server --data-dir {} --node-name node-2 --port 7002 --peer 127.0.0.1:9002 --http 127.0.0.1:8002 \
                 --join 127.0.0.1:9000 --fsync always",
                node_dir(2)
            )
        );
    }

    #[test]
    fn the_first_node_of_each_static_region_leads_it() {
        let regions = ["us", "eu"].map(str::to_owned).to_vec();
        let membership = Membership::Static;
        let layout = Layout { regions, membership, ..layout(3, 7000, "d".into()) };
        let all = "--regions us=127.0.0.1:9000,eu=127.0.0.1:9001,us=127.0.0.1:9002";
        let [us, eu, second] = [0, 1, 2].map(|node| words(&layout.command(node)));
        assert!(us.contains(&format!("--region us {all}")) && !us.contains("--join "));
        assert!(eu.contains(&format!("--region eu {all}")) && !eu.contains("--join "));
        assert!(second.contains("--join 127.0.0.1:9000"), "{second}");
    }

    #[test]
    fn a_node_with_a_stored_role_gets_no_join_address() {
        let dir = tempfile::tempdir().expect("a folder");
        let layout = layout(2, 7000, dir.path().to_path_buf());
        assert!(words(&layout.command(1)).contains("--join"));
        std::fs::create_dir(layout.node_dir(1)).expect("a folder");
        std::fs::write(layout.node_dir(1).join("replication.role"), "leader\n").expect("a file");
        assert!(!words(&layout.command(1)).contains("--join"));
    }

    #[test]
    fn a_port_in_use_is_named_before_anything_starts() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = taken.local_addr().expect("bound").port();
        let mut layout = layout(1, 0, "d".into());
        layout.base_port = port - HTTP_OFFSET;
        let error = layout.check_ports().expect_err("it is in use").to_string();
        assert!(error.contains(&format!("{port} (node 0, HTTP)")), "{error}");
    }

    #[test]
    fn reserved_ports_are_avoided_while_no_node_listens() {
        let mut first = layout(3, BasePort::Auto.pick(), "d".into());
        let _reserved = ports::reserve(&mut first).expect("free ports");
        let mut second = layout(3, first.base_port + 2, "d".into());
        ports::reserve(&mut second).expect("other free ports");
        assert!(first.base_port.abs_diff(second.base_port) >= 3);
    }

    #[test]
    fn a_leader_waits_for_a_follower_if_it_has_one() {
        assert_eq!(layout(2, 1, "d".into()).acks(), "semi-sync:1");
        assert_eq!(layout(1, 1, "d".into()).acks(), "async");
    }
}
