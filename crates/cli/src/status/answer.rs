//! One node's report, and the other nodes that reports name.

use trefoil_wire::resp::client::Value;

use crate::record::{Record, rows};
use crate::target::address;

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
}

/// One node's report, or the reason why there is none.
#[derive(Clone, Default, Debug)]
pub struct Answer {
    /// The node that was expected to answer.
    pub(super) contact: Contact,
    /// Why it did not answer.
    pub(super) trouble: Option<String>,
    /// Its report is overdue but may still arrive.
    pub(super) is_late: bool,
    /// CLUSTER VIEW.
    pub(super) view: Option<Value>,
    /// MEMBER LIST.
    pub(super) table: Option<Value>,
    /// REPLICATION PROMISE.
    pub(super) promise: Option<Value>,
    /// REPLICATION LAG.
    pub(super) lag: Option<Value>,
    /// KEYSPACE INFO.
    pub(super) keyspace: Option<Value>,
    /// The fields of INFO.
    pub(super) info: Vec<(String, String)>,
    /// The number of diverged archives.
    pub(super) diverged: u64,
    /// The other fields of REPLICATION STATUS.
    pub(super) rest: Option<Value>,
}

impl Answer {
    /// Reads a reply of REPLICATION STATUS.
    #[must_use]
    pub fn new(contact: Contact, mut report: Value) -> Answer {
        let mut take = |name: &str| {
            let Value::Map(fields) = &mut report else { return None };
            let at = fields.iter().position(|(key, _)| key.as_bytes() == Some(name.as_bytes()))?;
            Some(fields.swap_remove(at).1).filter(|value| *value != Value::Null)
        };
        Answer {
            contact,
            trouble: None,
            is_late: false,
            view: take("view"),
            table: take("table"),
            promise: take("promise"),
            lag: take("lag"),
            keyspace: take("keyspace"),
            info: take("info").as_ref().map(info_fields).unwrap_or_default(),
            diverged: Record::new(&report).number("diverged").unwrap_or(0),
            rest: Some(report),
        }
    }

    /// The answer of a node that could not be queried.
    #[must_use]
    pub fn failed(contact: Contact, why: String) -> Answer {
        Answer { contact, trouble: Some(why), ..Answer::default() }
    }

    /// Like [`Answer::failed`], but keeps the id and addresses from this earlier report, so that
    /// monitoring systems go on probing the node.
    #[must_use]
    pub fn then_failed(&self, mut contact: Contact, why: String) -> Answer {
        let node = self.node().unwrap_or_default();
        if !contact.node.is_empty() && contact.node != node {
            return Answer::failed(contact, why);
        }
        let members = self.view.iter().flat_map(|view| Record::new(view).records("members"));
        let own = members.into_iter().find(|member| member.text("node") == node);
        contact.address = own.map_or(contact.address, |own| own.text("address"));
        let http = (Value::bulk("http"), Value::bulk(self.report().text("http")));
        let failed = Answer::failed(Contact { node, ..contact }, why);
        Answer { rest: Some(Value::Map(vec![http])), ..failed }
    }

    /// Marks a failure as a report that is still awaited, which alone says little about the node.
    #[must_use]
    pub fn late(self, is_late: bool) -> Answer {
        Answer { is_late, ..self }
    }

    /// The id of the node that answered.
    #[must_use]
    pub fn node(&self) -> Option<String> {
        let view = self.view.as_ref().and_then(|view| Record::new(view).said("own"));
        view.or_else(|| self.info("trefoil_node").map(str::to_owned))
    }

    /// The followers of a leader.
    #[must_use]
    pub fn followers(&self) -> Vec<Contact> {
        let all = self.lag.iter().flat_map(rows).filter(|_| self.info("role") == Some("master"));
        all.map(|row| contact(row, "")).filter(|follower| !follower.node.is_empty()).collect()
    }

    /// A field of the node's INFO.
    #[must_use]
    pub fn info(&self, name: &str) -> Option<&str> {
        self.info.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.info(name)?.parse().ok()
    }

    pub(super) fn report(&self) -> Record<'_> {
        Record::new(self.rest.as_ref().unwrap_or(&Value::Null))
    }

    /// The node's group. A witness may not know it, and then belongs to the group that named it.
    pub(super) fn group<'a>(&'a self, local_group: &'a str) -> &'a str {
        let named = Some(self.contact.group.as_str()).filter(|group| !group.is_empty());
        self.info("region").or(named).unwrap_or(local_group)
    }
}

/// The group of the node that was asked first. It is empty in single-leader mode.
pub(super) fn local_group<'a>(answers: &[&'a Answer]) -> &'a str {
    answers.iter().find_map(|answer| answer.info("region")).unwrap_or_default()
}

/// The nodes that the answers name and that have not answered yet. One node can appear repeatedly.
#[must_use]
pub fn contacts(answers: &[&Answer]) -> Vec<Contact> {
    let (mut found, local) = (Vec::new(), local_group(answers));
    for answer in answers {
        let group = answer.group(local);
        let view = answer.view.as_ref().map(|view| Record::new(view).records("members"));
        let followers = answer.lag.as_ref().map(rows);
        let named = [view, followers].into_iter().flatten().flatten();
        found.extend(named.map(|row| contact(row, group)));
        let leader = answer.info("master_host").zip(answer.number("master_port"));
        if let Some((host, port @ 1..=65_535)) = leader.filter(|(host, _)| !host.is_empty()) {
            let address = address(host, port as u16);
            found.push(Contact { group: group.into(), address, ..Contact::default() });
        }
        // The local group's member list is the one that counts: another may name removed members.
        if group == local {
            found.extend(other_groups(answer));
        }
    }
    let answered: Vec<String> = answers.iter().filter_map(|answer| answer.node()).collect();
    found.retain(|contact| !answered.contains(&contact.node));
    found
}

fn contact(row: Record<'_>, group: &str) -> Contact {
    let (node, address, peers) = (row.text("node"), row.text("address"), row.text("peers"));
    Contact { node, group: group.into(), address, peers }
}

fn other_groups(answer: &Answer) -> Vec<Contact> {
    if let Some(table) = &answer.table {
        let nodes = Record::new(table).records("nodes");
        return nodes.into_iter().map(|row| contact(row, &row.text("name"))).collect();
    }
    let mut found = Vec::new();
    for row in answer.report().records("groups") {
        let group = row.text("name");
        found.push(contact(row, &group));
        let at = |peers| Contact { group: group.clone(), peers, ..Contact::default() };
        found.extend(row.texts("peers").into_iter().map(at));
    }
    found
}

fn info_fields(info: &Value) -> Vec<(String, String)> {
    let text = String::from_utf8_lossy(info.as_bytes().unwrap_or_default());
    let pair = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.to_owned(), value.to_owned()))
    };
    text.lines().filter_map(pair).collect()
}
