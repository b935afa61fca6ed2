//! Decides whether a cluster can do without some nodes. Other nodes that are down or drained count
//! as missing.

use trefoil_clock::SortedSet;
use trefoil_replication::single_leader::{Acks, Shortage};
use trefoil_status::cluster::{Group, Member};
use trefoil_status::report::MemberTable;

use crate::status::Survey;

/// Why the cluster could not keep serving if this node were stopped after a drain.
pub(super) fn obstacle_to_stop(survey: &Survey, id: &str) -> Option<String> {
    let (ids, (group, member)) = ([id.to_owned()], survey.member(id)?);
    let obstacle = if survey.status.mode == "leaderless" && group.members.len() == 1 {
        let missing = survey.status.nodes.iter().filter(|node| is_missing(survey, &node.node));
        let down = [id].into_iter().chain(missing.map(|node| node.node.as_str()));
        survey.status.quorums_without(&Vec::from_iter(down)).outage
    } else if !group.managed && member.leads && group.members.len() > 1 {
        Some("it leads a REPLICAOF group, which has no automatic handover".into())
    } else {
        let degrades = group.keyspaces.first().is_some_and(|it| it.on_lost_acks == "degrade");
        let of_group = || without_members(survey, group, &ids, acks(group).filter(|_| !degrades));
        without_votes(survey, &ids, false).or_else(of_group)
    };
    obstacle.map(|obstacle| with_missing(survey, &ids, obstacle))
}

/// Why these nodes cannot be removed without an outage or a loss of writes.
pub(super) fn obstacle_to_removal(survey: &Survey, ids: &[String]) -> Option<String> {
    let (whole, within): (Vec<String>, Vec<String>) =
        ids.iter().cloned().partition(|id| is_whole_member(survey, id));
    let obstacle = match (&survey.status.membership, whole.is_empty()) {
        (Some(table), false) => without_table_members(survey, table, &whole),
        _ if within.iter().any(|id| survey.member(id).is_none_or(|(it, _)| !it.managed)) => Some(
            "only a cluster that was formed with --join or --mode can remove a running node".into(),
        ),
        _ => without_nodes(survey, &within),
    };
    obstacle.map(|obstacle| with_missing(survey, ids, obstacle))
}

/// Whether a node is a leaderless member, or the only node of its region.
pub(super) fn is_whole_member(survey: &Survey, id: &str) -> bool {
    survey.status.membership.is_some() && is_alone_in_group(survey, id)
}

/// Like [`is_whole_member`], in a cluster with a static member list.
pub(super) fn is_static_member(survey: &Survey, id: &str) -> bool {
    let status = &survey.status;
    status.membership.is_none() && status.mode != "single-leader" && is_alone_in_group(survey, id)
}

/// Whether a node's region, or leaderless member, has no other node.
pub(super) fn is_alone_in_group(survey: &Survey, id: &str) -> bool {
    let group = survey.node(id).map(|node| &node.group);
    survey.status.nodes.iter().filter(|node| Some(&node.group) == group).count() == 1
}

/// The followers that could take over from the group's leader now.
pub(super) fn successors<'a>(
    survey: &'a Survey,
    group: &'a Group,
) -> impl Iterator<Item = &'a Member> {
    let followers = group.members.iter().filter(|member| !member.leads && member.may_lead);
    followers.filter(|member| is_in_sync(survey, group, member))
}

/// The members that could take over a vote now.
pub(super) fn spare_voters(survey: &Survey) -> impl Iterator<Item = &Member> {
    let learners = survey.members().filter(|member| member.vote == "learner");
    learners.filter(|member| survey.may_vote(member) && survey.is_available(&member.node))
}

fn is_missing(survey: &Survey, id: &str) -> bool {
    survey.is_drained(id) || survey.node(id).is_some_and(|node| !node.is_reachable())
}

fn is_in_sync(survey: &Survey, group: &Group, member: &Member) -> bool {
    let is_streaming = member.lag.as_ref().is_some_and(|lag| lag.state == "streaming");
    survey.is_available(&member.node)
        && (member.leads || (is_streaming && (member.electable || !group.managed)))
}

fn with_missing(survey: &Survey, ids: &[String], mut obstacle: String) -> String {
    let others = survey.status.nodes.iter().map(|node| &node.node).filter(|id| !ids.contains(id));
    for id in others.filter(|id| is_missing(survey, id)) {
        let state = if survey.is_drained(id) { "drained" } else { "down" };
        obstacle.push_str(&format!("; {} is {state}", survey.label(id)));
    }
    obstacle
}

/// A voter that stops still counts towards the size of the majority, and a removed one does not.
fn without_votes(survey: &Survey, ids: &[String], is_removal: bool) -> Option<String> {
    let group = &survey.status.local;
    if group.managed && group.control.leader.is_none() {
        return Some("the control plane has no leader".into());
    }
    let voters = survey.members().filter(|member| member.vote == "voter");
    let voters = Vec::from_iter(voters.filter(|it| !(is_removal && ids.contains(&it.node))));
    let stays = |member: &&Member| !ids.contains(&member.node) && survey.is_available(&member.node);
    let votes = voters.iter().copied().chain(spare_voters(survey)).filter(stays).count();
    (group.managed && !survey.is_pair() && 2 * votes <= voters.len())
        .then(|| format!("{votes} of {} voters would remain, which is no majority", voters.len()))
}

fn acks(group: &Group) -> Option<Acks> {
    Acks::parse(&group.keyspaces.first()?.acks)
}

/// Whether the rest of a group could lead, and satisfy `acks`.
fn without_members(
    survey: &Survey,
    group: &Group,
    ids: &[String],
    acks: Option<Acks>,
) -> Option<String> {
    let name = match (group.shard, group.name.as_str()) {
        (Some(shard), _) => format!("shard {shard}"),
        (None, "") => "the cluster".into(),
        (None, region) => format!("region {region}"),
    };
    let has_data = |member: &&Member| !matches!(member.kind.as_str(), "witness" | "read-replica");
    let (going, rest): (Vec<&Member>, Vec<&Member>) =
        group.members.iter().filter(has_data).partition(|member| ids.contains(&member.node));
    if going.is_empty() {
        return None;
    } else if rest.is_empty() {
        return Some(format!("{name} has no other data node"));
    }
    let Some(leader) = group.members.iter().find(|it| it.leads && it.trouble.is_none()) else {
        return Some(format!("{name} has no leader"));
    };
    let keeps_leader = !ids.contains(&leader.node) && survey.is_available(&leader.node);
    if !keeps_leader && successors(survey, group).all(|member| ids.contains(&member.node)) {
        return Some(format!("{name} has no other node that is in sync and may lead"));
    }
    let rest = Vec::from_iter(rest.into_iter().filter(|member| is_in_sync(survey, group, member)));
    let (acks, followers) = (acks?, rest.len().saturating_sub(1));
    let is_spread =
        rest.iter().any(|it| (&it.region, &it.zone) != (&rest[0].region, &rest[0].zone));
    if acks.needed(followers).is_none() {
        return Some(format!(
            "{name} would have too few followers in sync ({followers}) for acks {acks}"
        ));
    }
    (acks == Acks::CrossZone && !is_spread)
        .then(|| format!("{name} would be left with one zone, and acks is cross-zone"))
}

/// Whether the removal of these nodes changes `acks` to `async`.
pub(super) fn weakens_acks(survey: &Survey, ids: &[String]) -> bool {
    survey.groups().iter().any(|group| {
        group.managed
            && group.members.iter().any(|member| ids.contains(&member.node))
            && acks(group) != Some(Acks::Async)
            && acks_after_removal(survey, group, ids) == Some(Acks::Async)
    })
}

/// The rule that the rest of a group must satisfy. A default policy adapts to its size and zones.
fn acks_after_removal(survey: &Survey, group: &Group, ids: &[String]) -> Option<Acks> {
    let rest = group.members.iter().filter(|it| it.kind == "data" && !ids.contains(&it.node));
    let adapted = if rest.count() == 1 { Acks::Async } else { Acks::SemiSync(1) };
    if survey.has_default_policy() { Some(adapted) } else { acks(group) }
}

/// For nodes that share a control plane with the one that was asked.
fn without_nodes(survey: &Survey, ids: &[String]) -> Option<String> {
    let of_group =
        |group| without_members(survey, group, ids, acks_after_removal(survey, group, ids));
    let mut groups = survey.groups().iter();
    let shortage = groups.clone().find_map(|group| group.shortage_without(ids));
    without_votes(survey, ids, true)
        .or_else(|| shortage.map(Shortage::refusal))
        .or_else(|| groups.find_map(of_group))
}

fn without_table_members(survey: &Survey, table: &MemberTable, ids: &[String]) -> Option<String> {
    let (going, rest): (Vec<_>, Vec<_>) =
        table.nodes.iter().partition(|row| ids.contains(&row.node));
    let is_down = |id: &str| survey.node(id).is_some_and(|node| !node.is_reachable());
    let members = SortedSet::from_iter(rest.iter().map(|row| &row.name)).len();
    if let Some(refusal) = survey.status.numeric_quorums.refusal(members.max(1)) {
        return Some(refusal);
    }
    if let Some(n) = table.n.filter(|n| (members as u64) < *n) {
        // The lowest n is 2, and a change of n waits for all nodes.
        let remedy = if members < 2 || going.iter().any(|row| is_down(&row.node)) {
            "to accept fewer copies, see `trefoil cluster remove --help`".into()
        } else {
            format!("lower it with `trefoil keyspace alter default n={members}`")
        };
        return Some(format!("n is {n}, and only {members} of the nodes would remain; {remedy}"));
    }
    if rest.iter().any(|row| is_down(&row.node)) {
        return Some("a membership change needs all other nodes".into());
    }
    let dead = Vec::from_iter(going.iter().map(|row| row.node.as_str()).filter(|id| is_down(id)));
    let may_lose =
        survey.status.mode != "leaderless" || survey.status.quorums_without(&dead).may_lose;
    (!dead.is_empty() && may_lose).then(|| {
        let labels = Vec::from_iter(dead.iter().map(|id| survey.label(id))).join(", ");
        let flag = if table.raft_leader.is_some() { "--force" } else { "--recover" };
        format!(
            "the only copies of acknowledged writes may be on nodes that are down ({labels}); start \
             them, or accept the loss with `trefoil cluster remove {flag} NAME`"
        )
    })
}
