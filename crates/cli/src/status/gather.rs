//! Collects the nodes' reports on their client ports, in parallel.

use std::thread;

use anyhow::{Result, bail, ensure};
use trefoil_config::settings::PresentationSettings;
use trefoil_status::cluster::Status;
use trefoil_status::text::split_address;
use trefoil_status::{Answer, Contact, Names, contacts, distinct, local_group};
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection, Connector};
use crate::target::{Target, is_proxy};

/// The longest chain is a manual follower, its leader, another region's leader, and its followers.
const ROUNDS: usize = 4;

/// The nodes to query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The nodes that share a log with the target.
    Group,
    /// Also other regions and leaderless nodes.
    Cluster,
}

/// Queries the target, then the nodes that it names, and so on. The first answer is the target's.
pub(super) fn gather(target: &Target, scope: Scope) -> Result<Vec<Answer>> {
    let connector = target.connector()?;
    let first = report(&mut target.connect()?).map_err(|error| target.explain(error))?;
    let contact = Contact { address: target.address(), ..Contact::default() };
    let mut answers = vec![Answer::new(contact, &first)];
    for _ in 0..ROUNDS {
        let asked = thread::scope(|threads| {
            let visit = |contact| threads.spawn(|| visit(&connector, contact));
            let asking: Vec<_> = unvisited(&answers, scope).into_iter().map(visit).collect();
            asking.into_iter().filter_map(|it| it.join().ok()).collect::<Vec<Answer>>()
        });
        if asked.is_empty() {
            break;
        }
        answers.extend(asked);
    }
    Ok(answers)
}

/// The client addresses of the target's group, the target's first.
pub(crate) fn nodes(target: &Target) -> Result<Vec<String>> {
    let answers = gather(target, Scope::Group)?;
    Ok(distinct(&answers).iter().map(|it| it.contact.address.clone()).collect())
}

/// The ids and client addresses of the target's group, the target's first, and their names.
pub(crate) fn named_nodes(target: &Target) -> Result<(Vec<Contact>, Names)> {
    let answers = gather(target, Scope::Group)?;
    let contact = |it: &&Answer| Contact {
        node: it.node().unwrap_or_else(|| it.contact.node.clone()),
        ..it.contact.clone()
    };
    Ok((distinct(&answers).iter().map(contact).collect(), Status::of(&answers, 0).names))
}

/// The client addresses of all nodes, also those of other shards, regions and leaderless nodes.
pub(crate) fn all_nodes(target: &Target) -> Result<Vec<String>> {
    let answers = gather(target, Scope::Cluster)?;
    Ok(answers.into_iter().map(|answer| answer.contact.address).collect())
}

/// The answers of all nodes, the target's first. Fails if there may be nodes that none of them
/// names.
pub(crate) fn all_answers(target: &Target) -> Result<Vec<Answer>> {
    const UNKNOWN: &str = "cannot list all nodes";
    let (answers, address) = (gather(target, Scope::Cluster)?, target.address());
    if let Some(partial) = answers.iter().find(|answer| answer.is_partial()) {
        bail!(
            "{UNKNOWN}: {} refuses REPLICATION STATUS; log in as a user that may run it",
            partial.contact.address
        );
    }
    let is_cut_off = !answers[0].is_master() && distinct(&answers).len() == 1;
    let problem = answers[0].membership_problem().or(is_cut_off.then_some("it knows no leader"));
    if let Some(problem) = problem {
        bail!("{UNKNOWN} through {address} ({problem}); choose a member with --host and --port");
    }
    ensure!(
        unvisited(&answers, Scope::Cluster).is_empty(),
        "{UNKNOWN}: some are more than {ROUNDS} replication links away from {address}; choose a \
         leader with --host and --port"
    );
    Ok(answers)
}

fn unvisited(answers: &[Answer], scope: Scope) -> Vec<Contact> {
    let answers: Vec<&Answer> = answers.iter().collect();
    let mut found: Vec<Contact> = Vec::new();
    let (guessed, certain): (Vec<_>, _) =
        contacts(&answers).into_iter().partition(|it| it.is_guess);
    for contact in certain.into_iter().chain(guessed) {
        // A node that has yet to be asked may know the right port.
        if contact.is_guess && found.first().is_some_and(|first| !first.is_guess) {
            break;
        }
        let is_same = |other: &Contact| {
            other.address == contact.address
                || (other.node == contact.node && !other.node.is_empty())
        };
        let is_known = answers.iter().map(|answer| &answer.contact).chain(&found).any(is_same);
        let is_in_scope = scope == Scope::Cluster || contact.group == local_group(&answers);
        if is_in_scope && !is_known && !contact.address.is_empty() {
            found.push(contact);
        }
    }
    found
}

fn visit(connector: &Connector, contact: Contact) -> Answer {
    let opened = match split_address(&contact.address) {
        Some((host, port)) => connector.open(host, port),
        None => Err(AskError::Unreachable("invalid address".into())),
    };
    match opened.and_then(|mut connection| report(&mut connection)) {
        Ok(report) => Answer::new(contact, &report),
        Err(AskError::Unreachable(why) | AskError::Refused(why)) => Answer::failed(contact, why),
    }
}

/// Runs REPLICATION STATUS. Release 0.1.0 lacks it, and a user may only be allowed the commands
/// behind its main parts, so those are the fallback.
pub(crate) fn report(connection: &mut Connection) -> Result<Value, AskError> {
    let refusal = match connection.ask(&["REPLICATION", "STATUS"]) {
        // A proxy's INFO would pass for that of a healthy cluster without nodes.
        Err(AskError::Refused(why)) if !is_proxy(&why) => AskError::Refused(why),
        other => return other,
    };
    let _ = connection.ask(&PresentationSettings::REVEAL_ROLE);
    let parts: [(&str, &[&str]); 7] = [
        ("info", &["INFO"]),
        ("view", &["CLUSTER", "VIEW"]),
        ("table", &["MEMBER", "LIST"]),
        ("promise", &["REPLICATION", "PROMISE"]),
        ("lag", &["REPLICATION", "LAG"]),
        ("keyspace", &["KEYSPACE", "INFO"]),
        ("diverged", &["REPLICATION", "DIVERGED", "LIST"]),
    ];
    let mut fields = Vec::new();
    for (name, words) in parts {
        let value = match connection.ask(words) {
            Ok(Value::Array(all)) if name == "diverged" => Value::Integer(all.len() as i64),
            Err(AskError::Refused(_)) if name == "info" => return Err(refusal),
            Err(AskError::Refused(_)) => continue,
            other => other?,
        };
        fields.push((Value::bulk(name), value));
    }
    Ok(Value::Map(fields))
}
