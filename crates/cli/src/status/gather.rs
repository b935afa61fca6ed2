//! Collects the nodes' reports on their client ports, in parallel.

use std::thread;

use anyhow::{Result, bail, ensure};
use trefoil_clock::FeatureLevel;
use trefoil_config::settings::PresentationSettings;
use trefoil_status::cluster::{Health, Node, Status};
use trefoil_status::text::split_address;
use trefoil_status::{Answer, Contact, Names, contacts, distinct, local_group};
use trefoil_wire::refusal::{Code, Refusal};
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection, Connector};
use crate::target::{Target, is_denial};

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

/// A node is older than the previous release. Its replies lack fields, and would be misread.
#[derive(Debug, thiserror::Error)]
#[error(
    "{address} runs a release before {oldest}, which this program does not support; use the \
     `trefoil` program of that node's release, or upgrade the cluster",
    oldest = FeatureLevel::PREVIOUS.release().unwrap_or_default()
)]
pub(crate) struct OldRelease {
    address: String,
}

/// The nodes' answers, and the errors with which nodes have withheld all or part of a report.
pub(super) struct Collected {
    /// The first is the target's.
    pub(super) answers: Vec<Answer>,
    denied_by_target: Option<String>,
    denied_by_others: Vec<(Contact, String)>,
}

impl Collected {
    /// Fails if the user may read only a part of the target's report.
    pub(super) fn check_target(&self, target: &Target) -> Result<()> {
        let denial = self.denied_by_target.clone();
        denial.map_or(Ok(()), |why| Err(target.explain(AskError::Refused(why))))
    }

    /// Fails if another node has refused the login or a permission, and so would pass for dead.
    pub(super) fn check_others(&self, target: &Target) -> Result<()> {
        if self.denied_by_others.is_empty() {
            return Ok(());
        }
        let status = Status::of(&self.answers, super::wall_ms());
        for (contact, why) in &self.denied_by_others {
            // A region or leaderless node may have its own users. Its link then describes it.
            let is_other_group = contact.group != local_group(&Vec::from_iter(&self.answers));
            let mut group = status.nodes.iter().filter(|node| node.group == contact.group);
            let is_described = is_other_group && group.any(Node::is_reachable);
            // A follower's refusal must not hide that the cluster is down.
            let is_follower = status.nodes.iter().any(|it| it.node == contact.node && !it.leads());
            let is_beside_outage = is_follower && status.health == Health::Down;
            if Code::NoPerm.begins(why) || !(is_described || is_beside_outage) {
                let error = target.at(&contact.address)?.explain(AskError::Refused(why.clone()));
                bail!("cannot query all nodes: {error}");
            }
        }
        Ok(())
    }
}

/// The answers from which the cluster's health can be judged, the target's first.
pub(super) fn gather(target: &Target, scope: Scope) -> Result<Vec<Answer>> {
    let collected = collect(target, scope)?;
    collected.check_target(target)?;
    collected.check_others(target)?;
    Ok(collected.answers)
}

/// Queries the target, then the nodes that it names, and so on. Fails if one is an [`OldRelease`].
pub(super) fn collect(target: &Target, scope: Scope) -> Result<Collected> {
    let connector = target.connector()?;
    let (first, denied_by_target) =
        permitted_report(&mut target.connect()?).map_err(|error| target.explain(error))?;
    let mut denied_by_others = Vec::new();
    let contact = Contact { address: target.address(), ..Contact::default() };
    let mut answers = vec![Answer::new(contact, &first)];
    for _ in 0..ROUNDS {
        let asked = thread::scope(|threads| {
            let visit = |contact| threads.spawn(|| visit(&connector, contact));
            let asking: Vec<_> = unvisited(&answers, scope).into_iter().map(visit).collect();
            asking.into_iter().filter_map(|it| it.join().ok()).collect::<Vec<_>>()
        });
        if asked.is_empty() {
            break;
        }
        for (answer, denial) in asked {
            denied_by_others.extend(denial.map(|why| (answer.contact.clone(), why)));
            answers.push(answer);
        }
    }
    if let Some(old) = answers.iter().find(|answer| answer.report.release.is_unsupported()) {
        bail!(OldRelease { address: old.contact.address.clone() });
    }
    Ok(Collected { answers, denied_by_target, denied_by_others })
}

/// The client addresses of the target's group, the target's first.
pub(crate) fn nodes(target: &Target) -> Result<Vec<String>> {
    let answers = collect(target, Scope::Group)?.answers;
    Ok(distinct(&answers).iter().map(|it| it.contact.address.clone()).collect())
}

/// The ids and client addresses of the target's group, the target's first, and their names.
pub(crate) fn named_nodes(target: &Target) -> Result<(Vec<Contact>, Names)> {
    let collected = collect(target, Scope::Group)?;
    collected.check_target(target)?;
    let answers = collected.answers;
    let contact = |it: &&Answer| Contact {
        node: it.node().unwrap_or_else(|| it.contact.node.clone()),
        ..it.contact.clone()
    };
    Ok((distinct(&answers).iter().map(contact).collect(), Status::of(&answers, 0).names))
}

/// The client addresses of all nodes, also those of other shards, regions and leaderless nodes.
pub(crate) fn all_nodes(target: &Target) -> Result<Vec<String>> {
    let answers = collect(target, Scope::Cluster)?.answers;
    Ok(answers.into_iter().map(|answer| answer.contact.address).collect())
}

/// The answers of all nodes, the target's first. Fails if there may be nodes that none of them
/// names.
pub(crate) fn all_answers(target: &Target) -> Result<Vec<Answer>> {
    const UNKNOWN: &str = "cannot list all nodes";
    let collected = collect(target, Scope::Cluster)?;
    if let Err(error) = collected.check_target(target) {
        bail!("{UNKNOWN}, because the node refuses REPLICATION STATUS: {error}");
    }
    let (answers, address) = (collected.answers, target.address());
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

/// A node's answer, and its error if it has refused the login or a permission.
fn visit(connector: &Connector, contact: Contact) -> (Answer, Option<String>) {
    let opened = match split_address(&contact.address) {
        Some((host, port)) => connector.open(host, port),
        None => Err(AskError::Unreachable("invalid address".into())),
    };
    match opened.and_then(|mut connection| permitted_report(&mut connection)) {
        Ok((report, denial)) => (Answer::new(contact, &report), denial),
        Err(AskError::Unreachable(why) | AskError::Refused(why)) => {
            let denial = is_denial(&why).then(|| why.clone());
            (Answer::failed(contact, why), denial)
        }
    }
}

/// As much of a node's report as the user may read.
pub(crate) fn report(connection: &mut Connection) -> Result<Value, AskError> {
    permitted_report(connection).map(|(report, _)| report)
}

/// Runs REPLICATION STATUS. A user may only be allowed the commands behind its main parts, so those
/// are the fallback. If one of them is not allowed either, also returns the error that names the
/// permission to grant.
fn permitted_report(connection: &mut Connection) -> Result<(Value, Option<String>), AskError> {
    let refusal = match connection.ask(&["REPLICATION", "STATUS"]) {
        // A proxy's INFO would pass for that of a healthy cluster without nodes.
        Err(AskError::Refused(why)) if !Refusal::NotOnProxy.is_cause_of(&why) => why,
        other => return other.map(|report| (report, None)),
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
    let (mut fields, mut denial) = (Vec::new(), None);
    for (name, words) in parts {
        let value = match connection.ask(words) {
            Ok(Value::Array(all)) if name == "diverged" => Value::Integer(all.len() as i64),
            Err(AskError::Refused(_)) if name == "info" => return Err(AskError::Refused(refusal)),
            Err(AskError::Refused(why)) if is_denial(&why) => {
                denial = Some(if is_denial(&refusal) { refusal.clone() } else { why });
                continue;
            }
            Err(AskError::Refused(_)) => continue,
            other => other?,
        };
        fields.push((Value::bulk(name), value));
    }
    Ok((Value::Map(fields), denial))
}
