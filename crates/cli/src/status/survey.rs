//! A cluster's status together with the reports behind it, for commands that act on single nodes.

use anyhow::Result;
use trefoil_status::Answer;
use trefoil_status::cluster::{Group, Member, Node, Status};
use trefoil_status::report::Report;

use super::gather::{Scope, collect};
use crate::target::Target;

/// The state of a cluster at one moment. Nodes are identified by their ids.
pub(crate) struct Survey {
    answers: Vec<Answer>,
    pub(crate) status: Status,
    /// Set if another node than the target has refused the login or a permission.
    pub(super) denial: Option<anyhow::Error>,
}

impl Survey {
    /// Queries all nodes.
    pub(crate) fn of_cluster(target: &Target) -> Result<Survey> {
        Survey::new(target, Scope::Cluster)
    }

    /// Queries the nodes that share the target's control plane.
    pub(crate) fn of_group(target: &Target) -> Result<Survey> {
        Survey::new(target, Scope::Group)
    }

    fn new(target: &Target, scope: Scope) -> Result<Survey> {
        let collected = collect(target, scope)?;
        collected.check_target(target)?;
        let (denial, answers) = (collected.check_others(target).err(), collected.answers);
        Ok(Survey { status: super::status_of(&answers, target), answers, denial })
    }

    /// A node's own report, if it has answered.
    pub(crate) fn report(&self, id: &str) -> Option<&Report> {
        let mut answers = self.answers.iter().filter(|answer| answer.trouble.is_none());
        answers.find(|answer| answer.node().as_deref() == Some(id)).map(|answer| &answer.report)
    }

    pub(crate) fn node(&self, id: &str) -> Option<&Node> {
        self.status.nodes.iter().find(|node| node.node == id)
    }

    /// The id of the node that an operator means.
    pub(crate) fn find(&self, word: &str) -> Result<String> {
        // The label of a leaderless node can be its member name.
        match self.status.nodes.iter().find(|node| self.label(&node.node) == word) {
            Some(node) => Ok(node.node.clone()),
            None => crate::names::find(word, &self.status.names),
        }
    }

    /// What to call a node in messages.
    pub(crate) fn label<'a>(&'a self, id: &'a str) -> &'a str {
        self.status.names.label(id)
    }

    /// The labels of several members, separated by commas.
    pub(crate) fn labels<'a>(&self, members: impl IntoIterator<Item = &'a Member>) -> String {
        Vec::from_iter(members.into_iter().map(|member| self.label(&member.node))).join(", ")
    }

    /// The groups of the target's control plane: all shards, or else the target's own group.
    pub(crate) fn groups(&self) -> &[Group] {
        match self.status.shard_groups.as_slice() {
            [] => std::slice::from_ref(&self.status.local),
            shards => shards,
        }
    }

    /// The nodes of these groups.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.groups().iter().flat_map(|group| &group.members)
    }

    /// One of these nodes, with its group.
    pub(crate) fn member(&self, id: &str) -> Option<(&Group, &Member)> {
        let mut groups = self.groups().iter();
        groups.find_map(|group| Some((group, group.members.iter().find(|it| it.node == id)?)))
    }

    /// Whether a node has answered that it is drained.
    pub(crate) fn is_drained(&self, id: &str) -> bool {
        self.report(id).is_some_and(|report| report.drain.is_some())
    }

    /// Whether a node has answered that it is about to be removed.
    pub(crate) fn has_removal_notice(&self, id: &str) -> bool {
        self.report(id).is_some_and(|report| report.removal_notice)
    }

    /// Whether a node has answered, and has not been removed. A removed node that still runs lists
    /// itself among the nodes.
    pub(crate) fn is_running_member(&self, id: &str) -> bool {
        let is_outsider = self.member(id).is_some_and(|(_, it)| it.kind == "by-hand");
        self.node(id).and(self.report(id)).is_some_and(|report| {
            !is_outsider && report.table.as_ref().is_none_or(|table| table.own_state != "removed")
        })
    }

    /// Whether a node has answered, and is not drained.
    pub(crate) fn is_available(&self, id: &str) -> bool {
        self.report(id).is_some_and(|report| report.drain.is_none())
    }

    /// Whether a member could be given a vote.
    pub(crate) fn may_vote(&self, member: &Member) -> bool {
        let view = self.answers.first().and_then(|first| first.report.view.as_ref());
        matches!(member.kind.as_str(), "data" | "witness")
            && view.is_some_and(|view| !view.barred.contains(&member.node))
    }

    /// Whether only the leader votes, because there are too few nodes for three voters.
    pub(crate) fn is_pair(&self) -> bool {
        let may_vote = || self.members().filter(|member| self.may_vote(member));
        self.status.sharding.is_none()
            && may_vote().count() <= 2
            && may_vote().all(|member| member.kind == "data")
    }

    /// Whether `acks` still adapts to the size of the cluster.
    pub(crate) fn has_default_policy(&self) -> bool {
        let view = self.answers.first().and_then(|first| first.report.view.as_ref());
        view.is_some_and(|view| view.has_default_policy())
    }
}
