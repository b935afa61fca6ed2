//! WAIT and WAITAOF: block until earlier writes are replicated or durable.
//!
//! WAIT counts followers that applied them. WAITAOF counts followers that synced them, and the
//! local disk, and starts those syncs under any fsync policy. Both cover the earlier writes of all
//! clients.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_commands::{
    Arg, ArgKind, Command, CommandError, Flags, Group, RouteClass, Spec, Traits, parse_i64,
};
use trefoil_node::clients::Wait;
use trefoil_node::session::Waiting;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::single_leader::replication::FollowerRow;
use trefoil_status::is_master;
use trefoil_wire::refusal::Refusal;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[WAIT, WAITAOF];

const WAITS: Spec = Spec {
    flags: Flags::BLOCKING,
    group: Group::Generic,
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    ..Spec::BASE
};

const WAIT: Command<NodeHandler> = Command::new(
    Spec {
        name: "wait",
        arity: 3,
        since: "3.0.0",
        summary: "Waits until followers have received earlier writes.",
        args: &[
            Arg::required("numreplicas", ArgKind::Integer),
            Arg::required("timeout", ArgKind::Integer),
        ],
        route: RouteClass::CountsReplicas,
        ..WAITS
    },
    wait,
);

fn wait(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    refuse_on_follower(
        call,
        "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a \
         replica is configured to be writable (which is not the default) writes to replicas are \
         just local and are not propagated.",
    )?;
    refuse_lost(call)?;
    let wanted = integer(call, 1)?;
    let timeout_ms = timeout(call, 2)?;
    let target = target(call);
    let have = count(call, |row| row.applied >= target);
    if have < wanted && !is_over(call, timeout_ms) {
        call.worker.replica.replication.acks_wanted.fetch_max(target.0, Relaxed);
        return Ok(Flow::Retry);
    }
    end(call)?;
    call.reply().integer(have);
    Ok(Flow::Continue)
}

const WAITAOF: Command<NodeHandler> = Command::new(
    Spec {
        name: "waitaof",
        arity: 4,
        since: "7.2.0",
        summary: "Waits until earlier writes are on disk locally and on followers.",
        args: &[
            Arg::required("numlocal", ArgKind::Integer),
            Arg::required("numreplicas", ArgKind::Integer),
            Arg::required("timeout", ArgKind::Integer),
        ],
        traits: Traits::NEEDS_PERSISTENCE,
        route: RouteClass::CountsReplicas,
        ..WAITS
    },
    waitaof,
);

fn waitaof(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    refuse_on_follower(
        call,
        "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas \
         are just local and are not propagated.",
    )?;
    refuse_lost(call)?;
    let local = integer(call, 1)?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::Other("ERR value is out of range, value must between 0 and 1"));
    }
    let wanted = integer(call, 2)?;
    if wanted < 0 {
        return Err(CommandError::Other("ERR value is out of range, must be positive"));
    }
    let timeout_ms = timeout(call, 3)?;
    let target = target(call);
    let replica = &call.worker.replica;
    // A transaction cannot ask the nodes that store the other partitions.
    let is_partial = call.worker.is_in_exec()
        && replica.topology().has_partitions()
        && !replica.members().is_fully_replicated()
        && call.session.may_have_remote_writes();
    let is_durable = replica.log.durable() >= target && !is_partial;
    let have = count(call, |row| row.flushed >= target);
    let is_met = have >= wanted && (local == 0 || is_durable);
    if !is_met && !is_over(call, timeout_ms) {
        if local > 0 && !is_durable {
            call.worker.executor.sync_soon();
        }
        let replica = &call.worker.replica;
        if have < wanted && replica.replication.sync_wanted.fetch_max(target.0, Relaxed) < target.0
        {
            replica.host.wake_peers();
        }
        return Ok(Flow::Retry);
    }
    end(call)?;
    let mut reply = call.reply();
    reply.array(2);
    reply.integer(i64::from(is_durable));
    reply.integer(have);
    Ok(Flow::Continue)
}

fn refuse_on_follower(call: &mut NodeCall<'_>, text: &'static str) -> Result<(), CommandError> {
    if is_master(&call.worker.replica.replication) {
        return Ok(());
    }
    // A client that began to wait before a role change must not get a count from another history.
    let was_waiting = call.session.waiting.take().is_some();
    Err(if was_waiting { Refusal::UnblockedByRoleChange.into() } else { CommandError::Other(text) })
}

/// Fails if the session's writes were lost in a failover, which makes counting their replicas
/// meaningless.
fn refuse_lost(call: &mut NodeCall<'_>) -> Result<(), CommandError> {
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    let role_generation = worker.replica.replication.role_generation();
    if session.waiting.as_ref().is_some_and(|waiting| waiting.role_generation != role_generation) {
        session.waiting = None;
        return Err(Refusal::UnblockedByRoleChange.into());
    }
    // A client that wrote through this node while it was a follower has a session clock.
    if session.waiting.is_none() {
        worker.router().check_session(session)?;
    }
    Ok(())
}

/// Counts the streaming followers that satisfy `has`. A read replica can never take over.
fn count(call: &mut NodeCall<'_>, has: impl Fn(&FollowerRow) -> bool) -> i64 {
    // Read before the rows, so that a later change wakes this worker.
    let changes = call.worker.replica.replication.changes();
    call.worker.router().expect_change_since(changes);
    let rows = call.worker.replica.replication.followers();
    rows.iter().filter(|row| row.state.is_online() && !row.is_read_replica && has(row)).count()
        as i64
}

fn integer(call: &NodeCall<'_>, at: usize) -> Result<i64, CommandError> {
    parse_i64(call.args.get(at)).ok_or(CommandError::NotInteger)
}

/// Parses a timeout in milliseconds; 0 means no limit.
fn timeout(call: &NodeCall<'_>, at: usize) -> Result<u64, CommandError> {
    let number = parse_i64(call.args.get(at))
        .ok_or(CommandError::Other("ERR timeout is not an integer or out of range"))?;
    u64::try_from(number).map_err(|_| CommandError::Other("ERR timeout is negative"))
}

/// The last record at the time when the command arrived.
fn target(call: &NodeCall<'_>) -> Lsn {
    match &call.session.waiting {
        Some(waiting) => waiting.target,
        None => call.worker.replica.keyspace.sequencer().last_lsn(),
    }
}

/// Whether the timeout has passed. The first call starts the wait. Inside a transaction it never
/// waits.
fn is_over(call: &mut NodeCall<'_>, timeout_ms: u64) -> bool {
    if call.worker.is_in_exec() {
        return true;
    }
    let now_ms = call.worker.now_ms();
    let target = target(call);
    let node = &call.worker.node;
    let (waiters, role_generation) =
        (&node.counters.waiting, node.replica.replication.role_generation());
    let waiting = call.session.waiting.get_or_insert_with(|| {
        let until_ms = match timeout_ms {
            0 => u64::MAX,
            timeout_ms => now_ms.saturating_add(timeout_ms),
        };
        let mut waiting = Waiting::new(until_ms, target, waiters);
        waiting.role_generation = role_generation;
        Box::new(waiting.unblockable_through(&call.session.record))
    });
    now_ms >= waiting.until_ms || call.session.record.is_unblocked()
}

/// Ends the wait. Fails if CLIENT UNBLOCK ended it with an error.
fn end(call: &mut NodeCall<'_>) -> Result<(), CommandError> {
    let how = call.session.record.end_waiting();
    call.session.waiting = None;
    if how == Wait::Refused { Err(Refusal::UnblockedByClient.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Lsn;
    use trefoil_node::worker::Flow;
    use trefoil_replica::single_leader::replication::testing::row;
    use trefoil_replica::single_leader::replication::{FollowerRow, FollowerState, Role};

    use crate::test_node;

    #[test]
    fn wait_ends_when_enough_followers_have_the_write() {
        let mut node = test_node(1);
        let mut client = node.client();
        let at = |applied, flushed| FollowerRow {
            applied: Lsn(applied),
            flushed: Lsn(flushed),
            ..row(applied.into())
        };
        let gone = FollowerRow { state: FollowerState::Detached, ..at(9, 9) };
        node.node.replica.replication.set_followers(vec![at(0, 1), gone.clone()]);
        node.check(
            &mut client,
            &[
                ("WAIT 1 0", ":1"),
                ("SET k v", "+OK"),
                ("WAIT 0 0", ":0"),
                ("WAITAOF 0 1 0", "*2 :0 :1"),
                ("WAIT 1 0", ""),
            ],
        );
        let mut other = node.client();
        node.check(&mut other, &[("SET k w", "+OK")]);
        node.node.replica.replication.set_followers(vec![at(1, 1), gone.clone()]);
        node.check(&mut client, &[("WAIT 1 0", ":1"), ("WAIT 1 0", "")]);
        node.node.replica.replication.set_followers(vec![at(2, 2), at(3, 1), gone]);
        node.check(
            &mut client,
            &[
                ("WAIT 1 0", ":2"),
                ("MULTI", "+OK"),
                ("WAIT 5 0", "+QUEUED"),
                ("WAITAOF 0 5 0", "+QUEUED"),
                ("EXEC", "*2 :2 *2 :0 :1"),
            ],
        );
    }

    #[test]
    fn wait_does_not_block_on_a_follower() {
        let mut node = test_node(1);
        let mut client = node.client();
        // Only a connection's first command goes through admission here, which needs a leader.
        node.run(&mut client, "PING");
        node.set_role_after_admission(&mut client, Role::Following);
        for (line, start) in [
            ("WAIT 0 0", "-ERR WAIT cannot be used with replica instances."),
            ("WAITAOF 0 0 0", "-ERR WAITAOF cannot be used with replica instances."),
        ] {
            let answer = node.run(&mut client, line);
            assert!(answer.starts_with(start), "{answer}");
        }
        node.node.replica.replication.set_role(Role::Leading);
        node.check(&mut client, &[("WAIT 1 0", "")]);
        node.set_role_after_admission(&mut client, Role::Following);
        let answer = node.run(&mut client, "WAIT 1 0");
        assert!(answer.starts_with("-UNBLOCKED "), "{answer}");
        assert!(client.session.waiting.is_none());
    }

    #[test]
    fn waiting_for_followers_ends_with_the_timeout() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("WAIT 0 0", ":0"),
                ("WAIT x 0", "-ERR value is not an integer or out of range"),
                ("WAIT 1 x", "-ERR timeout is not an integer or out of range"),
                ("WAIT 1 -1", "-ERR timeout is negative"),
                ("WAIT 1 100", ""),
            ],
        );
        assert_eq!(client.flow, Flow::Retry);
        assert!(node.run(&mut client, "INFO clients").contains("blocked_clients:1 "));
        node.pass_ms(99);
        node.check(&mut client, &[("WAIT 1 100", "")]);
        node.pass_ms(1);
        node.check(&mut client, &[("WAIT 1 100", ":0"), ("WAIT 1 100", "")]);
        node.pass_ms(100);
        node.check(
            &mut client,
            &[
                ("WAIT 1 100", ":0"),
                ("MULTI", "+OK"),
                ("WAIT 1 0", "+QUEUED"),
                ("WAITAOF 1 1 0", "+QUEUED"),
                ("EXEC", "*2 :0 *2 :1 :0"),
            ],
        );
    }

    #[test]
    fn another_connection_may_end_the_wait() {
        let mut node = test_node(2);
        let (mut client, mut other) = (node.client(), node.client_on(1));
        node.check(&mut other, &[("CLIENT UNBLOCK 1", ":0")]);
        node.check(&mut client, &[("WAIT 1 0", "")]);
        assert!(node.run(&mut other, "CLIENT LIST ID 1").contains(" flags=b "));
        node.check(&mut other, &[("CLIENT UNBLOCK 1", ":1"), ("CLIENT UNBLOCK 1", ":0")]);
        node.check(&mut client, &[("WAIT 1 0", ":0"), ("WAITAOF 0 1 0", "")]);
        node.check(&mut other, &[("CLIENT UNBLOCK 1 ERROR", ":1")]);
        let refused = "-UNBLOCKED client unblocked via CLIENT UNBLOCK";
        node.check(&mut client, &[("WAITAOF 0 1 0", refused), ("WAIT 0 0", ":0")]);
        assert!(node.run(&mut other, "CLIENT LIST ID 1").contains(" flags=N "));
        node.check(&mut other, &[("CLIENT UNBLOCK 1", ":0")]);
    }

    #[test]
    fn waitaof_ends_when_the_write_is_durable() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("SET k v", "+OK"),
                ("WAITAOF 0 0 0", "*2 :0 :0"),
                ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
                ("WAITAOF 1 0 0", ""),
            ],
        );
        let mut other = node.client();
        node.check(&mut other, &[("SET k w", "+OK")]);
        node.node.replica.log.set_progress(Lsn(1), Lsn(1));
        node.check(&mut client, &[("WAITAOF 1 0 0", "*2 :1 :0")]);
        node.check(&mut client, &[("WAITAOF 1 1 50", "")]);
        node.pass_ms(50);
        node.check(&mut client, &[("WAITAOF 1 1 50", "*2 :0 :0")]);
    }
}
