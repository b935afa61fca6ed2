//! Starts a leader and a follower, connects them, and tracks the follower's progress.
//!
//! Offsets come from INFO. They count records in Trefoil and bytes of the replication stream in
//! Valkey, so only their differences and equality are used. Dropping a pair kills both processes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::bench::connection::Connection;
use crate::bench::load;
use crate::bench::plan::Plan;
use crate::bench::servers::{Launch, Running, Server, split};
use crate::ports::free_ports;
use crate::wait::{rest, wait_until};

/// How often the follower is polled while it catches up.
const ASK_EVERY: Duration = Duration::from_millis(1);

/// The INFO fields that indicate background work, which would disturb a measurement.
const BACKGROUND_WORK: [&str; 3] =
    ["aof_rewrite_scheduled", "aof_rewrite_in_progress", "rdb_bgsave_in_progress"];

/// The longest wait for a follower to catch up.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(120);

/// A leader process and a follower process.
pub(super) struct Pair {
    pub(super) leader: Running,
    pub(super) follower: Running,
}

impl Pair {
    /// Starts two empty servers that are not connected yet.
    pub(super) fn apart(plan: &Plan, server: Server) -> Result<Pair> {
        let free = free_ports(6)?;
        let start = |node: usize, cpus: &[usize]| {
            let more = if server.is_trefoil() {
                split(&format!("--peer 127.0.0.1:{}", free[node]))
            } else {
                valkey_replication_flags()
            };
            let ports = Some([free[2 + node], free[4 + node]]);
            Launch { cpus, node, more, ports, ..Launch::new(plan, server) }.start()
        };
        let leader = start(0, plan.cores.server()).context("the leader")?;
        let follower = start(1, plan.cores.generator()).context("the follower")?;
        Ok(Pair { leader, follower })
    }

    /// Starts a leader with `keys` keys, and a follower that has replicated them.
    pub(super) fn filled(plan: &Plan, server: Server, keys: u64) -> Result<Pair> {
        let pair = Pair::apart(plan, server)?;
        load::preload(&pair.leader, keys)?;
        pair.join()?;
        pair.await_caught_up()?;
        await_no_rewrite(&pair.leader)?;
        await_no_rewrite(&pair.follower)?;
        Ok(pair)
    }

    /// Points the follower at the leader with REPLICAOF.
    pub(super) fn join(&self) -> Result<()> {
        let port = self.leader.port.to_string();
        self.follower.connect()?.call(&["REPLICAOF", "127.0.0.1", &port]).map(drop)
    }

    /// Waits until the follower has applied all that the leader had written when the follower first
    /// reported an offset.
    pub(super) fn await_caught_up(&self) -> Result<()> {
        let began = Instant::now();
        let mut follower = Follower { running: &self.follower, connection: None };
        let mut end = None;
        loop {
            // A follower that is loading may refuse the query or close the connection.
            if let Some(applied) = follower.applied() {
                let end = match end {
                    Some(end) => end,
                    None => *end.insert(self.written()?),
                };
                if applied >= end {
                    return Ok(());
                }
            }
            if began.elapsed() > CATCH_UP_LIMIT {
                bail!("the follower did not catch up in {CATCH_UP_LIMIT:?}");
            }
            rest(ASK_EVERY)?;
        }
    }

    /// The leader's replication offset.
    fn written(&self) -> Result<f64> {
        self.leader.connect()?.info_number("replication", "master_repl_offset")
    }
}

/// Polls a follower, and reconnects after a failure.
struct Follower<'a> {
    running: &'a Running,
    connection: Option<Connection>,
}

impl Follower<'_> {
    /// The follower's replication offset, or `None` unless its link is up and no sync is running.
    fn applied(&mut self) -> Option<f64> {
        let mut connection = self.connection.take().or_else(|| self.running.connect().ok())?;
        let text = connection.call(&["INFO", "replication"]).ok()?;
        self.connection = Some(connection);
        let value = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
        };
        let is_ready = value("master_link_status") == Some("up")
            && value("master_sync_in_progress") == Some("0");
        value("slave_repl_offset").filter(|_| is_ready)?.parse().ok()
    }
}

/// Makes Valkey start a full sync at once, and keep a replica however far it lags.
pub(in crate::bench::sections) fn valkey_replication_flags() -> Vec<String> {
    split("--repl-diskless-sync-delay 0 --client-output-buffer-limit replica 0 0 0")
}

/// Waits until no snapshot or AOF rewrite is running. Valkey's replica starts one when it joins.
pub(in crate::bench::sections) fn await_no_rewrite(running: &Running) -> Result<()> {
    let mut connection = running.connect()?;
    wait_until("snapshots and rewrites end", CATCH_UP_LIMIT, || {
        let info = connection.call(&["INFO", "persistence"])?;
        let is_busy = BACKGROUND_WORK.iter().any(|field| info.contains(&format!("{field}:1")));
        Ok((!is_busy).then_some(()))
    })
}
