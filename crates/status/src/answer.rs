//! One node's report, and the other nodes that reports name.

use std::net::SocketAddr;
use std::sync::Arc;

use trefoil_clock::SortedSet;
use trefoil_replica::health::Cause;
use trefoil_wire::address;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::client::Value;

use crate::node::NodeStatus;
use crate::reader::Reader;
use crate::report::Report;

/// The error for a node that closes a TLS connection at once. It has no other way to refuse one.
pub const CLOSED_IN_HANDSHAKE: &str =
    "it closed the connection in the TLS handshake, as a node does that has reached maxclients";

/// Whether the error of a connection says that the node has no room for it.
pub(crate) fn is_lack_of_room(error: &str) -> bool {
    Refusal::TooManyClients.is_cause_of(error) || error == CLOSED_IN_HANDSHAKE
}

/// A node that another node has named. Unknown parts are empty.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Contact {
    /// Its id.
    pub node: String,
    /// Its region, or its name in a leaderless cluster.
    pub group: String,
    /// Its client address.
    pub address: String,
    /// Its peer address.
    pub peers: String,
    /// The address may have the node's plain port, although the report was requested over TLS.
    pub is_guess: bool,
}

/// One node's report, or the reason why there is none.
#[derive(Clone, Default, Debug)]
pub struct Answer {
    /// The node that was expected to answer.
    pub contact: Contact,
    /// The error, if the node did not answer.
    pub trouble: Option<String>,
    /// Its report is overdue but may still arrive.
    pub(crate) is_late: bool,
    /// Empty if it did not answer.
    pub report: Report,
    /// The reply that `report` was decoded from, if it is kept for [`Answer::filtered`].
    pub(crate) reply: Option<Arc<Value>>,
}

impl Answer {
    /// Decodes a reply of REPLICATION STATUS.
    #[must_use]
    pub fn new(contact: Contact, reply: &Value) -> Answer {
        Answer { contact, report: Report::decode(reply), ..Answer::default() }
    }

    /// Like [`Answer::new`], for a complete report that is filtered for each of its readers.
    #[must_use]
    pub fn unfiltered(contact: Contact, reply: Value) -> Answer {
        let answer = Answer::new(contact, &reply);
        Answer { reply: Some(Arc::new(reply)), ..answer }
    }

    /// What a reader may see of an [`Answer::unfiltered`] or a failure.
    #[must_use]
    pub fn filtered(&self, reader: &mut Reader<'_>) -> Answer {
        let Some(mut reply) = self.reply.as_deref().cloned() else { return self.clone() };
        reader.filter_report(&mut reply);
        Answer::new(self.contact.clone(), &reply)
    }

    /// The answer of a node that could not be queried.
    #[must_use]
    pub fn failed(contact: Contact, why: String) -> Answer {
        Answer { contact, trouble: Some(why), ..Answer::default() }
    }

    /// Like [`Answer::failed`], but keeps the id, name and addresses from this earlier report, so
    /// that monitoring systems go on probing the node.
    #[must_use]
    pub fn then_failed(&self, mut contact: Contact, why: String) -> Answer {
        let node = self.node().unwrap_or_default();
        if !contact.node.is_empty() && contact.node != node {
            return Answer::failed(contact, why);
        }
        if let Some(own) = self.report.view.as_ref().and_then(|view| view.member(&node)) {
            contact.address.clone_from(&own.address);
        }
        let mut report = Report { http: self.report.http.clone(), ..Report::default() };
        report.process.node_name.clone_from(&self.report.process.node_name);
        Answer { report, ..Answer::failed(Contact { node, ..contact }, why) }
    }

    /// Marks a failure as a report that is still awaited, which alone says little about the node.
    #[must_use]
    pub fn late(self, is_late: bool) -> Answer {
        Answer { is_late, ..self }
    }

    /// The id of the node that answered.
    #[must_use]
    pub fn node(&self) -> Option<String> {
        let own = self.report.view.as_ref().map(|view| view.own.clone());
        own.filter(|own| !own.is_empty()).or_else(|| Some(self.status()?.node.to_string()))
    }

    /// Whether the node answered, and is no witness, which keeps no lag history.
    #[must_use]
    pub fn keeps_lag_history(&self) -> bool {
        self.status().is_some_and(|it| !it.topology.is_witness())
    }

    /// Whether the node answered, but not to REPLICATION STATUS, so that it may not name all
    /// others.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.trouble.is_none() && self.report.max_lag_ms.is_none()
    }

    /// Why the node is not a member of its cluster, if it says so.
    #[must_use]
    pub fn membership_problem(&self) -> Option<&str> {
        let causes = [Cause::Unformed, Cause::Rejected, Cause::Removed].map(Cause::name);
        let problem = self.report.problems.iter().find(|it| causes.contains(&it.cause.as_str()));
        problem.map(|it| it.text.as_str())
    }

    /// The followers of a leader.
    #[must_use]
    pub fn followers(&self) -> Vec<Contact> {
        let rows = self.status().into_iter().flat_map(|status| &*status.followers);
        rows.map(|row| Contact {
            node: row.node.to_string(),
            address: row.ip.map_or(String::new(), |ip| SocketAddr::new(ip, row.port).to_string()),
            ..Contact::default()
        })
        .collect()
    }

    /// The role and links of the node that answered.
    #[must_use]
    pub fn status(&self) -> Option<&NodeStatus> {
        self.report.status.as_ref()
    }

    /// Whether the node answered as a master.
    #[must_use]
    pub fn is_master(&self) -> bool {
        self.status().is_some_and(|status| status.is_master)
    }

    /// The node's region, or its name in leaderless mode.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        Some(&self.status()?.merging.as_ref()?.name)
    }

    /// The node's group. A witness may not know it, and then belongs to the group that named it.
    pub(crate) fn group<'a>(&'a self, local_group: &'a str) -> &'a str {
        let named = Some(self.contact.group.as_str()).filter(|group| !group.is_empty());
        self.region().or(named).unwrap_or(local_group)
    }
}

/// The group of the node that was asked first. It is empty in single-leader mode.
#[must_use]
pub fn local_group<'a>(answers: &[&'a Answer]) -> &'a str {
    answers.iter().find_map(|answer| answer.region()).unwrap_or_default()
}

/// Drops the later answers of a node that was reached at several addresses.
pub fn distinct<'a>(answers: impl IntoIterator<Item = &'a Answer>) -> Vec<&'a Answer> {
    let mut seen = SortedSet::new();
    answers.into_iter().filter(|answer| answer.node().is_none_or(|id| seen.insert(id))).collect()
}

/// The nodes that the answers name and that have not answered yet. One node can appear repeatedly.
#[must_use]
pub fn contacts(answers: &[&Answer]) -> Vec<Contact> {
    let (mut found, local) = (Vec::new(), local_group(answers));
    for answer in answers {
        let group = answer.group(local);
        let members = answer.report.view.iter().flat_map(|view| &view.members);
        found.extend(members.map(|it| contact(&it.node, group, &it.address, &it.peers)));
        found.extend(answer.followers().iter().map(|it| contact(&it.node, group, &it.address, "")));
        let leader = answer.status().and_then(|it| it.leader.as_ref()).filter(|it| it.port != 0);
        // A member's leader is in its view, with an id and the port that suits the client.
        let is_listed = answer.report.view.iter().any(|it| it.managed && it.members.len() > 1);
        // The target of a mistaken REPLICAOF may be any server, and must not get this login.
        // The link's error is taken from INFO, where every release has it.
        let is_stranger = leader.is_some_and(|it| it.trouble.is_some())
            && answer.report.problems.iter().any(|it| it.cause == Cause::NeverSynced.name());
        let leader = leader.filter(|_| !is_listed && !is_stranger);
        found.extend(leader.map(|it| contact("", group, &address::join(&it.host, it.port), "")));
        // The local group's member list is the one that counts: another may name removed members.
        if group == local {
            found.extend(other_groups(&answer.report));
        }
    }
    let answered: Vec<String> = answers.iter().filter_map(|answer| answer.node()).collect();
    found.retain(|contact| !answered.contains(&contact.node));
    found
}

fn contact(node: &str, group: &str, address: &str, peers: &str) -> Contact {
    Contact {
        node: node.into(),
        group: group.into(),
        address: address.into(),
        peers: peers.into(),
        is_guess: false,
    }
}

fn other_groups(report: &Report) -> Vec<Contact> {
    if let Some(table) = &report.table {
        let nodes = table.nodes.iter().map(|it| Contact {
            is_guess: it.port_guessed,
            ..contact(&it.node, &it.name, &it.address, &it.peers)
        });
        return nodes.collect();
    }
    let mut found = Vec::new();
    for group in &report.groups {
        found.push(contact(&group.node, &group.name, &group.address, ""));
        found.extend(group.peers.iter().map(|peers| contact("", &group.name, "", peers)));
    }
    found
}
