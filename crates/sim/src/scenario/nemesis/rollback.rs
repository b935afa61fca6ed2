//! Restores a node of a REPLICAOF group from an older copy of its disk, and lets it take writes.
//!
//! The node then uses epochs and LSNs a second time, while the other checkers identify a record by
//! those. This fault therefore comes after their final checks, and has its own: the nodes end with
//! the same keys, and each acknowledged write is among them or in an archive.

use trefoil_log::{Disk as _, FaultDisk};

use super::network::isolate_until;
use crate::data::Shown;
use crate::scenario::cluster::Cluster;
use crate::world::{
    CLIENT_PORT, Connection, Happening, Host, MS, Micros, NEVER, SECOND, ip_of, words,
};

const TIMEOUT: Micros = 30 * SECOND;
const ISOLATION: Micros = 2 * SECOND;

/// How a node is restored.
#[derive(Clone, Copy, Debug)]
pub(in crate::scenario) struct Rollback {
    pub(in crate::scenario) host: Host,
    /// The copy is taken after a clean stop.
    pub(in crate::scenario) is_clean: bool,
    /// The number of writes after the copy, and after its return.
    pub(in crate::scenario) writes: [u64; 2],
    /// The restored node restarts once more, this long after its writes.
    pub(in crate::scenario) restarts_after: Option<Micros>,
    /// The node that leads in the end.
    pub(in crate::scenario) winner: Host,
}

impl Rollback {
    pub(in crate::scenario) fn draw(cluster: &mut Cluster) -> Rollback {
        let (any, other) = (cluster.any_host(), cluster.any_host());
        let rng = &mut cluster.world.rng;
        let host = if rng.one_in(4) { any } else { cluster.intended };
        Rollback {
            host,
            is_clean: rng.one_in(2),
            writes: [rng.below(8), rng.below(8)],
            restarts_after: rng.one_of([None, None, Some(0), Some(300 * MS)]),
            winner: if rng.one_in(3) { host } else { other },
        }
    }

    /// Injects the fault into a healthy group, repairs the group as an operator would, and checks
    /// the result.
    pub(in crate::scenario) fn run(self, cluster: &mut Cluster) {
        cluster.note("nodes rolled back", self.host);
        let mut run = Steps { cluster, keys: Vec::new(), acknowledged: Vec::new() };
        if let Err(text) = self.inject(&mut run).and_then(|()| run.check()) {
            cluster.checker.fail("old copy", format!("{text}, after {self:?}"));
        }
    }

    fn inject(self, run: &mut Steps<'_>) -> Result<(), String> {
        let (host, hosts) = (self.host, run.cluster.world.hosts());
        for host in hosts.clone() {
            run.call(host, "KEYSPACE ALTER default acks async")?;
        }
        run.converge()?;
        run.stop(host, self.is_clean)?;
        let copy = run.cluster.world.machines[host].copy_disk().map_err(|it| it.to_string())?;
        run.start(host)?;
        run.converge()?;
        run.write(run.cluster.intended, self.writes[0])?;
        // A write that only the replaced disk has would be lost with it.
        run.converge()?;
        run.stop(host, false)?;
        run.cluster.world.machines[host].disk = copy;
        let until = run.cluster.world.now + ISOLATION;
        isolate_until(run.cluster, host, until);
        run.start(host)?;
        run.call(host, "REPLICAOF NO ONE")?;
        run.write(host, self.writes[1])?;
        if let Some(delay) = self.restarts_after {
            let at = run.cluster.world.now + delay;
            run.wait("the restart", |it| it.world.now >= at)?;
            run.stop(host, false)?;
            run.start(host)?;
        }
        run.wait("the end of the isolation", |it| it.world.now >= until)?;
        run.cluster.intended = self.winner;
        run.call(self.winner, "REPLICAOF NO ONE")?;
        let follow = format!("REPLICAOF {} {CLIENT_PORT}", ip_of(self.winner));
        // A follower keeps acknowledged writes until the command is repeated.
        for _ in 0..2 {
            for host in hosts.clone().filter(|host| *host != self.winner) {
                run.call(host, &follow)?;
            }
            let at = run.cluster.world.now + 500 * MS;
            run.wait("the links", |it| it.world.now >= at)?;
        }
        run.converge()
    }
}

/// Drives the cluster without the other checkers.
struct Steps<'a> {
    cluster: &'a mut Cluster,
    keys: Vec<String>,
    acknowledged: Vec<String>,
}

impl Steps<'_> {
    fn wait(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&Cluster) -> bool,
    ) -> Result<(), String> {
        let (cluster, mut check_at) = (&mut *self.cluster, 0);
        let end = cluster.world.now + TIMEOUT;
        while cluster.world.now < end {
            if cluster.world.now >= check_at {
                if is_done(cluster) {
                    return Ok(());
                }
                check_at = cluster.world.now + 5 * MS;
            }
            match cluster.world.step(check_at) {
                Happening::Exited(host, exit) => cluster.on_exit(host, &exit),
                Happening::Logged(_, message) if message.contains("in the same epoch") => {
                    cluster.world.coverage.note("forks found by timestamps");
                }
                _ => {}
            }
        }
        Err(format!("timed out waiting for {what}: {:?}", cluster.complaint()))
    }

    fn converge(&mut self) -> Result<(), String> {
        let end = |cluster: &Cluster, host: Host| {
            let replica = &cluster.world.machines[host].node()?.replica;
            // A follower applies and writes a record in either order.
            Some(replica.log.appended()).filter(|it| *it == replica.keyspace.sequencer().last_lsn())
        };
        self.wait("a healthy group", |it| {
            let first = end(it, 0).filter(|_| it.complaint().is_none());
            first.is_some() && it.world.hosts().all(|host| end(it, host) == first)
        })
    }

    fn stop(&mut self, host: Host, is_clean: bool) -> Result<(), String> {
        match is_clean {
            true => self.cluster.world.terminate(host),
            false => self.cluster.kill(host),
        }
        self.wait("a stop", |it| !it.is_running(host))?;
        self.cluster.start_at[host] = NEVER;
        Ok(())
    }

    fn start(&mut self, host: Host) -> Result<(), String> {
        self.cluster.world.start(host);
        self.wait("a start", |it| it.world.machines[host].is_serving())
    }

    /// Returns whether the reply is OK.
    fn call(&mut self, host: Host, line: &str) -> Result<bool, String> {
        let mut connection = Connection::open(&self.cluster.world.network, host, 0);
        connection.send(&[words(line)]);
        let mut reply = Ok(None);
        self.wait(line, |_| {
            reply = connection.receive();
            !matches!(reply, Ok(None))
        })?;
        Ok(reply.ok().flatten().is_some_and(|it| it.as_bytes() == Some(b"OK")))
    }

    fn write(&mut self, host: Host, count: u64) -> Result<(), String> {
        for _ in 0..count {
            let key = format!("<rollback-{}>", self.keys.len());
            if self.call(host, &format!("SET {key} 1"))? {
                self.acknowledged.push(key.clone());
            }
            self.keys.push(key);
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let machines = &self.cluster.world.machines;
        for key in &self.keys {
            let nodes = machines.iter().filter_map(|machine| machine.node());
            let values = nodes.filter_map(|it| Shown::of(&it.replica.keyspace, 0, key.as_bytes()));
            let holders = values.count();
            if holders > 0 && holders < machines.len() {
                return Err(format!("only {holders} healthy nodes have {key}"));
            }
            let is_lost = holders == 0 && !machines.iter().any(|it| is_archived(&it.disk, key));
            if is_lost && self.acknowledged.contains(key) {
                return Err(format!("{key} is lost, and in no archive"));
            }
        }
        self.cluster.laggard().map_or(Ok(()), |host| Err(format!("n{host} differs")))
    }
}

fn is_archived(disk: &FaultDisk, key: &str) -> bool {
    let names = disk.list().unwrap_or_default().into_iter();
    names
        .filter(|name| name.starts_with("diverged-") || name.starts_with("aside-"))
        .filter_map(|name| disk.contents(&name))
        .any(|bytes| bytes.windows(key.len()).any(|it| it == key.as_bytes()))
}
