//! Simulated hosts: one Linux network namespace per node, connected by a router that can partition
//! them.
//!
//! Each host has one veth pair to the router's namespace. The clients are threads of this process
//! that run in that namespace, so they reach all hosts during any partition. A link is cut with a
//! routing rule that silently drops one host's packets to another. As in a real network failure,
//! neither end is notified.
//!
//! The machine's own network is not touched. The namespace names contain this process's id, so the
//! next run can remove those that a killed run left behind.

mod links;
mod names;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use trefoil_platform::enter_network_namespace;
use xtask::workspace::{find_program, output_of};

pub(crate) use links::{Link, isolating, one_way};
use names::Names;

/// The maximum number of hosts. The last byte of a host's address is derived from its number.
const HOSTS_MAX: usize = 100;
/// The router's address, from which the clients connect.
const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 97, 0, 254);

/// The hosts, numbered from 0. While this value exists, the thread that built it, and any thread
/// that it starts, runs in the router's namespace. The same thread must drop it.
pub(crate) struct Hosts {
    names: Names,
    count: usize,
    cut: BTreeSet<Link>,
    /// The thread's original network namespace.
    home: File,
}

impl Hosts {
    /// Creates the hosts, and moves this thread into the router's namespace. On failure, the error
    /// names the missing prerequisite.
    pub(crate) fn build(count: usize) -> Result<Hosts> {
        check_prerequisites()?;
        if count > HOSTS_MAX {
            bail!("there can be {HOSTS_MAX} hosts, not {count}");
        }
        let names = Names::ours();
        for stale in names::left_behind(&names::existing()?, is_alive) {
            remove(&stale);
        }
        let home = File::open("/proc/thread-self/ns/net").context("no network namespaces here")?;
        let hosts = Hosts { names, count, cut: BTreeSet::new(), home };
        hosts.lay()?;
        hosts.enter_router()?;
        Ok(hosts)
    }

    /// The IP address of a host.
    pub(crate) fn ip(host: usize) -> Ipv4Addr {
        let last = u8::try_from(host + 1).expect("no more than HOSTS_MAX hosts");
        Ipv4Addr::new(10, 97, 0, last)
    }

    /// A command that runs `program` on a host. `ip` execs the program, so the child process is the
    /// program itself.
    pub(crate) fn command(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.names.host(host)]).arg(program);
        command
    }

    /// Cuts these links, in addition to any that are already cut.
    pub(crate) fn cut(&mut self, links: impl IntoIterator<Item = Link>) -> Result<()> {
        let links: Vec<Link> = links.into_iter().filter(|link| self.cut.insert(*link)).collect();
        self.at_router(&links::rules("add", &links))
    }

    /// Restores all links.
    pub(crate) fn heal(&mut self) -> Result<()> {
        let links: Vec<Link> = std::mem::take(&mut self.cut).into_iter().collect();
        self.at_router(&links::rules("del", &links))
    }

    fn lay(&self) -> Result<()> {
        let router = self.names.router();
        add(&router)?;
        ip(&router, "link set lo up\n")?;
        for host in 0..self.count {
            let name = self.names.host(host);
            add(&name)?;
            let (cable, address) = (links::cable(host), Hosts::ip(host));
            ip(
                &router,
                &format!(
                    "link add {cable} type veth peer name eth0 netns {name}\n\
                     addr add {ROUTER}/32 dev {cable}\n\
                     link set {cable} up\n\
                     route add {address} dev {cable}\n"
                ),
            )?;
            ip(
                &name,
                &format!(
                    "link set lo up\n\
                     addr add {address}/32 dev eth0\n\
                     link set eth0 up\n\
                     route add {ROUTER} dev eth0\n\
                     route add default via {ROUTER}\n"
                ),
            )?;
        }
        Ok(())
    }

    fn enter_router(&self) -> Result<()> {
        let file = File::open(Path::new(names::FOLDER).join(self.names.router()))?;
        enter_network_namespace(&file).context("can't enter the router's namespace")?;
        // The thread is in the router's namespace, so this does not change the machine's setting.
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("the router can't forward")
    }

    fn at_router(&self, lines: &str) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        ip(&self.names.router(), lines)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if let Err(error) = enter_network_namespace(&self.home) {
            eprintln!("can't go back to the network that we came from: {error:#}");
        }
        for host in 0..self.count {
            remove(&self.names.host(host));
        }
        remove(&self.names.router());
    }
}

/// Checks the prerequisites for network namespaces: the `ip` program and root privileges.
fn check_prerequisites() -> Result<()> {
    if find_program("ip").is_none() {
        bail!("`ip` is missing: `apt-get install -y iproute2` (or your system's equal)");
    }
    if !geteuid().is_root() {
        bail!(
            "only root may make network namespaces: run it with sudo, or in a container of its own"
        );
    }
    Ok(())
}

fn add(name: &str) -> Result<()> {
    output_of(Command::new("ip").args(["netns", "add", name]))
        .map(drop)
        .context("can't make a network namespace: does the kernel have CONFIG_NET_NS?")
}

/// Kills the processes in a namespace and deletes it, if it exists.
fn remove(name: &str) {
    let Ok(pids) = output_of(Command::new("ip").args(["netns", "pids", name])) else { return };
    let ours = std::process::id().to_string();
    for pid in pids.lines().filter(|pid| *pid != ours) {
        if let Some(pid) = pid.parse().ok().and_then(Pid::from_raw) {
            // The process may have just exited.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    if let Err(error) = output_of(Command::new("ip").args(["netns", "del", name])) {
        eprintln!("a namespace stays behind: {error:#}");
    }
}

fn is_alive(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// Runs a batch of `ip` commands in a namespace.
fn ip(namespace: &str, lines: &str) -> Result<()> {
    let mut command = Command::new("ip");
    command.args(["-n", namespace, "-batch", "-"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context("can't start `ip`")?;
    child.stdin.take().expect("its input is a pipe").write_all(lines.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let complaint = String::from_utf8_lossy(&output.stderr);
        bail!("`ip` refused: {}\nin {namespace}:\n{lines}", complaint.trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind;
    use std::net::{SocketAddr, UdpSocket};
    use std::thread;
    use std::time::Duration;

    /// Binds a UDP socket on a host.
    fn socket(hosts: &Hosts, host: usize) -> UdpSocket {
        let path = Path::new(names::FOLDER).join(hosts.names.host(host));
        let there = File::open(path).expect("the namespace is there");
        let open = move || {
            enter_network_namespace(&there).expect("it can be entered");
            UdpSocket::bind((Hosts::ip(host), 7)).expect("its address is there")
        };
        thread::spawn(open).join().expect("no panic")
    }

    fn arrives(from: &UdpSocket, to: &UdpSocket) -> bool {
        to.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
        let address: SocketAddr = to.local_addr().expect("bound");
        from.send_to(b"x", address).expect("sending over a cut link succeeds");
        match to.recv_from(&mut [0; 1]) {
            Ok(_) => true,
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    #[ignore = "cargo xtask test runs it in a user namespace"]
    fn cut_links_drop_packets_silently_in_each_direction() {
        let mut hosts = Hosts::build(2).expect("namespaces can be created");
        let (zero, one) = (socket(&hosts, 0), socket(&hosts, 1));
        assert!(arrives(&zero, &one) && arrives(&one, &zero));
        hosts.cut(one_way(&[0], &[1])).expect("cut");
        assert!(!arrives(&zero, &one) && arrives(&one, &zero));
        hosts.cut(links::between(&[0], &[1])).expect("cut");
        assert!(!arrives(&zero, &one) && !arrives(&one, &zero));
        let client =
            UdpSocket::bind((ROUTER, 0)).expect("clients run in the namespace of the router");
        assert!(arrives(&client, &zero) && arrives(&one, &client));
        hosts.heal().expect("healed");
        assert!(arrives(&zero, &one) && arrives(&one, &zero));
        let names = hosts.names;
        drop(hosts);
        assert!(!names::existing().expect("listed").contains(&names.router()));
    }
}
