//! Explains why a failover cannot succeed, before its request would time out.
//!
//! The cluster still decides every election. A node counts as down here only once the other members
//! miss it too, because this machine may be unable to reach a working node.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use trefoil_replication::single_leader::Acks;
use trefoil_status::cluster::{Group, Member};
use trefoil_status::record::Record;

use crate::status::Survey;
use crate::target::Target;

/// How long the members get to notice a failure, and an election to collect its reports.
const CONFIRMATION: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The control plane's leader hears from a working member at least once in this period.
const SILENT_MS: u64 = 500;
const RECOVER: &str = "If they are lost for good, see `trefoil cluster recover --help`.";

/// The failover that an operator asks for.
#[derive(Clone, Copy, Default)]
pub(super) struct Intent<'a> {
    /// The id of the named successor.
    pub(super) to: Option<&'a str>,
    pub(super) is_forced: bool,
}

/// Fails if the control plane cannot decide anything.
pub(super) fn check_majority(target: &Target) -> Result<()> {
    confirm(target, |election| election.without_majority()).map(drop)
}

/// Fails if no node can be elected.
pub(super) fn check(target: &Target, intent: Intent<'_>) -> Result<()> {
    let survey = confirm(target, |it| it.without_majority().or_else(|| it.obstacle(intent)))?;
    let is_stuck = survey.is_some_and(|survey| survey.status.local.leader.is_none());
    if is_stuck && intent.to.is_none() && !intent.is_forced {
        check_running_election(target)?;
    }
    Ok(())
}

/// Why the leader cannot hand over now, if it cannot. Unlike [`check`], this includes followers
/// that are still catching up, for which the cluster waits briefly.
pub(super) fn explain_handover(target: &Target, intent: Intent<'_>) -> Option<String> {
    let survey = Survey::of_group(target).ok()?;
    let election = Election { survey: &survey, trusts_members: true };
    election.working_leader()?;
    election.without_successor(intent, true)
}

/// Fails with the obstacle that `find` returns, once the members agree on which nodes are down.
fn confirm(
    target: &Target,
    find: impl Fn(&Election<'_>) -> Option<String>,
) -> Result<Option<Survey>> {
    let deadline = Instant::now() + CONFIRMATION;
    loop {
        // A user may be allowed to fail over, and not to read the status.
        let Ok(survey) = Survey::of_group(target) else { return Ok(None) };
        if let Some(obstacle) = find(&Election { survey: &survey, trusts_members: true }) {
            bail!("no election is possible: {obstacle}");
        }
        let is_suspected = find(&Election { survey: &survey, trusts_members: false }).is_some();
        if !is_suspected || Instant::now() >= deadline {
            return Ok(Some(survey));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Fails if an automatic election keeps waiting, for a reason that only the nodes' logs show.
fn check_running_election(target: &Target) -> Result<()> {
    let (mut connection, deadline) = (target.connect()?, Instant::now() + CONFIRMATION);
    while let Ok(reply) = connection.ask(&["FAILOVER", "PLAN"]) {
        let plan = Record::new(&reply);
        let is_blocked = plan.text("stage") == "electing" && plan.said("next").is_none();
        let Some(why) = plan.said("stage-detail").filter(|_| is_blocked) else { break };
        // Under `failover manual`, the election waits for this very request.
        if !plan.text("outcome").ends_with(&why) {
            break;
        }
        if Instant::now() >= deadline {
            bail!(
                "no election is possible: {why}\n`trefoil failover --plan` shows each node. Start \
                 the missing ones, or accept the loss of writes with --force."
            );
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// An election in the group of the node that was asked.
struct Election<'a> {
    survey: &'a Survey,
    /// Whether a node that does not answer here is up as long as the members say so.
    trusts_members: bool,
}

impl Election<'_> {
    fn group(&self) -> &Group {
        &self.survey.status.local
    }

    fn is_up(&self, member: &Member) -> bool {
        // Only the control plane's leader knows when it has last heard from each member.
        let is_in_contact = match self.group().control.leader.as_deref() {
            Some(leader) if self.survey.report(leader).is_some() => {
                member.silent_ms.is_some_and(|ms| ms < SILENT_MS)
            }
            Some(_) => member.gossip.as_deref() == Some("alive"),
            None => false,
        };
        member.trouble.is_none() || (self.trusts_members && is_in_contact)
    }

    fn working_leader(&self) -> Option<&Member> {
        self.group().members.iter().find(|member| member.leads && self.is_up(member))
    }

    fn without_majority(&self) -> Option<String> {
        let voters = self.survey.members().filter(|member| member.vote == "voter");
        let (up, down): (Vec<_>, Vec<_>) = voters.partition(|member| self.is_up(member));
        let count = up.len() + down.len();
        (!down.is_empty() && 2 * up.len() <= count).then(|| {
            format!(
                "{} of {count} voters are reachable, and a majority is {}\nStart the missing voters: \
                 {}. {RECOVER}",
                up.len(),
                count / 2 + 1,
                self.survey.labels(down)
            )
        })
    }

    fn obstacle(&self, intent: Intent<'_>) -> Option<String> {
        if self.working_leader().is_some() {
            return self.without_successor(intent, false);
        }
        let electable = self.group().members.iter().filter(|member| member.electable);
        let (up, down): (Vec<_>, Vec<_>) = electable.partition(|member| self.is_up(member));
        let missing = self.survey.labels(down.iter().copied());
        let has_dropped = self.group().members.iter().any(|it| it.kind == "data" && self.is_up(it));
        if up.is_empty() && !down.is_empty() && !(has_dropped && intent.is_forced) {
            let lost = match self.group().shard {
                _ if has_dropped => {
                    "To accept the loss of their newest writes, pass --force.".into()
                }
                Some(shard) => {
                    format!(
                        "If they are lost for good, see `trefoil cluster replace-shard {shard}`."
                    )
                }
                None => RECOVER.into(),
            };
            return Some(format!(
                "all nodes that may have the acknowledged writes are unreachable\nStart one of \
                 them: {missing}. {lost}"
            ));
        }
        if intent.is_forced || up.is_empty() {
            return None;
        }
        if self.lacks_reports(&up, &down) {
            return Some(format!(
                "only {} of {} electable nodes can report their logs, and the others may have the \
                 only copies of acknowledged writes\nStart the missing nodes: {missing}. To accept \
                 the loss of such writes, pass --force.",
                up.len(),
                up.len() + down.len()
            ));
        }
        // The old leader may be elected again wherever it is placed.
        let is_allowed = |member: &&Member| member.may_lead || self.is_last_leader(member);
        (intent.to.is_none() && !up.iter().any(is_allowed))
            .then(|| self.without_successor(intent, false))
            .flatten()
    }

    fn is_last_leader(&self, member: &Member) -> bool {
        let report = self.survey.report(&member.node);
        let view = report.and_then(|report| report.view.as_ref());
        let shard = view.and_then(|view| view.shard(view.own_shard));
        shard.is_some_and(|shard| shard.last_leader() == Some(&member.node))
    }

    /// The old leader's own report is enough, and `async` accepts a loss.
    fn lacks_reports(&self, up: &[&Member], down: &[&Member]) -> bool {
        let rule = self.group().keyspaces.first().and_then(|it| Acks::parse(&it.rule));
        let zones: Vec<_> = down.iter().map(|member| (&member.region, &member.zone)).collect();
        rule.is_some_and(|it| {
            it != Acks::Async && !it.survives_without(up.len() + down.len(), &zones)
        }) && !up.iter().any(|member| self.is_last_leader(member))
    }

    /// Lists why none of the followers, or not the named one, can take over.
    fn without_successor(&self, intent: Intent<'_>, needs_electable: bool) -> Option<String> {
        let followers = self.group().members.iter().filter(|it| it.kind == "data" && !it.leads);
        let followers = followers.filter(|it| intent.to.is_none_or(|to| to == it.node));
        let lines = followers.map(|it| self.unfitness(it, intent, needs_electable));
        let lines = lines.collect::<Option<Vec<String>>>()?;
        match intent.to {
            // The cluster explains a named node that is no follower.
            Some(_) if lines.is_empty() || intent.is_forced => None,
            Some(_) => Some(lines.concat()),
            None if lines.is_empty() => Some(
                "the leader has no follower; witnesses and read replicas never lead\nAdd one with \
                 `trefoil server --join HOST:PEERPORT`."
                    .into(),
            ),
            None => Some(format!("no follower can take over\n{}", lines.join("\n"))),
        }
    }

    fn unfitness(
        &self,
        member: &Member,
        intent: Intent<'_>,
        needs_electable: bool,
    ) -> Option<String> {
        let label = self.survey.label(&member.node);
        let why = if !self.is_up(member) {
            "is unreachable; start it".into()
        } else if !member.electable && needs_electable {
            let state = member.lag.as_ref().map_or("not connected", |lag| &lag.state);
            format!("has not caught up ({state}); wait for it with `trefoil status --wait`")
        } else if member.may_lead || intent.to.is_some() {
            return None;
        } else if self.survey.is_drained(&member.node) {
            format!("is drained; end that with `trefoil cluster drain {label} --cancel`")
        } else {
            format!(
                "may not lead because of its replica-priority, its region or leader-zones; override \
                 that with `trefoil failover --to {label}`"
            )
        };
        Some(format!("node {label} {why}"))
    }
}
