//! A single failover of Valkey with Sentinel, under the same clients and faults as in `outage`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rustix::process::Signal;

use super::figures::Strike;
use super::outage::{CLIENTS, NODES, Outage, load_config};
use super::rounds::LEAD_IN_MS;
use super::{Audit, Fault, Load, RECOVERY_TIMEOUT, to_ms};
use crate::cluster::Acks;
use crate::cluster::views::ask;
use crate::hosts::{Hosts, isolating};
use crate::ports::free_ports;
use crate::process::Process;
use crate::wait::{rest, wait_until};

/// The name under which the Sentinels monitor the primary.
const SERVICE: &str = "bench";

/// Sentinel retries a split vote after twice this time. Its default is three minutes.
const ELECTION_TIMEOUT_MS: u32 = 3_000;

/// Three servers, of which the first is the primary, and a Sentinel beside each.
struct Deployment {
    servers: Vec<SocketAddr>,
    sentinels: Vec<SocketAddr>,
    /// The servers, and then the Sentinels. They are dropped before the hosts.
    processes: Vec<Process>,
    hosts: Option<Hosts>,
}

/// Starts Valkey and Sentinel in `dir`, and applies `fault` to the primary under load.
pub(crate) fn measure_sentinel_outage(
    binary: &Path,
    dir: &Path,
    fault: Fault,
    down_after_ms: u32,
) -> Result<Outage> {
    let mut deployment = Deployment::new(fault)?;
    deployment.start_servers(binary, dir)?;
    deployment.start_sentinels(binary, dir, down_after_ms)?;
    let load = Load::start(deployment.servers.clone(), load_config())?;
    load.go();
    rest(Duration::from_millis(rand::random_range(LEAD_IN_MS)))?;

    let at_us = load.now_us();
    match (fault, &mut deployment.hosts) {
        (Fault::Kill, _) => deployment.processes[0].signal(Signal::KILL)?,
        (Fault::Pause, _) => deployment.processes[0].signal(Signal::STOP)?,
        (Fault::Isolate, Some(hosts)) => hosts.cut(isolating(0, NODES))?,
        _ => bail!("the fault {} is not measured with Sentinel", fault.name()),
    }
    let strike = Strike { at_us, struck_us: load.now_us(), victim: 0 };
    let primary = deployment.await_promotion()?;
    if fault == Fault::Isolate {
        // An isolated primary keeps acknowledging writes, which it discards when it rejoins. Ending
        // it now gives the best case: all clients learn of the promotion at once.
        deployment.processes[0].signal(Signal::KILL)?;
    }
    let all_us = wait_until("every client writes again", RECOVERY_TIMEOUT, || {
        Ok(strike.all_write_us(&load.samples(), CLIENTS))
    })?;
    load.rest();
    let mut audit = Audit::new(Acks::Async, CLIENTS);
    audit.read_back(primary, &load.outcomes())?;
    Ok(Outage { all_ms: to_ms(all_us), lost: audit.lost() })
}

impl Deployment {
    fn new(fault: Fault) -> Result<Deployment> {
        let hosts = fault.needs_hosts().then(|| Hosts::build(NODES)).transpose()?;
        let ip = |node| if hosts.is_some() { Hosts::ip(node) } else { Ipv4Addr::LOCALHOST };
        let ports = free_ports(2 * NODES)?.into_iter().enumerate();
        let mut servers: Vec<_> = ports.map(|(at, port)| (ip(at % NODES), port).into()).collect();
        let sentinels = servers.split_off(NODES);
        Ok(Deployment { servers, sentinels, processes: Vec::new(), hosts })
    }

    /// The first primary, as a configuration file names it.
    fn primary(&self) -> String {
        format!("{} {}", self.servers[0].ip(), self.servers[0].port())
    }

    fn start_servers(&mut self, binary: &Path, dir: &Path) -> Result<()> {
        for node in 0..NODES {
            let mut config = "appendonly yes\nsave \"\"\nrepl-diskless-sync-delay 0\n".to_owned();
            if node > 0 {
                config += &format!("replicaof {}\n", self.primary());
            }
            self.start(binary, dir, self.servers[node], &config)?;
        }
        wait_until("the replicas receive writes", RECOVERY_TIMEOUT, || {
            // The value changes, so it must come from the stream and not from the full sync.
            let marker = ask(self.servers[0], &["INCR", "marker"])?.number();
            rest(Duration::from_millis(20))?;
            for replica in &self.servers[1..] {
                let found = ask(*replica, &["GET", "marker"])?;
                ensure!(found.text().and_then(|it| it.parse().ok()) == marker, "{replica} lags");
            }
            Ok(Some(()))
        })
    }

    fn start_sentinels(&mut self, binary: &Path, dir: &Path, down_after_ms: u32) -> Result<()> {
        let config = format!(
            "sentinel monitor {SERVICE} {} 2\n\
             sentinel down-after-milliseconds {SERVICE} {down_after_ms}\n\
             sentinel failover-timeout {SERVICE} {ELECTION_TIMEOUT_MS}\n",
            self.primary()
        );
        for node in 0..NODES {
            self.start(binary, dir, self.sentinels[node], &config)?;
        }
        let complete = format!("slaves={},sentinels={NODES}", NODES - 1);
        wait_until("the Sentinels know the replicas and each other", RECOVERY_TIMEOUT, || {
            for sentinel in &self.sentinels {
                let reply = ask(*sentinel, &["INFO", "sentinel"])?;
                let info = reply.text().unwrap_or_default();
                ensure!(info.contains("status=ok") && info.contains(&complete), "{info}");
            }
            Ok(Some(()))
        })
    }

    /// Starts the next process, and waits until it answers.
    fn start(&mut self, binary: &Path, dir: &Path, at: SocketAddr, config: &str) -> Result<()> {
        let number = self.processes.len();
        let dir = dir.join(format!("process-{number}"));
        fs::create_dir_all(&dir)?;
        let listener = format!("bind {}\nport {}\nprotected-mode no\n", at.ip(), at.port());
        fs::write(dir.join("valkey.conf"), listener + config)?;
        let mut command = match &self.hosts {
            Some(hosts) => hosts.command(number % NODES, binary),
            None => Command::new(binary),
        };
        command.arg("valkey.conf").args((number >= NODES).then_some("--sentinel"));
        let mut process = Process::start(command.current_dir(&dir), &dir)?;
        wait_until("Valkey answers", RECOVERY_TIMEOUT, || match process.check_alive() {
            Ok(()) => ask(at, &["PING"]).map(|_| Some(Ok(()))),
            Err(error) => Ok(Some(Err(error))),
        })??;
        self.processes.push(process);
        Ok(())
    }

    /// Waits until a replica has become the primary, and returns its address.
    fn await_promotion(&self) -> Result<SocketAddr> {
        wait_until("Sentinel promotes a replica", RECOVERY_TIMEOUT, || {
            for replica in &self.servers[1..] {
                let role = ask(*replica, &["ROLE"])?;
                if role.elements().first().and_then(|it| it.text()) == Some("master") {
                    return Ok(Some(*replica));
                }
            }
            Ok(None)
        })
    }
}
