//! Starts three nodes of each system, and runs the load for the systems that use RESP.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use xtask::workspace;

use super::{Figures, KEYS, Load, Programs, VALUE_LEN, etcd};
use crate::ports::free_ports;
use crate::process::Process;
use crate::resp::Connection;
use crate::wait::wait_until;

/// How long the nodes may take to form a working cluster.
const START_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum System {
    Trefoil,
    /// A single unreplicated node, which shows the limit of the machine and the load generator.
    Alone,
    Etcd,
    Valkey(Wait),
}

/// When a Valkey client sends WAIT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    /// After the replies to its writes, like a client that runs one command at a time.
    Afterwards,
    /// In the same pipeline as its writes.
    AtOnce,
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            System::Trefoil => "Trefoil, r 2, w 2",
            System::Etcd => "etcd",
            System::Alone => "Trefoil, one node, no replicas",
            System::Valkey(Wait::Afterwards) => "Valkey, then WAIT 2",
            System::Valkey(Wait::AtOnce) => "Valkey, WAIT 2 in the same packet",
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fsync {
    Always,
    EverySecond,
}

/// One measured configuration: a system and its workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) system: System,
    pub(super) fsync: Fsync,
    pub(super) reads: bool,
    /// The number of commands in each client's pipeline.
    pub(super) pipeline: usize,
}

impl Shape {
    /// All configurations in the table's order, each after the Trefoil configuration that it is
    /// compared with. etcd syncs every write, so it is measured only with `fsync always`. Valkey
    /// reads from a single node, so its reads are not compared.
    pub(super) fn all() -> Vec<Shape> {
        use Fsync::{Always, EverySecond};
        use System::{Alone, Etcd, Trefoil, Valkey};
        let shape = |(system, fsync, reads, pipeline)| Shape { system, fsync, reads, pipeline };
        let all = [
            (Trefoil, Always, false, 1),
            (Etcd, Always, false, 1),
            (Trefoil, Always, true, 1),
            (Etcd, Always, true, 1),
            (Trefoil, EverySecond, false, 1),
            (Valkey(Wait::Afterwards), EverySecond, false, 1),
            (Valkey(Wait::AtOnce), EverySecond, false, 1),
            (Alone, EverySecond, false, 1),
            (Trefoil, EverySecond, false, 16),
            (Valkey(Wait::AtOnce), EverySecond, false, 16),
        ];
        all.map(shape).to_vec()
    }
}

/// The running nodes. Dropping this value kills them.
pub(super) struct Nodes {
    processes: Vec<Process>,
    pub(super) ports: Vec<u16>,
}

impl Nodes {
    /// The port that the clients connect to.
    pub(super) fn port(&self) -> u16 {
        self.ports[0]
    }
}

/// Starts the nodes in empty directories, and waits until they accept replicated writes.
pub(super) fn start(shape: &Shape, programs: &Programs, folder: &Path) -> Result<Nodes> {
    let ports = free_ports(6)?;
    let (ports, peers) = ports.split_at(3);
    let mut nodes = Nodes { processes: Vec::new(), ports: ports.to_vec() };
    let count = if shape.system == System::Alone { 1 } else { 3 };
    for at in 0..count {
        let dir = folder.join(at.to_string());
        let words = words(shape, at, ports, peers, &dir);
        let program = match shape.system {
            System::Trefoil | System::Alone => &programs.server,
            System::Etcd => &programs.etcd,
            System::Valkey(_) => &programs.valkey,
        };
        nodes
            .processes
            .push(Process::start(Command::new(program).args(&words).current_dir(&dir), &dir)?);
    }
    await_all(shape, &nodes)?;
    Ok(nodes)
}

fn words(shape: &Shape, at: usize, ports: &[u16], peers: &[u16], dir: &Path) -> Vec<String> {
    let (port, peer, dir) = (ports[at], peers[at], dir.display());
    let fsync = if shape.fsync == Fsync::Always { "always" } else { "everysec" };
    let all = |scheme: &str| {
        let named =
            peers.iter().enumerate().map(|(at, peer)| format!("n{at}={scheme}127.0.0.1:{peer}"));
        named.collect::<Vec<_>>().join(",")
    };
    let alone = format!(
        "server --port {port} --peer 127.0.0.1:{peer} --http off --threads 1 --data-dir {dir} --fsync {fsync} --snapshot off"
    );
    let line = match shape.system {
        System::Alone => alone,
        System::Trefoil => format!("{alone} --region n{at} --regions {} --r 2 --w 2", all("")),
        System::Etcd => format!(
            "--name n{at} --data-dir {dir}/data --listen-client-urls http://127.0.0.1:{port} \
             --advertise-client-urls http://127.0.0.1:{port} --listen-peer-urls http://127.0.0.1:{peer} \
             --initial-advertise-peer-urls http://127.0.0.1:{peer} --initial-cluster {} --logger zap --log-level error",
            all("http://")
        ),
        System::Valkey(_) => {
            let follows =
                if at == 0 { String::new() } else { format!("--replicaof 127.0.0.1 {}", ports[0]) };
            format!(
                "--port {port} --bind 127.0.0.1 --dir {dir} --appendonly yes --appendfsync {fsync} \
                 --auto-aof-rewrite-percentage 0 --repl-diskless-sync-delay 0 {follows} --save"
            )
        }
    };
    let mut words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    if matches!(shape.system, System::Valkey(_)) {
        // `--save ""` disables automatic snapshots.
        words.push(String::new());
    }
    words
}

fn await_all(shape: &Shape, nodes: &Nodes) -> Result<()> {
    let is_ready = || -> Result<bool> {
        if shape.system == System::Etcd {
            return etcd::leader(&nodes.ports).map(|_| true);
        }
        let mut connection = Connection::open(nodes.port(), Duration::from_secs(1))?;
        if shape.system == System::Trefoil {
            let info = connection.call(&["INFO", "replication"])?;
            return Ok(info.text().is_some_and(|text| text.contains("replicas_reachable:3")));
        }
        connection.call(&["SET", "ready", "1"])?;
        Ok(shape.system == System::Alone
            || connection.call(&["WAIT", "2", "100"])?.number() == Some(2))
    };
    wait_until("the nodes serve together", START_LIMIT, || Ok(is_ready()?.then_some(())))
}

/// Runs the writes or reads with the load generator of `trefoil bench`.
pub(super) fn load(shape: &Shape, programs: &Programs, port: u16, load: Load) -> Result<Figures> {
    let mut command = Command::new(&programs.generator);
    command.args(["--json", "--preload", "--warmup=1", &format!("--port={port}")]);
    let Load { seconds, clients } = load;
    command.args([format!("--connections={clients}"), format!("--keys={KEYS}")]);
    command.args([format!("--value-size={VALUE_LEN}"), format!("--seconds={seconds}")]);
    command.args([format!("--pipeline={}", shape.pipeline)]);
    command.args(["--command", if shape.reads { "get" } else { "set" }]);
    if let System::Valkey(wait) = shape.system {
        command.arg("--then=WAIT 2 0").args((wait == Wait::Afterwards).then_some("--then-apart"));
    }
    let report: Value = serde_json::from_str(&workspace::output_of(&mut command)?)?;
    let number = |pointer: &str| {
        let value = report.pointer(pointer).and_then(Value::as_f64);
        value.with_context(|| format!("the load generator reported no {pointer}"))
    };
    if number("/errors_total")? > 0.0 {
        bail!("replies were errors: {}", report["errors"]);
    }
    let p99_ms = number("/latency_us/p99")? / 1e3;
    Ok(Figures { requests_per_second: number("/requests_per_second")?, p99_ms })
}
