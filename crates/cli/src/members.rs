//! `trefoil cluster members`, `promote-voter`, `demote-voter` and `remove`: list and change a
//! cluster's members and voters.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use trefoil_clock::SortedSet;
use trefoil_status::Names;
use trefoil_status::record::{Record, rows};
use trefoil_status::report::{MemberRow, MemberTable};
use trefoil_status::text::{span, split_address};
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection};
use crate::home::vacate;
use crate::member_table::{self, follow};
use crate::names::{find, with_names};
use crate::output::print;
use crate::paint::{Look, Tone, usual};
use crate::reply_json::{json, lines};
use crate::status::Survey;
use crate::target::Target;
use crate::view::{View, view};

/// The timeout of a membership change, which waits for a majority of the voters.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The subcommands that list and change a running cluster's members.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum MembersCommand {
    /// List the members and voters of a running cluster.
    #[command(after_help = ADDING, after_long_help = ADDING)]
    Members(ListOptions),
    /// Make a member a voter.
    ///
    /// Up to three members become voters automatically. Four voters tolerate one failure, like
    /// three; five tolerate two.
    PromoteVoter(OneOptions),
    /// Make a member a non-voter. It keeps its data and stays in the cluster.
    DemoteVoter(OneOptions),
    /// Permanently remove a node or a region from the cluster.
    ///
    /// A leaderless node or a region keeps running while it hands over its data; stop it
    /// afterwards.
    ///
    /// A node of a single-leader cluster or of a region must be stopped, and the remaining
    /// reachable voters must form a majority. For a running one, use
    /// `trefoil cluster drain NODE --remove`.
    Remove(RemoveOptions),
    /// Remove a dead leaderless node or region, and reserve its place for the next one that joins.
    Replace(OneOptions),
}

const ADDING: &str = "\
To add a member, start it with the peer address of an existing one:
  trefoil server --join HOST:PEERPORT
It copies the data and becomes a follower. For a voter without data, see `trefoil witness --help`.";

/// Options of `trefoil cluster members`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    target: Target,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// A change of one member.
#[derive(Args, Clone, Debug)]
pub(crate) struct OneOptions {
    /// A node's name, ID prefix, client address or client port, or the name of a region.
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    target: Target,
}

/// Options of `trefoil cluster remove`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RemoveOptions {
    #[command(flatten)]
    one: OneOptions,
    /// With --recover: the other lost members.
    #[arg(value_name = "MORE", requires = "recover")]
    more: Vec<String>,
    /// Remove a dead leaderless node or region at once. Writes that only it holds are lost.
    #[arg(long)]
    force: bool,
    /// Like --force, when the remaining nodes are not a majority. Name all lost members, and make
    /// sure that they are stopped: writes that they still accept are never merged.
    #[arg(long, conflicts_with = "force")]
    recover: bool,
}

/// Runs a subcommand.
pub(crate) fn run(command: &MembersCommand) -> Result<ExitCode> {
    match command {
        MembersCommand::Members(options) => list(options)?,
        MembersCommand::PromoteVoter(options) => {
            change(options, "PROMOTE-VOTER", "is now a voter")?;
        }
        MembersCommand::DemoteVoter(options) => {
            change(options, "DEMOTE-VOTER", "is no longer a voter")?;
        }
        MembersCommand::Remove(options) => remove_any(options)?,
        MembersCommand::Replace(options) => {
            change_table(options, &["MEMBER", "REPLACE", &options.node])?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(options: &ListOptions) -> Result<()> {
    let target = &options.target;
    let mut connection = target.connect()?;
    let members = connection.ask(&["CLUSTER", "MEMBERS"]).map_err(|error| target.explain(error))?;
    if !options.json
        && let Some(table) = member_table::fetch(&mut connection, target)?
    {
        let look = Look::of_stdout();
        print(&member_table::render(&table, look))?;
        print(
            &table.progress().map_or(String::new(), |text| look.paint(Tone::Warning, &text) + "\n"),
        )?;
        if rows(&members).len() < 2 {
            return Ok(());
        }
        print("\nThis region:\n")?;
    }
    let text = match options.json {
        true => lines(&json(&members)),
        false => listed(&view(&mut connection, target)?, &members, Look::of_stdout()),
    };
    print(&text)?;
    Ok(())
}

fn listed(view: &View, members: &Value, look: Look) -> String {
    let record = Record::new(&view.reply);
    let (leader, barred) = (record.text("raft-leader"), record.texts("barred"));
    let labels = view.names();
    let row = |member: Record<'_>| {
        let node = member.text("node");
        let mut vote = member.said("vote").unwrap_or("-".into());
        if node == leader {
            vote.push_str(", leads the control plane");
        } else if barred.contains(&node) {
            vote.push_str(", excluded from voting");
        }
        let place = [member.text("region"), member.text("zone")].join("/");
        let leads = view.is_leader(&node);
        [
            (if leads { Tone::Strong } else { Tone::Usual }, labels.label(&node).to_owned()),
            usual(if leads { "leader".into() } else { member.text("kind") }),
            usual(vote),
            usual(member.said("address").unwrap_or("-".into())),
            usual(member.text("peers")),
            usual(if place == "/" { "-" } else { place.trim_matches('/') }),
            usual(member.number("generation").map_or("-".into(), |it| it.to_string())),
            state(member),
            usual(node),
        ]
    };
    let mut members = rows(members);
    members.sort_by_cached_key(|member| labels.sort_key(&member.text("node")));
    if view.slot_map().is_some() {
        members.sort_by_key(|it| it.number("shard").unwrap_or(u64::MAX));
        let with_shard = |member: Record<'_>| {
            let [node, kind, vote, clients, peers, place, starts, state, id] = row(member);
            let shard = usual(member.said("shard").unwrap_or("-".into()));
            [node, shard, kind, vote, clients, peers, place, starts, state, id]
        };
        let names =
            ["node", "shard", "kind", "vote", "clients", "peers", "place", "starts", "state", "id"];
        return look.table(names, &Vec::from_iter(members.into_iter().map(with_shard)));
    }
    let all: Vec<_> = members.into_iter().map(row).collect();
    look.table(["node", "kind", "vote", "clients", "peers", "place", "starts", "state", "id"], &all)
}

/// A member's state according to gossip, and the time since the control plane's leader last heard
/// from it.
fn state(member: Record<'_>) -> (Tone, String) {
    let state = member.said("state").unwrap_or("-".into());
    let tone = match state.as_str() {
        "alive" => Tone::Good,
        "suspect" => Tone::Warning,
        "down" | "left" => Tone::Bad,
        _ => Tone::Usual,
    };
    let last_seen = member.number("silent-ms").map(|ms| format!(", seen {} ago", span(ms)));
    (tone, state + &last_seen.unwrap_or_default())
}

/// Connects to the target, and returns the connection, its view, and the id of the named node.
fn found(options: &OneOptions) -> Result<(Connection, View, String)> {
    let mut connection = options.target.connect()?;
    let view = view(&mut connection, &options.target)?;
    let node = find(&options.node, &view.names())?;
    Ok((connection, view, node))
}

impl OneOptions {
    fn explain(&self, error: AskError, names: &Names) -> anyhow::Error {
        with_names(&self.target.explain(error), names)
    }
}

fn change(options: &OneOptions, verb: &str, done: &str) -> Result<()> {
    let (mut connection, view, node) = found(options)?;
    let names = view.names();
    let reply = connection.ask_within(CHANGE_TIMEOUT, &["CLUSTER", verb, &node]);
    reply.map_err(|error| options.explain(error, &names))?;
    print(&format!("node {} {done}\n", names.label(&node)))?;
    Ok(())
}

/// Removes a node from its group. If it is an electable follower, the leader must first stop
/// counting its acknowledgements.
fn remove(options: &OneOptions) -> Result<()> {
    let (mut connection, view, node) = found(options)?;
    let (names, shard) = (view.names(), view.shard_of(&node).unwrap_or(view.shard));
    let view = View::of_shard(view.reply, shard);
    if view.leader.as_ref() == Some(&node) && view.electable.len() == 1 && view.slot_map().is_none()
    {
        bail!(
            "node {} is the leader, and no follower could take over; start or add one first",
            names.label(&node)
        );
    } else if view.leader.as_ref() == Some(&node) && view.slot_map().is_some() {
        bail!(
            "node {} is the leader of shard {shard}: run `trefoil failover --shard {shard}`, stop \
             the node, then remove it\nTo remove the whole shard, run `trefoil cluster \
             remove-shard {shard}`.",
            names.label(&node)
        );
    } else if view.leader.as_ref() == Some(&node) {
        bail!(
            "node {} is the leader: run `trefoil failover`, stop the node, then remove it",
            names.label(&node)
        );
    }
    if view.electable.contains(&node) {
        let address = view.addresses().into_iter().find(|(id, _)| Some(id) == view.leader.as_ref());
        let address = address.map(|(_, address)| address).unwrap_or_default();
        let Some((host, port)) = split_address(&address) else {
            bail!("cannot remove a node while there is no leader; see `trefoil status`")
        };
        let connector = options.target.connector()?;
        let forgotten = connector.open(host, port).and_then(|mut leader| {
            leader.ask_within(CHANGE_TIMEOUT, &["REPLICATION", "FORGET", &node])
        });
        forgotten.map_err(|error| options.explain(error, &names))?;
    }
    let reply = connection.ask_within(CHANGE_TIMEOUT, &["CLUSTER", "FORGET", &node]);
    reply.map_err(|error| options.explain(error, &names))?;
    print(&format!("node {} was removed from the cluster\n", names.label(&node)))?;
    Ok(())
}

/// Removes a member of the member table, or a node of the target's single-leader group.
fn remove_any(RemoveOptions { one, more, force, recover }: &RemoveOptions) -> Result<()> {
    if *recover {
        let lost = [&one.node].into_iter().chain(more).map(String::as_str);
        return change_table(
            one,
            &["MEMBER", "RECOVER"].into_iter().chain(lost).collect::<Vec<_>>(),
        );
    }
    let mut connection = one.target.connect()?;
    let Some(table) = member_table::fetch(&mut connection, &one.target)? else {
        return remove(one);
    };
    let group = view(&mut connection, &one.target)?;
    let Some(node) = in_own_region(&one.node, &group, &table)? else {
        vacate_region(one, &table);
        let words = ["MEMBER", "REMOVE", &one.node].into_iter().chain(force.then_some("FORCE"));
        return change_table(one, &words.collect::<Vec<_>>());
    };
    remove(one)?;
    // A witness is not in the table.
    if table.nodes.iter().any(|row| row.node == node) {
        let reply = connection.ask_within(CHANGE_TIMEOUT, &["MEMBER", "REMOVE", &node, "FORCE"]);
        let advice = format!(
            "the node has left its region, but not the member table; run `trefoil cluster remove \
             --force {node}`"
        );
        reply.map_err(|error| one.explain(error, &group.names()).context(advice))?;
    }
    Ok(())
}

/// Moves the default home, if the word names its region or that region's only node.
fn vacate_region(one: &OneOptions, table: &MemberTable) {
    let Ok(survey) = Survey::of_cluster(&one.target) else { return };
    let id = survey.find(&one.node).ok();
    let is_only_node = |row: &&MemberRow| {
        Some(&row.node) == id.as_ref()
            && table.nodes.iter().filter(|it| it.name == row.name).count() == 1
    };
    let named = table.nodes.iter().find(|row| row.name == one.node);
    let Some(row) = named.or_else(|| table.nodes.iter().find(is_only_node)) else { return };
    // The removal of a rule's home is refused, so nothing should change.
    if survey.status.homes.iter().all(|it| it.rule.region.as_ref() != Some(&row.name)) {
        vacate(&one.target, &survey, &row.name);
    }
}

fn is_member_name(word: &str, table: &MemberTable) -> bool {
    table.awaits_replacement.as_deref() == Some(word)
        || table.nodes.iter().any(|it| it.name == word)
}

/// The id of the node that the word stands for, if it is one of several in the asked region.
fn in_own_region(word: &str, group: &View, table: &MemberTable) -> Result<Option<String>> {
    let names = group.names();
    if group.addresses().len() < 2 {
        return Ok(None);
    }
    if is_member_name(word, table) {
        if let Some(node) = names.matching(word).find(|node| node.is_called(word)) {
            bail!(
                "'{word}' is the name of both a region and a node; nothing was done\nTo remove the \
                 node, use its ID {}. To remove the region, run: redis-cli MEMBER REMOVE {word}",
                node.node
            );
        }
        return Ok(None);
    }
    match names.find(word) {
        Ok(node) => Ok(Some(node.node.clone())),
        Err(error) if error.is_ambiguous => Err(error.into()),
        Err(_) => Ok(None),
    }
}

/// Sends a MEMBER command that removes `options.node`, and follows the change to its end.
fn change_table(options: &OneOptions, words: &[&str]) -> Result<()> {
    let mut connection = options.target.connect()?;
    let table = member_table::fetch(&mut connection, &options.target)?;
    let names = table.map(|table| table.names()).unwrap_or_default();
    connection.ask_within(CHANGE_TIMEOUT, words).map_err(|error| options.explain(error, &names))?;
    let table = follow(&mut connection, &options.target)?;
    print(&format!("{} was removed from the cluster\n", options.node))?;
    let Some(table) = table else { return Ok(()) };
    if table.awaits_replacement.is_some() {
        print("start its replacement with --join and an empty data directory\n")?;
    }
    // The removal of a dead member is not refused for the quorums, which were already failing.
    let members = SortedSet::from_iter(table.nodes.iter().map(|row| &row.name)).len();
    let survey = Survey::of_group(&options.target).ok();
    if let Some(command) = survey.and_then(|it| it.status.numeric_quorums.lowering(members)) {
        print(&format!(
            "warning: r or w exceeds the {members} remaining replicas, so commands fail until you \
             add a node or run {command}\n"
        ))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{map, name, number, text, texts};

    #[test]
    fn members_are_listed_with_what_they_do() {
        let member = |digits: &str, kind: &str, state: &str| {
            map([
                ("node", text(&name(digits))),
                ("kind", text(kind)),
                ("vote", text("voter")),
                ("address", text("h:1")),
                ("peers", text("h:2")),
                ("region", text("eu")),
                ("zone", text("")),
                ("generation", number(3)),
                ("state", text(state)),
                ("silent-ms", number(1_500)),
            ])
        };
        let shard =
            map([("epoch", number(4)), ("granted", number(1)), ("leader", text(&name("a1")))]);
        let view = View::new(map([
            ("managed", number(1)),
            ("raft-leader", text(&name("b2"))),
            ("barred", texts([])),
            ("shards", Value::Array(vec![shard])),
        ]));
        assert_eq!((view.epoch, view.leader.clone()), (4, Some(name("a1"))));
        let members =
            Value::Array(vec![member("a1", "data", "alive"), member("b2", "witness", "down")]);
        let text = listed(&view, &members, Look::Plain);
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[1].contains("leader")
                && lines[1].ends_with(&format!("alive, seen 1.5 s ago  {}", name("a1"))),
            "{text}"
        );
        assert!(lines[2].contains("witness  voter, leads the control plane"), "{text}");
    }
}
