//! Queries the nodes for their roles, and for the followers whose acknowledgements count.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::resp::{Connection, Reply};

/// The timeout of an administrative command.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a node that may be paused or partitioned.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

/// The number of voters in a cluster of three or more nodes.
const VOTERS: u64 = 3;

/// The INFO fields that describe a node's links and modes. Counters that only grow are left out.
const STATE_FIELDS: [&str; 8] = [
    "master_link_status",
    "master_sync_in_progress",
    "connected_slaves",
    "replicas_waiting_psync",
    "members",
    "acks",
    "acks_blocked",
    "acks_degraded",
];

/// Runs one command on a new connection. An error reply is returned as an error.
pub(crate) fn ask(address: SocketAddr, words: &[&str]) -> Result<Reply> {
    ask_within(COMMAND_TIMEOUT, address, words)
}

fn ask_within(timeout: Duration, address: SocketAddr, words: &[&str]) -> Result<Reply> {
    let question = || format!("{address}: {}", words.join(" "));
    let mut connection = Connection::open_at(address, timeout).with_context(question)?;
    match connection.call(words).with_context(question)? {
        Reply::Error(text) => bail!("{}: {text}", question()),
        reply => Ok(reply),
    }
}

/// A node's replication state, as the node itself reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct View {
    pub(crate) id: String,
    /// The value of `trefoil_role`, such as `leader`, `follower` or `deposed`.
    pub(crate) role: String,
    pub(crate) epoch: u64,
    /// The LSN at the end of the node's log.
    pub(crate) end: u64,
    /// Whether the node is a follower whose replication link is up.
    pub(crate) is_linked: bool,
    /// The number of voters that the node knows of, or 0 with manual failover.
    pub(crate) voters: u64,
    /// Whether a FAILOVER is in progress. The command replies before it has ended.
    pub(crate) is_handing_over: bool,
    /// The values of [`STATE_FIELDS`], which are only compared with earlier ones.
    pub(crate) state: String,
}

impl View {
    pub(crate) fn leads(&self) -> bool {
        self.role == "leader"
    }

    /// Parses the reply to INFO.
    fn parse(info: &str) -> Result<View> {
        let field = |name: &str| {
            let find = |line: &str| {
                let (field, value) = line.split_once(':')?;
                (field == name).then(|| value.trim().to_owned())
            };
            info.lines().find_map(find).with_context(|| format!("INFO has no {name}"))
        };
        let number = |name: &str| -> Result<u64> {
            let value = field(name)?;
            value.parse().with_context(|| format!("{name} is {value:?}"))
        };
        Ok(View {
            id: field("trefoil_node")?,
            role: field("trefoil_role")?,
            epoch: number("epoch")?,
            end: number("master_repl_offset")?,
            is_linked: field("master_link_status").is_ok_and(|status| status == "up"),
            voters: match field("cluster_managed").as_deref() {
                Ok("1") => number("cluster_voters")?,
                _ => 0,
            },
            is_handing_over: field("master_failover_state").is_ok_and(|it| it != "no-failover"),
            state: STATE_FIELDS.map(|name| field(name).unwrap_or_default()).join(" "),
        })
    }
}

/// Fetches a node's view. Fails unless the node replies quickly.
pub(crate) fn view(address: SocketAddr) -> Result<View> {
    view_within(SHORT_TIMEOUT, address)
}

/// Like [`view`], with another timeout.
pub(crate) fn view_within(timeout: Duration, address: SocketAddr) -> Result<View> {
    let reply = ask_within(timeout, address, &["INFO", "replication", "cluster"])?;
    View::parse(reply.text().context("INFO is a text")?)
}

/// Of the nodes that claim to lead, returns the one with the newest epoch, and that epoch.
pub(crate) fn leader(addresses: &[SocketAddr]) -> Option<(usize, u64)> {
    let views = addresses.iter().map(|address| view(*address).ok());
    let leads = |(node, view): (usize, Option<View>)| {
        let view = view.filter(View::leads)?;
        Some((node, view.epoch))
    };
    views.enumerate().filter_map(leads).max_by_key(|(_, epoch)| *epoch)
}

/// Returns the leader and its epoch if the cluster is healthy: every node responds, exactly one
/// leads, and the others stream from it in its epoch and are electable. Otherwise the error names
/// the condition that is not met yet.
pub(crate) fn healthy_leader(addresses: &[SocketAddr]) -> Result<Option<(usize, u64)>> {
    let views = addresses.iter().map(|address| view(*address)).collect::<Result<Vec<View>>>()?;
    let leaders: Vec<usize> = (0..views.len()).filter(|node| views[*node].leads()).collect();
    let [leader] = leaders[..] else { bail!("{} nodes lead", leaders.len()) };
    for (node, view) in views.iter().enumerate().filter(|(node, _)| *node != leader) {
        if !view.is_linked {
            bail!("node {node} has no link to a leader; it says that it is {}", view.role);
        }
        if view.epoch != views[leader].epoch {
            bail!("node {node} is in epoch {}, not {}", view.epoch, views[leader].epoch);
        }
    }
    let voters = views.iter().map(|view| view.voters).min().unwrap_or(0);
    if views.iter().any(|view| view.voters > 0) && addresses.len() > 2 && voters < VOTERS {
        bail!("{voters} nodes vote, as some node knows it, {VOTERS} are to");
    }
    let lag = ask(addresses[leader], &["REPLICATION", "LAG"])?;
    let counting = lag.elements().iter().filter(|row| counts(row)).count();
    if counting + 1 < addresses.len() {
        bail!("{counting} of {} followers stream and are electable", addresses.len() - 1);
    }
    Ok(Some((leader, views[leader].epoch)))
}

/// Whether a row of REPLICATION LAG describes a follower that is streaming and electable.
fn counts(row: &Reply) -> bool {
    let state = value(row, "state").and_then(Reply::text);
    let member = value(row, "member").and_then(Reply::number);
    state == Some("streaming") && member == Some(1)
}

/// Looks up a field in a reply of alternating names and values.
pub(crate) fn value<'a>(row: &'a Reply, name: &str) -> Option<&'a Reply> {
    let mut pairs = row.elements().as_chunks::<2>().0.iter();
    pairs.find(|pair| pair[0].text() == Some(name)).map(|pair| &pair[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_read_out_of_info() {
        let info = "# Replication\r\nrole:slave\r\nmaster_link_status:up\r\n\
                    master_repl_offset:17\r\ntrefoil_role:follower\r\nepoch:3\r\n\
                    trefoil_node:7a\r\ncluster_managed:1\r\ncluster_voters:3\r\n";
        let view = View::parse(info).expect("all is there");
        assert_eq!([&view.id, &view.role, view.state.trim()], ["7a", "follower", "up"]);
        assert_eq!([view.epoch, view.end, view.voters], [3, 17, 3]);
        assert!(view.is_linked && !view.leads() && !view.is_handing_over);
        let error = View::parse("role:master\r\n").expect_err("too little");
        assert!(error.to_string().contains("trefoil_node"), "{error}");
    }

    #[test]
    fn followers_count_when_they_stream_and_are_electable() {
        let text = |text: &str| Reply::Text(Some(text.to_owned()));
        let row = |state: &str, member| {
            let member = Reply::Number(member);
            Reply::Many(vec![text("state"), text(state), text("member"), member])
        };
        assert!(counts(&row("streaming", 1)));
        assert!(!counts(&row("streaming", 0)));
        assert!(!counts(&row("detached", 1)));
        assert!(!counts(&Reply::Many(Vec::new())));
    }
}
