//! REPLICATION PROMISE: the durability and consistency guarantees currently in force.
//!
//! A guarantee is listed only while it holds. The amount of data at risk is a measurement.

use trefoil_clock::Lsn;
use trefoil_commands::{AclExemption, Command, CommandError, Spec, Traits};
use trefoil_config::settings::{FollowerWrites, Fsync, LOCAL, OrderedWrites, Quorums};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::health::problems::problems;
use trefoil_replica::health::{Cause, Problem, Severity};
use trefoil_replica::single_leader::replication::{FollowerRow, LinkState, Role};
use trefoil_replica::topology::Mode;
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks};
use trefoil_status::NodeStatus;

use super::guarantees::Guarantees;
use super::{ABOUT, lag};
use crate::families::fields::Fields;
use crate::families::keyspace;
use crate::families::role;

pub(super) const PROMISE: Command<NodeHandler> = Command::new(
    Spec {
        name: "promise",
        summary: "Returns the guarantees currently in force and how much data a failure could lose.",
        complexity: "O(N) in the number of followers",
        args: &[keyspace::NAME],
        traits: Traits::STREAM_PROTOCOL,
        acl_exemption: AclExemption::Delegated,
        ..ABOUT
    },
    promise,
);

fn promise(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    keyspace::check_name(call, 2)?;
    let node = &call.worker.node;
    let now_ms = call.worker.now_ms();
    let status = NodeStatus::of(&node.replica, now_ms);
    let fields = describe(Guarantees::of(node, &status, call.session), now_ms);
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}

/// The reply of REPLICATION PROMISE.
pub(super) fn describe(guarantees: Guarantees<'_>, now_ms: u64) -> Fields {
    let Guarantees { node, status, quorums, .. } = guarantees;
    let mut fields = Fields::default();
    let policy = node.replica.settings.policy();
    fields.text("keyspace", keyspace::DEFAULT);
    fields.text("mode", status.topology.mode.name());
    fields.text("role", status.role.name());
    fields.number("epoch", status.epoch.0);
    fields.text("fsync", node.replica.log.fsync().name());
    fields.text("acks", policy.acks.to_string());
    fields.text("ack-level", policy.level.name());
    fields.text("on-lost-acks", policy.on_lost.name());
    if let Some(member) = &status.merging {
        let merging = &node.replica.merging;
        let Quorums { reads, writes } = quorums;
        fields.number("replicas", guarantees.replicas as u64);
        fields.number("reachable", member.reachable as u64);
        fields.number("r", merging.replicas_needed(reads) as u64);
        fields.number("w", merging.replicas_needed(writes) as u64);
        let ordered = match guarantees.orders_all_writes() {
            true if guarantees.orders_across_zones() => "ordered",
            true => "all",
            false => "conditional",
        };
        fields.text("ordered-writes", if guarantees.has_one_winner() { ordered } else { "none" });
        fields.text("default-home", guarantees.default_home().unwrap_or_default());
        let missed = |after_ms| merging.stale_reads(quorums, after_ms);
        fields.optional("stale-reads-per-million-at-once", missed(0));
        fields.optional("stale-reads-per-million-after-10-ms", missed(10));
    }
    fields.text("acknowledgements", acknowledgements(status, policy, quorums));
    add_writes(node, status.role, now_ms, &mut fields);
    fields.list("acknowledged-writes-survive", sentences(guarantees, policy));
    if status.is_master {
        fields.list("reads-offered", reads_of_leader(node, status));
        add_records_at_risk(node, status, &mut fields);
    } else {
        fields.list("reads-offered", reads_of_follower(node, status));
        add_follower_lag(node, status, &mut fields);
    }
    fields.text("linearizable-scope", linearizable_scope(status.topology.mode));
    fields.list("guarantees", guarantees.ids());
    fields
}

fn acknowledgements(status: &NodeStatus, policy: AckPolicy, quorums: Quorums) -> &'static str {
    match policy.acks {
        _ if !status.is_master => "by the leader",
        Acks::Async if quorums.writes > 1 => "by w replicas, including this one",
        Acks::Async => "by the local log",
        _ if status.acks.is_degraded => {
            "degraded: by fewer followers than acks asks for, because too few are attached"
        }
        _ if status.acks.is_blocked => "blocked: too few followers are attached",
        Acks::SemiSync(_) => "by the local log and followers",
        Acks::Sync => "by the local log and all members",
        Acks::CrossZone => "by the local log and a follower in another zone",
    }
}

/// Whether writes work. If they do not, the reason, and on a leader the problem's cause.
fn add_writes(node: &Node, role: Role, now_ms: u64, fields: &mut Fields) {
    let mut problem = None;
    let writes = match role {
        Role::Following => match node.replica.settings.freshness.follower_writes() {
            FollowerWrites::Forward => Ok("forwarded to the leader"),
            FollowerWrites::Readonly | FollowerWrites::Moved => Err("send writes to the leader"),
        },
        Role::Loading => Err("data is being loaded"),
        Role::Deposed => Err("this node is no longer the leader"),
        Role::Recovering => {
            Err("recovering from a crash and waiting for the followers' log positions")
        }
        Role::Leading => {
            let problems = problems(&node.replica, now_ms);
            problem = problems.into_iter().find(|it| stops_writes(node, it.cause));
            match &problem {
                Some(problem) => Err(reason(problem)),
                None if node.replica.is_importing() => {
                    Ok("reserved for a migration until its cutover")
                }
                None => Ok("accepted"),
            }
        }
    };
    match writes {
        Ok(state) => fields.text("writes", state),
        Err(reason) => fields.text("writes", format!("refused: {reason}")),
    }
    fields.text("refusal", writes.err().unwrap_or_default());
    fields.text("cause", problem.map_or("", |it| it.cause.name()));
}

fn stops_writes(node: &Node, cause: Cause) -> bool {
    match cause {
        // Such a node should get no new clients, and still serves those that it has.
        Cause::Joining
        | Cause::Removed
        | Cause::Draining
        | Cause::Evacuated
        | Cause::NoValidCertificate => false,
        Cause::OutOfMemory => true,
        Cause::NoQuorum => node.replica.merging.lacks_replicas_for(node.replica.quorums()),
        _ => cause.severity() >= Severity::WritesRefused,
    }
}

/// Programs may compare the released texts.
fn reason(problem: &Problem) -> &str {
    match problem.cause {
        Cause::StampsAhead => "the log has timestamps in the future",
        Cause::TooFewFollowers => "too few followers are attached",
        Cause::NoQuorum => "fewer replicas are reachable than r and w require",
        _ => &problem.text,
    }
}

/// The guarantees about writes, each with its limits.
fn sentences(guarantees: Guarantees<'_>, policy: AckPolicy) -> Vec<String> {
    let Guarantees { node, status, .. } = guarantees;
    let mut sentences = match status.is_master {
        true => survive(node, status, policy),
        false => vec!["run REPLICATION PROMISE on the leader".into()],
    };
    match status.merging {
        Some(_) if guarantees.uses_quorums() => sentences.extend(of_quorums(guarantees)),
        Some(_) => sentences.extend(of_regions(guarantees)),
        None => {}
    }
    sentences.extend(guarantees.has_any_home().then(|| of_homes(guarantees).into()));
    let is_chosen = node.replica.settings.replication.ordered_writes() == OrderedWrites::All;
    if is_chosen && !guarantees.orders_all_writes() {
        sentences.push(NOT_ORDERED.into());
    }
    sentences.extend(guarantees.recovers_replies().then(|| exactly_once(guarantees)));
    sentences
}

const OTHER_REGIONS: &str = "other regions receive writes asynchronously: losing this whole region \
                             loses the writes that they haven't received";

const SEVERAL_WINNERS: &str = "a conditional command such as SET NX can succeed in several regions";

const NOT_ORDERED: &str = "ordered-writes all is not in force: it needs sloppy no, and \
                           majorities for r and w by default and on this connection";

fn of_regions(guarantees: Guarantees<'_>) -> Vec<String> {
    let node = guarantees.node;
    let Some(home) = guarantees.default_home() else {
        return vec![format!("{OTHER_REGIONS}, and {SEVERAL_WINNERS}{}", unless_homed(node))];
    };
    let mut ordered = format!(
        "ordered commands (SET NX, pops, increments, scripts, WATCH) on keys without a rule run in \
         the default home {home}, so they have one winner; they fail in a region that cannot reach \
         {home}, where reads and plain writes go on"
    );
    if node.replica.home_statuses().iter().any(|rule| rule.is_local) {
        ordered.push_str(&format!("; under a local rule, {SEVERAL_WINNERS} (HOME LIST)"));
    }
    vec![OTHER_REGIONS.into(), ordered]
}

fn unless_homed(node: &Node) -> &'static str {
    if node.replica.has_homes() { ", unless the key has a home" } else { "" }
}

fn of_homes(guarantees: Guarantees<'_>) -> &'static str {
    if guarantees.has_open_overlap() {
        "a region has not learned of a forced change of home: on those keys, a lock can have two \
         holders and a job can run twice (HOME LIST)"
    } else if guarantees.are_homes_durable() {
        "P24: the writes that run in a home have one order, and each sees all earlier ones, if the \
         leaders of the other regions list this guarantee too"
    } else {
        "a failover or power failure in this region can give a lock two holders: each region \
         needs enforced acks other than async, or a single node with fsync always"
    }
}

fn exactly_once(guarantees: Guarantees<'_>) -> String {
    let status = guarantees.status;
    let conditional = if guarantees.has_one_winner() { "a conditional command, " } else { "" };
    let scope = if status.topology.is_sharded() { "" } else { " inside MULTI" };
    format!(
        "P19: a write that a node or proxy forwards runs exactly once while the client's \
         connection lasts. It can end in UNKNOWN if no leader answers within leader-wait or has \
         the log, if its reply exceeds 512 KiB, or if it is {conditional}MIGRATE, SPUBLISH, \
         KEYSPACE ALTER or a change of users, functions or feed slots{scope}"
    )
}

/// What an acknowledged write survives within its group.
fn survive(node: &Node, status: &NodeStatus, policy: AckPolicy) -> Vec<String> {
    let mut sentences = vec![of_the_log(node.replica.log.fsync()).to_string()];
    if status.acks.is_degraded && policy.acks != Acks::Async {
        let risk = match status.topology.is_managed() {
            true => "a failover waits for a node that has every acknowledged write",
            false => "promoting an absent follower loses acknowledged writes",
        };
        sentences.push(format!(
            "degraded: until enough followers are attached again, writes have fewer copies, and \
             {risk}"
        ));
        return sentences;
    }
    if status.topology.is_leaderless() {
        return sentences;
    }
    // A record that a follower has only received is lost if that follower loses power.
    let power = match policy.level {
        AckLevel::Received => {
            ", unless the followers that acknowledged it lose power (ack-level flushed covers that)"
        }
        AckLevel::Flushed | AckLevel::Applied => ", even if the followers lose power",
    };
    sentences.push(match policy.acks {
        Acks::Async => format!("P5: {FAILOVER}"),
        Acks::SemiSync(k) => format!(
            "P4: an acknowledged write survives the loss of the leader{}{power}; with too few \
             followers, on-lost-acks decides whether writes are refused or degraded",
            and_followers(k - 1)
        ),
        Acks::CrossZone => format!(
            "P4: an acknowledged write survives the loss of any one zone{power}; without a follower \
             in another zone, on-lost-acks decides whether writes are refused or degraded"
        ),
        Acks::Sync => format!(
            "P3: while one in-sync replica survives, no acknowledged write is lost{power}; clients \
             never read a write that is later lost"
        ),
    });
    sentences
}

/// The guarantees of the read and write quorums.
fn of_quorums(guarantees: Guarantees<'_>) -> Vec<String> {
    let Quorums { reads, writes } = guarantees.quorums;
    let replicas = guarantees.replicas;
    let w = guarantees.node.replica.merging.replicas_needed(writes).min(replicas);
    let mut sentences = Vec::new();
    if w > 1 {
        let others = w - 1;
        sentences.push(format!(
            "an acknowledged write survives the loss of any {others} of {replicas} replicas"
        ));
    }
    sentences.push(if guarantees.has_stand_ins() {
        "P15: with sloppy quorums, a read may miss an acknowledged write until its hints are delivered".into()
    } else if guarantees.is_sloppy() {
        "with sloppy quorums, a read may miss a write that a replica has lost in a power failure".into()
    } else if [reads, writes] == [LOCAL; 2] {
        "P14 within a zone: a read that starts after an acknowledged write sees it or something newer, on any replica of that zone; \
         reads in other zones may miss it until it is replicated there"
            .into()
    } else if guarantees.quorums_overlap() {
        "P14: a read that starts after an acknowledged write sees it or something newer, on any \
         replica, if both use these quorums".into()
    } else {
        format!(
            "r + w does not exceed the {replicas} replicas: a read on another replica may miss an acknowledged write until it is replicated there"
        )
    });
    let is_fully_replicated = guarantees.node.replica.members().is_fully_replicated();
    let outcome = match (guarantees.has_one_winner(), is_fully_replicated) {
        (true, true) => "P17: conditional commands (SET NX, pops, scripts, WATCH) have one winner",
        (true, false) => {
            "P17: conditional commands (SET NX, pops, scripts, WATCH) have one winner; their keys \
             must share a hash slot"
        }
        (false, _) => {
            "conditional commands (SET NX, pops, scripts) can have several winners, because r and w \
             are not both strict majorities"
        }
    };
    let limits = match guarantees.has_one_winner() {
        true if guarantees.orders_across_zones() => {
            "; they use a majority of all replicas, and see this zone's earlier writes; plain \
             commands stay in this zone"
        }
        true if guarantees.orders_all_writes() => {
            "; under ordered-writes all, every write whose reply depends on the data counts as \
             one, so concurrent INCRs return different numbers; clients with smaller quorums are \
             not ordered with them"
        }
        true => "; plain writes and clients with smaller quorums are not ordered with them",
        false => unless_homed(guarantees.node),
    };
    sentences.push(format!("{outcome}{limits}"));
    if guarantees.has_one_winner() {
        sentences.push(
            "P17: a conditional command that ended in doubt takes effect whole, in its place in the \
             order, or not at all"
                .into(),
        );
    }
    sentences
}

fn and_followers(count: u32) -> String {
    match count {
        0 => String::new(),
        1 => " and any 1 follower".to_string(),
        count => format!(" and any {count} followers"),
    }
}

const FAILOVER: &str = "a failover can lose the most recent writes; when the old leader rejoins, \
                        it saves them in a diverged archive (REPLICATION DIVERGED LIST)";

fn of_the_log(fsync: Fsync) -> &'static str {
    match fsync {
        Fsync::Always => {
            "P1: an acknowledged write survives kill -9 and power loss of the node (unless a failover \
             under P5 moves it to a diverged archive)"
        }
        Fsync::Everysec => {
            "P2: an acknowledged write survives kill -9, and at most the last second is lost in a \
             power loss; recovery leaves no gaps and no partial transactions"
        }
        Fsync::No => {
            "P2: an acknowledged write survives kill -9, but a power loss loses the writes that the \
             operating system had not flushed; recovery leaves no gaps and no partial transactions"
        }
    }
}

const NOT_LINEARIZABLE: &str = "not linearizable, whatever r and w are: concurrent \
                                writes on different replicas all succeed and are merged";

/// Whose writes `CONSISTENCY linearizable` orders a read against.
fn linearizable_scope(mode: Mode) -> &'static str {
    match mode {
        Mode::SingleLeader => "cluster",
        Mode::MultiLeader => "region",
        Mode::Leaderless => "none",
    }
}

fn linearizable(node: &Node, mode: Mode, with_single_leader: &'static str) -> &'static str {
    match mode {
        Mode::SingleLeader => with_single_leader,
        Mode::MultiLeader if node.replica.has_homes() => {
            "linearizable within this region only, or within the key's home: a read of a key \
             without a home may return a value that another region has already overwritten"
        }
        Mode::MultiLeader => {
            "linearizable within this region only: a read may return a value that another region \
             has already overwritten"
        }
        Mode::Leaderless => NOT_LINEARIZABLE,
    }
}

fn reads_of_leader(node: &Node, status: &NodeStatus) -> Vec<String> {
    if status.topology.is_leaderless() {
        return vec![
            "r = 1: this replica's data, which may be stale".into(),
            "r > 1: includes every write that the r replicas held when the read began".into(),
            match node.replica.merging.orders_all_writes(&node.replica) {
                true => "not linearizable: reads and blind writes bypass the primaries".into(),
                false => NOT_LINEARIZABLE.into(),
            },
        ];
    }
    [
        "eventual",
        "session",
        "bounded",
        linearizable(
            node,
            status.topology.mode,
            "linearizable, unless an operator forces another node to become leader",
        ),
    ]
    .map(str::to_string)
    .to_vec()
}

fn reads_of_follower(node: &Node, status: &NodeStatus) -> Vec<String> {
    if !node.replica.replication.is_ready() || status.role != Role::Following {
        return vec!["by the leader only: the local data is not yet confirmed as committed".into()];
    }
    let mut reads = vec!["eventual".to_string(), "session".to_string()];
    reads.extend(node.replica.staleness_ms().map(|ms| format!("bounded {ms}")));
    if status.link_state() == LinkState::Streaming {
        reads.push(
            linearizable(node, status.topology.mode, "linearizable, by the leader").to_string(),
        );
    }
    reads
}

/// The most advanced follower.
fn best(rows: &[FollowerRow]) -> Option<&FollowerRow> {
    rows.iter().filter(|row| row.state.is_online()).max_by_key(|row| row.received)
}

fn add_records_at_risk(node: &Node, status: &NodeStatus, fields: &mut Fields) {
    let last = node.replica.keyspace.sequencer().last_lsn();
    let acknowledged = node.replica.released().min(last);
    let behind = |lsn: Lsn| acknowledged.0.saturating_sub(lsn.0);
    let rows = node.replica.replication.followers();
    let attached = rows.iter().filter(|row| row.state.is_attached()).count();
    fields.number("followers", attached as u64);
    fields.number("members", status.acks.members as u64);
    let (in_sync, others): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.is_in_sync());
    let names = |rows: Vec<&FollowerRow>| rows.iter().map(|row| row.node.to_string()).collect();
    fields.list("in-sync", names(in_sync));
    fields.list("not-in-sync", names(others));
    let millis = match node.replica.log.fsync() {
        Fsync::Always => Some(0),
        Fsync::Everysec => Some(node.replica.log.syncs.unsynced_age().as_millis() as u64),
        Fsync::No => None,
    };
    fields.number("may-be-lost-on-power-loss-records", behind(node.replica.log.durable()));
    fields.optional("may-be-lost-on-power-loss-ms", millis);
    fields.number("not-handed-to-the-system-records", behind(node.replica.log.appended()));
    fields.number("not-handed-to-the-system-bytes", node.replica.log.bytes() as u64);
    let best = best(&rows);
    let lost = best.map(|row| behind(row.received));
    fields.text("best-follower", best.map_or(String::new(), |row| row.node.to_string()));
    fields.optional("may-be-lost-on-failover-records", lost);
    fields.optional(
        "may-be-lost-on-failover-bytes",
        best.zip(lost).map(|(row, lost)| bytes(row, lost)),
    );
    let age = best.zip(lost).and_then(|(row, lost)| if lost == 0 { Some(0) } else { row.lag_ms });
    fields.optional("may-be-lost-on-failover-ms", age);
}

/// Estimates the size of this many of the records that a follower lacks.
fn bytes(row: &FollowerRow, records: u64) -> u64 {
    let share = u128::from(row.lag_bytes) * u128::from(records);
    share.div_ceil(u128::from(row.lag_records.max(1))) as u64
}

fn add_follower_lag(node: &Node, status: &NodeStatus, fields: &mut Fields) {
    let link = status.leader.as_ref();
    let applied = role::applied(node).0;
    let leader = link.map_or(String::new(), |link| format!("{}:{}", link.host, link.port));
    fields.text("leader", leader);
    fields.text("link", lag::link_name(status.link_state()));
    fields.number("applied-lsn", applied);
    fields.optional("lag-records", link.map(|link| link.end.0.saturating_sub(applied)));
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Lsn, NodeId};
    use trefoil_node::testing::{START_MS, TestClient, TestNode};
    use trefoil_replica::single_leader::replication::testing::row;
    use trefoil_replica::single_leader::replication::{FollowerRow, Role};

    use crate::test_node;

    #[track_caller]
    fn check(node: &mut TestNode, client: &mut TestClient, parts: &[&str]) {
        let promise = node.run(client, "REPLICATION PROMISE default");
        for part in parts {
            assert!(promise.contains(part), "{part}: {promise}");
        }
    }

    #[test]
    fn the_promise_follows_the_policy_and_the_log() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("KEYSPACE ALTER default fsync everysec", "+OK"),
                ("SET k v", "+OK"),
                ("REPLICATION PROMISE other", "-ERR there is no keyspace 'other'"),
            ],
        );
        check(&mut node, &mut client, &["$33 may-be-lost-on-power-loss-records :0"]);
        node.node.replica.log.set_progress(Lsn(1), Lsn::ZERO);
        let parts = [
            "$4 mode $13 single-leader $4 role $6 leader",
            "$5 fsync $8 everysec $4 acks $5 async",
            "P2: an acknowledged write survives kill -9, and at most the last second is lost",
            "P5: a failover can lose the most recent writes",
            "$33 may-be-lost-on-power-loss-records :1",
            "$31 may-be-lost-on-failover-records $-1",
            "$6 writes $8 accepted",
        ];
        check(&mut node, &mut client, &parts);
        node.check(&mut client, &[("KEYSPACE ALTER default fsync always", "+OK")]);
        let parts =
            ["P1: an acknowledged write survives", "$33 may-be-lost-on-power-loss-records :0"];
        check(&mut node, &mut client, &parts);
    }

    #[test]
    fn the_records_at_risk_are_those_that_the_best_follower_lacks() {
        let mut node = test_node(1);
        let mut client = node.client();
        for _ in 0..5 {
            node.run(&mut client, "SET k v");
        }
        node.node.replica.log.set_progress(Lsn(5), Lsn::ZERO);
        let behind = |received, records| FollowerRow {
            received: Lsn(received),
            lag_records: records,
            lag_bytes: 100 * records,
            lag_ms: Some(9),
            ..row(received.into())
        };
        node.node.replica.replication.set_followers(vec![behind(1, 4), behind(2, 5)]);
        let best = format!("$13 best-follower $32 {}", NodeId(2));
        let parts = [
            &best,
            "$31 may-be-lost-on-failover-records :3",
            "$29 may-be-lost-on-failover-bytes :300",
            "$26 may-be-lost-on-failover-ms :9",
            "$9 followers :2",
        ];
        check(&mut node, &mut client, &parts);
        let (one, two) = (NodeId(1), NodeId(2));
        let member = FollowerRow { is_member: true, ..row(2) };
        node.node.replica.replication.set_followers(vec![behind(1, 4), member]);
        let parts = [format!("$7 in-sync *1 $32 {two}"), format!("$11 not-in-sync *1 $32 {one}")];
        check(&mut node, &mut client, &parts.each_ref().map(String::as_str));
        node.node.replica.replication.set_followers(vec![behind(1, 4), behind(2, 5)]);
        node.check(&mut client, &[("KEYSPACE ALTER default acks semi-sync:1", "+OK")]);
        node.node.replica.replication.set_remote(Some(Lsn(2)));
        let parts = [
            "P4: an acknowledged write survives the loss of the leader, unless the followers",
            "$31 may-be-lost-on-failover-records :0",
            "$26 may-be-lost-on-failover-ms :0",
        ];
        check(&mut node, &mut client, &parts);
    }

    #[test]
    fn only_guarantees_in_force_are_listed() {
        let mut node = test_node(1);
        let mut client = node.client();
        let alter = "KEYSPACE ALTER default acks sync ack-level flushed on-lost-acks degrade";
        node.check(&mut client, &[(alter, "+OK")]);
        check(
            &mut node,
            &mut client,
            &["P3: while one in-sync replica survives", "even if the followers lose power"],
        );
        node.node.replica.replication.set_admission(false, true);
        let promise = node.run(&mut client, "REPLICATION PROMISE");
        assert!(
            !promise.contains("P3:") && promise.contains("degraded: until enough followers"),
            "{promise}"
        );
        node.node.replica.replication.set_admission(true, false);
        check(&mut node, &mut client, &["refused: too few followers are attached", "blocked: "]);
        check(&mut node, &mut client, &["$7 refusal $30 too few followers are attached"]);
    }

    #[test]
    fn a_followers_guarantees_depend_on_its_link() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.node.replica.replication.set_role(Role::Following);
        node.node.replica.control_plane.lease.set_clock(|| START_MS);
        node.node.replica.replication.set_fresh_at_ms(START_MS - 40);
        let parts =
            ["$4 role $8 follower", "forwarded to the leader", "$10 bounded 40", "$4 link $4 down"];
        check(&mut node, &mut client, &parts);
        node.node.replica.replication.set_ready(false);
        check(&mut node, &mut client, &["by the leader only"]);
    }
}
