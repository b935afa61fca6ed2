//! Finds all nodes of a cluster, and connects to each.

use std::thread;

use anyhow::Result;
use trefoil_status::cluster::Status;
use trefoil_status::text::{short, split_address};
use trefoil_status::{Answer, Contact, distinct};

use crate::connection::{AskError, Connection, Connector};
use crate::target::Target;

/// A node of any shard, region or kind.
pub(super) struct Node {
    /// Empty if the node is only known by its address.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) address: String,
    /// Whether this is the node that the command line names.
    pub(super) is_target: bool,
    /// The connection, or the reason why there is none.
    pub(super) connection: Result<Connection, String>,
}

impl Node {
    /// The name and the address.
    pub(super) fn label(&self) -> String {
        match self.address.is_empty() || self.address == self.name {
            true => self.name.clone(),
            false => format!("{} ({})", self.name, self.address),
        }
    }
}

/// A node that the status names, and the addresses at which it may answer.
struct Listed {
    id: String,
    name: String,
    addresses: Vec<String>,
}

/// Connects to all nodes. One that refuses the target's login is tried with `other_login`.
pub(super) fn connect_all(target: &Target, other_login: Option<Connector>) -> Result<Vec<Node>> {
    let answers = crate::status::all_answers(target)?;
    let connectors = Vec::from_iter([target.connector()?].into_iter().chain(other_login));
    Ok(connect_answered(&answers, &connectors, &[]))
}

/// Connects to the nodes that `answers` name. One that is not at its own address is looked for at
/// the `other_addresses`.
pub(super) fn connect_answered(
    answers: &[Answer],
    connectors: &[Connector],
    other_addresses: &[String],
) -> Vec<Node> {
    let asked = answers.first().and_then(Answer::node);
    let open = |mut listed: Listed| {
        if !listed.id.is_empty() {
            listed.addresses.extend_from_slice(other_addresses);
        }
        let (address, connection) = connect(&listed, connectors);
        let is_target = Some(&listed.id) == asked.as_ref();
        Node { id: listed.id, name: listed.name, address, is_target, connection }
    };
    thread::scope(|scope| {
        let open = &open;
        let threads: Vec<_> =
            list(answers).into_iter().map(|listed| scope.spawn(move || open(listed))).collect();
        threads.into_iter().map(|it| it.join().expect("connecting does not panic")).collect()
    })
}

/// The nodes of the status, and any other that has answered or that is only known by its address.
fn list(answers: &[Answer]) -> Vec<Listed> {
    let (status, mut listed) = (Status::of(answers, 0), Vec::<Listed>::new());
    for node in status.nodes {
        if node.node.is_empty() || listed.iter().all(|it| it.id != node.node) {
            listed.push(Listed {
                id: node.node,
                name: node.display_name,
                addresses: vec![node.address],
            });
        }
    }
    for answer in distinct(answers) {
        let (id, address) = (answer.node().unwrap_or_default(), answer.contact.address.clone());
        let own = answer.report.view.iter().flat_map(|view| &view.members).find(|it| it.node == id);
        let addresses = [address.clone()].into_iter().chain(own.map(|it| it.address.clone()));
        let is_same = |it: &&mut Listed| match id.is_empty() {
            true => it.addresses.contains(&address),
            false => it.id == id,
        };
        match listed.iter_mut().find(is_same) {
            Some(known) => known.addresses.extend(addresses),
            None if id.is_empty() && !answer.contact.node.is_empty() => {}
            None => {
                let name = if id.is_empty() { address.clone() } else { short(&id).to_owned() };
                listed.push(Listed { id, name, addresses: addresses.collect() });
            }
        }
    }
    for node in &mut listed {
        node.addresses.retain(|address| !address.is_empty());
        node.addresses.dedup();
    }
    listed
}

/// Returns the address that worked, or else the first one with its error.
fn connect(node: &Listed, connectors: &[Connector]) -> (String, Result<Connection, String>) {
    let mut failure = None;
    for address in &node.addresses {
        for connector in connectors {
            match open_checked(connector, address, &node.id) {
                Ok(connection) => return (address.clone(), Ok(connection)),
                Err(AskError::Refused(why)) => _ = failure.get_or_insert((address.clone(), why)),
                Err(AskError::Unreachable(why)) => {
                    failure.get_or_insert((address.clone(), why));
                    break;
                }
            }
        }
    }
    let unknown = || (String::new(), "its client address is unknown".into());
    let (address, why) = failure.unwrap_or_else(unknown);
    (address, Err(why))
}

/// The address may be that of a load balancer, or may have passed to another node.
fn open_checked(connector: &Connector, address: &str, id: &str) -> Result<Connection, AskError> {
    let invalid = || AskError::Unreachable("invalid address".into());
    let (host, port) = split_address(address).ok_or_else(invalid)?;
    let mut connection = connector.open(host, port)?;
    let report = crate::status::report(&mut connection)?;
    match Answer::new(Contact::default(), &report).node() {
        Some(found) if found == id || id.is_empty() => Ok(connection),
        _ => Err(AskError::Unreachable("another node answers at that address".into())),
    }
}

/// The text of an error, whether the node sent it or could not be reached.
pub(super) fn reason(error: AskError) -> String {
    let (AskError::Unreachable(why) | AskError::Refused(why)) = error;
    why
}
