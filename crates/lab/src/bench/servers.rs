//! The servers under comparison: how each is started, awaited and stopped.
//!
//! A baseline may be the previous release, so its sections use only flags of that release.

use std::fmt;
use std::fs;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use xtask::peers;
use xtask::terminal::warn;

use super::connection::Connection;
use super::plan::Plan;
use super::{clear, cores, process};
use crate::ports::free_ports;
use crate::process::Process;
use crate::wait::{rest, wait_until};

/// The longest start or stop: ten million keys on a slow disk.
const TIMEOUT: Duration = Duration::from_secs(180);

/// kevy has no flags for its AOF. These settings are [`Durability::EverySecond`].
const KEVY_FILE: &str = "kevy.toml";
const KEVY_SETTINGS: &str =
    "[persistence]\naof = true\nappendfsync = \"everysec\"\nauto_aof_rewrite_percentage = 0\n";

/// Room for the load and the control connections, beside the idle connections.
const SPARE_CONNECTIONS: u64 = 200;

/// In the order of the columns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Server {
    Trefoil,
    /// A second Trefoil binary, which never appears on the page.
    Baseline,
    Valkey,
    Redis,
    /// Only in the throughput section.
    Kevy,
    Memcached,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Server::Trefoil => "Trefoil",
            Server::Baseline => "baseline",
            Server::Valkey => "Valkey",
            Server::Redis => "Redis",
            Server::Kevy => "kevy",
            Server::Memcached => "memcached",
        })
    }
}

impl Server {
    pub(super) const ALL: [Server; 6] = [
        Server::Trefoil,
        Server::Baseline,
        Server::Valkey,
        Server::Redis,
        Server::Kevy,
        Server::Memcached,
    ];

    pub(super) fn is_trefoil(self) -> bool {
        matches!(self, Server::Trefoil | Server::Baseline)
    }
}

/// What a server keeps on disk. Automatic snapshots and rewrites are always off.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    /// A log or AOF that is synced every second.
    EverySecond,
    /// A log or AOF that is synced before each reply.
    Always,
    /// Nothing. Trefoil then speaks the memcached protocol too, and Valkey still loads an RDB file.
    None,
}

/// How to start a server.
pub(super) struct Launch<'a> {
    pub(super) plan: &'a Plan,
    pub(super) server: Server,
    pub(super) durability: Durability,
    pub(super) threads: usize,
    pub(super) cpus: &'a [usize],
    pub(super) generator_cpus: &'a [usize],
    /// Distinguishes the data directories of nodes that run at the same time.
    pub(super) node: usize,
    /// Further arguments, which override the usual ones.
    pub(super) more: Vec<String>,
    /// A program and its options, which runs the server under the same process id.
    pub(super) wrapper: &'a [&'a str],
    /// The client port and the memcached port. A cluster draws all its ports before any node
    /// starts, because a search for free ports briefly holds those that a node is about to open.
    pub(super) ports: Option<[u16; 2]>,
}

impl<'a> Launch<'a> {
    /// One thread on a core of its own, with the log synced every second.
    pub(super) fn new(plan: &'a Plan, server: Server) -> Launch<'a> {
        Launch {
            plan,
            server,
            durability: Durability::EverySecond,
            threads: 1,
            cpus: plan.cores.server(),
            generator_cpus: plan.cores.generator(),
            node: 0,
            more: Vec::new(),
            wrapper: &[],
            ports: None,
        }
    }

    /// The arguments. The data directory is the working directory.
    pub(super) fn arguments(&self, port: u16, memcache_port: u16) -> Vec<String> {
        let threads = self.threads;
        let fsync = if self.durability == Durability::Always { "always" } else { "everysec" };
        let storage = match (self.server.is_trefoil(), self.durability) {
            (true, Durability::None) => format!("--persistence no --memcache {memcache_port}"),
            (true, _) => format!("--data-dir data --fsync {fsync} --snapshot off"),
            (false, Durability::None) => "--appendonly no".to_owned(),
            (false, _) => {
                format!("--appendonly yes --appendfsync {fsync} --auto-aof-rewrite-percentage 0")
            }
        };
        let mut words = split(&match self.server {
            Server::Trefoil | Server::Baseline => {
                format!("server --port {port} --threads {threads} {storage} --http off --peer off")
            }
            Server::Valkey | Server::Redis => {
                format!("--port {port} --bind 127.0.0.1 --io-threads {threads} {storage} --save")
            }
            Server::Kevy => {
                format!("--port {port} --bind 127.0.0.1 --threads {threads} --config {KEVY_FILE}")
            }
            // memcached refuses to run as root without -u, and ignores it otherwise.
            Server::Memcached => {
                format!("-l 127.0.0.1 -p {memcache_port} -t {threads} -m 8192 -u root")
            }
        });
        if matches!(self.server, Server::Valkey | Server::Redis) {
            words.push(String::new());
        }
        words.extend_from_slice(&self.more);
        words
    }

    fn folder(&self) -> PathBuf {
        self.plan.scratch.join(format!("{}-{}", self.server, self.node))
    }

    /// Starts the server without data, and waits until it serves.
    pub(super) fn start(&self) -> Result<Running> {
        self.spawn_empty()?.ready()
    }

    /// Starts the server without data. The caller waits for it with [`Running::ready`].
    pub(super) fn spawn_empty(&self) -> Result<Running> {
        let folder = self.folder();
        clear(&folder)?;
        if self.server == Server::Kevy {
            fs::create_dir_all(&folder)?;
            fs::write(folder.join(KEVY_FILE), KEVY_SETTINGS)?;
        }
        self.spawn()
    }

    /// Starts the server on the data that it left, and waits until it serves.
    pub(super) fn restart(&self) -> Result<Running> {
        self.spawn()?.ready()
    }

    /// Starts Trefoil's proxy, or twemproxy for any other server, and waits until it serves.
    pub(super) fn start_proxy(&self, leader: &Running) -> Result<Running> {
        let ports = free_ports(2)?;
        let (port, leader) = (ports[0], format!("127.0.0.1:{}", leader.port));
        if self.server.is_trefoil() {
            let line = format!("proxy --port {port} --threads {} --cluster {leader}", self.threads);
            return self
                .spawn_program(&self.plan.binaries[&self.server], &split(&line), &ports)?
                .ready();
        }
        let pool = format!(
            "pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n  - {leader}:1\n"
        );
        fs::create_dir_all(self.folder())?;
        fs::write(self.folder().join("pool.yml"), pool)?;
        // Its statistics port cannot be turned off, and Debian's build has default paths in /var.
        let line = format!("-c pool.yml -o /dev/stderr -p pid -a 127.0.0.1 -s {}", ports[1]);
        self.spawn_program(&peers::twemproxy()?, &split(&line), &ports)?.ready()
    }

    fn spawn(&self) -> Result<Running> {
        let ports = self.ports.map_or_else(|| free_ports(2), |ports| Ok(ports.into()))?;
        let arguments = self.arguments(ports[0], ports[1]);
        self.spawn_program(&self.plan.binaries[&self.server], &arguments, &ports)
    }

    fn spawn_program(
        &self,
        program: &Path,
        arguments: &[String],
        ports: &[u16],
    ) -> Result<Running> {
        let folder = self.folder();
        let mut command = pinned(self.cpus);
        command.args(self.wrapper).arg(program).args(arguments);
        Ok(Running {
            server: self.server,
            process: Process::start(command.current_dir(&folder), &folder)?,
            port: ports[0],
            memcache_port: ports[1],
            folder,
            generator: self.plan.binaries[&Server::Trefoil].clone(),
            generator_cpus: self.generator_cpus.to_vec(),
            may_end: true,
        })
    }
}

/// Splits arguments at spaces.
pub(super) fn split(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// The start of a command line that runs a program on `cpus`, under the same process id. The
/// kernel kills the program if this process dies without cleaning up.
pub(super) fn pinned(cpus: &[usize]) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "taskset", "-c", &cores::list(cpus)]);
    command
}

/// A running server. Dropping it kills the process.
pub(super) struct Running {
    pub(super) server: Server,
    pub(super) process: Process,
    pub(super) port: u16,
    /// In use only with [`Durability::None`].
    pub(super) memcache_port: u16,
    pub(super) folder: PathBuf,
    /// The binary whose `bench` subcommand generates load for this server.
    pub(super) generator: PathBuf,
    pub(super) generator_cpus: Vec<usize>,
    /// Whether an exit of the process is expected, or is reported elsewhere.
    may_end: bool,
}

impl Running {
    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(super) fn connect(&self) -> Result<Connection> {
        Connection::open(self.port)
    }

    /// Opens connections that send one PING each, because a server may allocate its buffers only
    /// then. Sets `maxclients` so that they fit.
    pub(super) fn idle_connections(&self, count: u64) -> Result<Vec<Connection>> {
        let needed = count + SPARE_CONNECTIONS;
        ensure!(
            process::open_files_max() >= needed,
            "{count} connections need more open files: `ulimit -n {needed}`"
        );
        self.connect()?.call(&["CONFIG", "SET", "maxclients", &needed.to_string()])?;
        let open = |_| {
            let mut connection = self.connect()?;
            connection.call(&["PING"])?;
            Ok(connection)
        };
        (0..count).map(open).collect()
    }

    pub(super) fn resident_bytes(&self) -> Result<f64> {
        process::bytes_in(&format!("/proc/{}/status", self.pid()), "VmRSS:")
    }

    /// The resident memory without the pages of files, such as the executable.
    pub(super) fn anonymous_bytes(&self) -> Result<f64> {
        process::bytes_in(&format!("/proc/{}/status", self.pid()), "RssAnon:")
    }

    /// Stores the same keys and value size as `trefoil bench --preload`, over the memcached text
    /// protocol, and checks that the server has kept them all.
    pub(super) fn preload_memcache(&self, keys: u64) -> Result<()> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.memcache_port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut out = BufWriter::new(&stream);
        let value = "x".repeat(64);
        for key in 0..keys {
            write!(out, "set key:{key:012} 0 0 64 noreply\r\n{value}\r\n")?;
        }
        out.write_all(b"stats\r\nquit\r\n")?;
        out.flush()?;
        let lines = BufReader::new(&stream).lines().collect::<Result<Vec<_>, _>>()?;
        let items = lines.iter().find_map(|line| line.strip_prefix("STAT curr_items "));
        let items = items.context("`stats` has no curr_items")?;
        ensure!(items.parse() == Ok(keys), "the server holds {items} of {keys} items");
        Ok(())
    }

    /// Sends SIGTERM, and waits for the process to end.
    pub(super) fn stop(mut self) -> Result<()> {
        self.may_end = true;
        self.process.signal(Signal::TERM)?;
        wait_until("the server stops at SIGTERM", TIMEOUT, || Ok(self.process.check_alive().err()))
            .map(drop)
    }

    /// Waits until the server serves.
    pub(super) fn ready(mut self) -> Result<Running> {
        let started = Instant::now();
        // A server that is still loading refuses the connection or answers with an error.
        while let Err(error) = self.probe() {
            self.process.check_alive()?;
            ensure!(started.elapsed() < TIMEOUT, "not ready after {TIMEOUT:?}: {error:#}");
            rest(Duration::from_millis(2))?;
        }
        self.may_end = false;
        Ok(self)
    }

    /// Fails unless the server is serving.
    pub(super) fn probe(&self) -> Result<()> {
        if self.server == Server::Memcached {
            TcpStream::connect((Ipv4Addr::LOCALHOST, self.memcache_port))?;
            return Ok(());
        }
        self.connect()?.call(&["PING"]).map(drop)
    }
}

impl Drop for Running {
    /// A crash shows in a sample only as a closed connection, so print the server's own output.
    fn drop(&mut self) {
        if let Err(error) = self.process.check_alive()
            && !self.may_end
        {
            warn(&format!("{}: {error:#}", self.server));
        }
    }
}
