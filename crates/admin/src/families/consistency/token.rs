//! SESSION TOKEN and SESSION RESUME, which carry a session to another connection.
//!
//! Tokens come from outside the cluster, in cookies for example, and anyone can compute their
//! checksum.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Lsn, Origin, RegionId};
use trefoil_commands::{
    AclExemption, Arg, ArgKind, Availability, Command, CommandError, Flags, Spec, Traits,
};
use trefoil_node::node::Node;
use trefoil_node::session::Session;
use trefoil_node::worker::ReadRoute;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler, Worker};
use trefoil_replica::storage::wal::LogHealth;
use trefoil_replication::single_leader::{Token, TokenError, Verdict};
use trefoil_wire::refusal::Refusal;

use super::{BASE, ok};

/// The longest token, in bytes, is this plus [`BYTES_PER_ORIGIN`] for each entry of the node's own
/// version vector.
const TOKEN_BYTES_MAX: usize = 64 << 10;
const BYTES_PER_ORIGIN: usize = 64;

/// Separates a majority home's token from the claim that the receiving region has to confirm.
const BEFORE_CLAIM: char = '@';

const BEHIND: CommandError = CommandError::Refused(Refusal::BehindSession);
const UNKNOWN_EPOCH: CommandError = CommandError::Refused(Refusal::UnknownEpoch);

pub(super) const TOKEN: Command<NodeHandler> = Command::new(
    Spec {
        name: "token",
        arity: 2,
        // Followers send it after every forwarded write.
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Returns the session's position as a token for SESSION RESUME.",
        traits: Traits::PROXY_ASKS_LEADER.with(Traits::STREAM_PROTOCOL),
        acl_exemption: AclExemption::Stream,
        on_proxy: Availability::Yes,
        ..BASE
    },
    token,
);

fn token(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !call.worker.executor.may_touch_data() {
        return Ok(Flow::Retry);
    }
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    session.on_token_command();
    worker.router().check_session(session)?;
    let node = Arc::clone(&worker.node);
    let replication = &node.replica.replication;
    let written = written_position(&node, session);
    let position = if replication.is_leading() {
        let last = written.unwrap_or_else(|| node.replica.keyspace.sequencer().last_lsn());
        if node.topology().merges() && session.names.is_stream() {
            // The follower holds earlier replies back until it has this one, even -NOQUORUM.
            session.waive_write_quorum();
        }
        call.depend_on(last);
        replication.position(last)
    } else if let Some(flow) = worker.route_token(session, call.out) {
        return Ok(flow);
    } else {
        let view = worker.follower();
        let seen = session.seen(&worker.node, view);
        if view.has_lost(seen) {
            return Err(CommandError::Refused(Refusal::HistoryLost));
        }
        let shown = if view.is_ready { view.applied } else { replication.shown() };
        // A token for other regions is built from this node's data, which must include the
        // session's writes.
        if node.topology().merges() && seen.lsn > shown {
            return wait_for_region(worker, session);
        }
        seen.max(view.epochs.position(shown))
    };
    // The current version vector covers everything that the session has read.
    let (region, clock) = (own_region(&node), node.replica.keyspace.clock());
    let last = node.replica.keyspace.sequencer().last_record();
    let is_stamped =
        position.lsn > Lsn::ZERO && replication.position(last.lsn).epoch == position.epoch;
    let stamp = (is_stamped && written.is_none()).then_some(last.hlc);
    let mut token = Token { region, clock, stamp, ..node.token_for(position) }.encode();
    if let Some(Dot { stamp, origin }) = call.session.take_unconfirmed_claim() {
        token = format!("{token}{BEFORE_CLAIM}{}{BEFORE_CLAIM}{}", stamp.0, origin.0);
    }
    call.reply().bulk(token.as_bytes());
    Ok(Flow::Continue)
}

/// Where a forwarding node's token ends while the log cannot be written. That node holds its
/// replies until it has the token, so the token omits the unwritten records, unless the stream's
/// own replies depend on them. No other client has seen them, because replies wait for the log.
fn written_position(node: &Node, session: &Session) -> Option<Lsn> {
    let (log, last) = (&node.replica.log, node.replica.keyspace.sequencer().last_lsn());
    let is_stuck = log.is_stalled() || log.health() == LogHealth::Stalled;
    // In the merging modes, the token's version vector would still cover those records.
    let applies = is_stuck && session.is_peer() && !node.topology().merges();
    let awaited = session.freshness.as_ref().filter(|_| applies)?.awaited;
    Some(awaited.max(log.last_releasable())).filter(|end| *end < last)
}

pub(super) const RESUME: Command<NodeHandler> = Command::new(
    Spec {
        name: "resume",
        arity: 3,
        // Followers send it on each new forwarding stream.
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Resumes a session from a token.",
        args: &[Arg::required("token", ArgKind::String)],
        traits: Traits::SETS_STREAM_CONTEXT.with(Traits::STREAM_PROTOCOL),
        acl_exemption: AclExemption::Stream,
        on_proxy: Availability::Yes,
        ..BASE
    },
    resume,
);

fn resume(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !call.worker.executor.may_touch_data() {
        return Ok(Flow::Retry);
    }
    let text = call.args.get(2);
    let claimed = if call.session.names.is_stream() { split_claim(text) } else { None };
    let token = decode(&call.worker.node, claimed.map_or(text, |it| it.0))?;
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    if session.begins_handoff(token.region) {
        return await_other_region(call, &token);
    }
    // A proxy passes a client's own token on. The tokens that nodes make have only a position.
    let is_relayed =
        session.names.is_stream() && (token.stamp.is_some() || token.clock.ends().len() > 0);
    let mut result = match session.names.is_stream() && !is_relayed {
        true => check_for_follower(worker, session, &token),
        false => resume_from(worker, session, &token),
    };
    // In this order: the region must have the home's records while it still knows no later claim.
    if let (Ok(Flow::Continue), Some((_, claim))) = (&result, claimed)
        && !worker.replica.merging.confirms(&worker.replica, claim)
    {
        result = Err(CommandError::Refused(Refusal::HomeDeposed));
    }
    if result == Ok(Flow::Retry) {
        return result;
    }
    session.freshness.iter_mut().for_each(|freshness| freshness.waits_since_ms = None);
    if let (Err(error), true) = (&result, is_relayed) {
        // Returning the error would close the stream before the proxy could relay it.
        call.reply().error(&error.text());
        return Ok(Flow::Continue);
    }
    result?;
    session.on_token_command();
    if worker.replica.topology().is_sharded()
        || token.shard != worker.replica.sharding.shard()
        || (token.region != own_region(&worker.node) && worker.replica.has_homes())
    {
        // The session may have written to this shard or home through any other. A probe covers
        // those writes.
        session.probe_again();
    }
    let replica = &worker.replica;
    if replica.topology().merges() && replica.replication.is_leading() && !session.names.is_stream()
    {
        // The writes of other regions may be here only in records that a failover could still lose.
        let last = replica.keyspace.sequencer().last_lsn();
        call.depend_on(last);
    }
    ok(call)
}

/// Holds back the commands from another region until this home has that region's earlier writes. An
/// error closes the stream, so none of them runs.
fn await_other_region(call: &mut NodeCall<'_>, token: &Token) -> Result<Flow, CommandError> {
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    worker.replica.on_handoff();
    if worker.replica.keyspace.clock().includes(&token.clock)
        || is_planted(Defect::HomeSkipsHandoff)
    {
        session.freshness.iter_mut().for_each(|freshness| freshness.waits_since_ms = None);
        return ok(call);
    }
    let timeout_ms = worker.replica.settings.freshness.leader_wait_ms.load(Relaxed);
    let cause = "has not received this region's earlier writes (see REPLICATION LAG)";
    wait(worker, session, timeout_ms).ok_or_else(|| Refusal::HomeUnavailable.with(&[&cause]).into())
}

fn split_claim(text: &[u8]) -> Option<(&[u8], Dot)> {
    let (token, claim) = str::from_utf8(text).ok()?.split_once(BEFORE_CLAIM)?;
    let (stamp, origin) = claim.split_once(BEFORE_CLAIM)?;
    let claim = Dot { stamp: Hlc(stamp.parse().ok()?), origin: Origin(origin.parse().ok()?) };
    Some((token.as_bytes(), claim))
}

fn decode(node: &Node, text: &[u8]) -> Result<Token, CommandError> {
    if text.len() > TOKEN_BYTES_MAX
        && text.len()
            > TOKEN_BYTES_MAX + BYTES_PER_ORIGIN * node.replica.keyspace.clock().ends().len()
    {
        return Err(CommandError::Other("ERR invalid session token: it is too long"));
    }
    Token::decode(text).map_err(|error| {
        CommandError::Other(match error {
            TokenError::NotAToken => "ERR invalid session token",
            TokenError::UnknownVersion => "ERR unsupported session token version",
            TokenError::Damaged => "ERR the session token is damaged",
        })
    })
}

/// Checks a position of a client whose commands a follower is about to forward.
fn check_for_follower(
    worker: &mut Worker,
    session: &mut Session,
    token: &Token,
) -> Result<Flow, CommandError> {
    let node = &worker.node;
    if (token.cluster, token.shard)
        != (node.replica.replication.cluster(), node.replica.sharding.shard())
    {
        // The follower is joining this log, which resets its sessions.
        return Ok(Flow::Continue);
    }
    if session.is_rerouting() && !node.replica.replication.is_leading() {
        // The position comes from this node. The next leader checks it before it runs a command.
        let node = Arc::clone(node);
        session.resume(&node, worker.follower(), token.position);
        return Ok(Flow::Continue);
    }
    match worker.router().verify_position(session, token.position) {
        Verdict::Exists => Ok(Flow::Continue),
        verdict => Err(refusal(&worker.node, token, verdict)),
    }
}

fn resume_from(
    worker: &mut Worker,
    session: &mut Session,
    token: &Token,
) -> Result<Flow, CommandError> {
    let node = Arc::clone(&worker.node);
    let replication = &node.replica.replication;
    let has_vector = node.topology().merges() && token.clock.ends().len() > 0;
    let timeout_ms = node.replica.settings.freshness.session_wait_ms.load(Relaxed);
    if node.replica.has_rolled_back(token) {
        return match node.replica.is_branch_committed() {
            true => Err(CommandError::Refused(Refusal::HistoryLost)),
            false => wait(worker, session, timeout_ms)
                .ok_or(CommandError::Refused(Refusal::HistoryUndecided)),
        };
    }
    if (token.cluster, token.region) != (replication.cluster(), own_region(&node)) {
        return resume_from_other_log(worker, session, token);
    }
    // In this order: a node learns its shard before it has the slot map.
    let has_slot_map = node.topology().is_sharded();
    if token.shard != node.replica.sharding.shard() {
        if !has_slot_map && !replication.is_leading() {
            // A node that is starting has no slot map yet, and may belong to the token's shard.
            return wait(worker, session, timeout_ms).ok_or(BEHIND);
        }
        // The position is in another shard's log.
        worker.router().refresh_follower();
        session.restart(&node, worker.follower());
        return Ok(Flow::Continue);
    }
    let verdict = worker.router().verify_position(session, token.position);
    let may_learn_more = match verdict {
        Verdict::Unconfirmed => worker.follower().is_linked,
        verdict => verdict == Verdict::Undecided,
    };
    if may_learn_more
        && !replication.is_leading()
        && let Some(flow) = wait(worker, session, timeout_ms)
    {
        return Ok(flow);
    }
    match verdict {
        Verdict::Exists => {
            session.restart(&node, worker.follower());
            session.resume(&node, worker.follower(), token.position);
        }
        Verdict::Unconfirmed if !replication.is_leading() => {
            session.restart(&node, worker.follower());
            session.resume_unverified(token.shard, token.position);
        }
        // Another region had received the writes before the failover, and has sent them back.
        Verdict::Lost if has_vector && resume_from_vector(worker, session, token) => {}
        Verdict::Lost if has_vector && is_stored_elsewhere(&node, token) => {
            return wait_for_region(worker, session);
        }
        verdict => return Err(refusal(&node, token, verdict)),
    }
    Ok(Flow::Continue)
}

/// Resumes from a token of another cluster, region or leaderless node.
fn resume_from_other_log(
    worker: &mut Worker,
    session: &mut Session,
    token: &Token,
) -> Result<Flow, CommandError> {
    let node = Arc::clone(&worker.node);
    let replication = &node.replica.replication;
    let has_vector = node.topology().merges() && token.clock.ends().len() > 0;
    let timeout_ms = node.replica.settings.freshness.session_wait_ms.load(Relaxed);
    if has_vector && resume_from_vector(worker, session, token) {
        Ok(Flow::Continue)
    } else if has_vector {
        wait_for_region(worker, session)
    } else if token.position.lsn == Lsn::ZERO {
        // The session has seen nothing. A node that has yet to join its leader issues such
        // tokens.
        worker.router().refresh_follower();
        session.restart(&node, worker.follower());
        Ok(Flow::Continue)
    } else if (replication.is_leading() || replication.is_ready())
        && node.replica.is_branch_committed()
    {
        Err(CommandError::Refused(Refusal::ForeignToken))
    } else {
        // A new follower has a cluster id of its own until it has joined its leader.
        wait(worker, session, timeout_ms).ok_or(BEHIND)
    }
}

fn refusal(node: &Node, token: &Token, verdict: Verdict) -> CommandError {
    let replication = &node.replica.replication;
    match verdict {
        Verdict::Lost => CommandError::Refused(Refusal::HistoryLost),
        // The data directory is an older copy, and has had no write yet.
        Verdict::BeyondLog
            if replication.is_leading()
                && token.stamp > Some(node.replica.keyspace.sequencer().last().hlc) =>
        {
            CommandError::Refused(Refusal::HistoryLost)
        }
        Verdict::BeyondLog => CommandError::Refused(Refusal::TokenBeyondLog),
        _ if replication.is_leading() && token.position.epoch > replication.epoch() => {
            UNKNOWN_EPOCH
        }
        _ => CommandError::Refused(Refusal::HistoryUndecided),
    }
}

/// Whether other regions or replicas hold all the writes of a token that this node lacks.
fn is_stored_elsewhere(node: &Node, token: &Token) -> bool {
    let (region, clock) = (own_region(node), node.replica.keyspace.clock());
    node.replica.merging.waits_for_acks()
        || token.clock.ends().all(|end| end.origin.region() != region || clock.covers(end))
}

fn own_region(node: &Node) -> RegionId {
    if node.topology().is_proxy() { node.proxy.view().region } else { node.replica.members().own() }
}

/// Resumes from this node's own position if it has the writes that the token's version vector
/// covers.
fn resume_from_vector(worker: &mut Worker, session: &mut Session, token: &Token) -> bool {
    let node = &Arc::clone(&worker.node);
    // Shards that this node does not store are read on their replicas.
    let here = node.replica.merging.shards();
    if !node.replica.keyspace.clock_within(here).includes_within(&token.clock, here) {
        return false;
    }
    worker.router().refresh_follower();
    let view = worker.follower();
    session.restart(node, view);
    let position = view.epochs.position(view.applied);
    if view.is_ready || node.replica.replication.is_leading() {
        session.resume(node, view, position);
    } else {
        // Hidden records may still be discarded.
        session.resume_unverified(node.replica.sharding.shard(), position);
    }
    true
}

/// Waits a limited time for the writes that the session has observed.
fn wait_for_region(worker: &mut Worker, session: &mut Session) -> Result<Flow, CommandError> {
    let timeout_ms = worker.replica.settings.freshness.region_wait_ms.load(Relaxed);
    wait(worker, session, timeout_ms).ok_or(BEHIND)
}

/// Has the command run again after the next change. Returns `None` once it has waited for
/// `timeout_ms`.
fn wait(worker: &mut Worker, session: &mut Session, timeout_ms: u64) -> Option<Flow> {
    (worker.router().wait_or_forward(session, timeout_ms) == ReadRoute::Wait).then(|| {
        worker.router().expect_change();
        Flow::Retry
    })
}
