//! Connections to all members: each leaderless node, or the leader of each region.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use trefoil_clock::SortedSet;
use trefoil_status::record::Record;
use trefoil_status::text::split_address;
use trefoil_wire::address::join;
use trefoil_wire::resp::client::{Value, encode_command};

use crate::connection::{AskError, Connection, Connector};
use crate::target::Target;

/// A step can copy a large collection, or wait for many keys that keep changing.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The members of one cluster. Reachable ones are identified by their index.
pub(super) struct Members {
    reachable: Vec<Member>,
    /// Names, each with the reason.
    pub(super) unreachable: Vec<(String, String)>,
    /// Replicas of each key, including unreachable ones.
    pub(super) replicas: usize,
    pub(super) stripes: u64,
}

/// A connection is never reopened, because tokens are not valid across a restart.
struct Member {
    name: String,
    address: String,
    connection: Connection,
    /// Its reply to MEMBERS.
    view: Value,
}

impl Member {
    /// Connects to a node, or to its region's leader if it is a follower.
    fn open(connector: &Connector, host: &str, port: u16) -> Result<Member, AskError> {
        let connect = |host: &str, port| {
            let mut connection = connector.open(host, port)?;
            let view = connection.ask(&["REPLICATION", "REPAIR", "MEMBERS"])?;
            let (name, address) = (Record::new(&view).text("name"), join(host, port));
            Ok::<_, AskError>(Member { name, address, connection, view })
        };
        let mut member = connect(host, port)?;
        if let Some((host, port)) = address_in(Record::new(&member.view)) {
            member = if member.is_leading() { member } else { connect(&host, port)? };
        }
        match member.is_leading() {
            true => Ok(member),
            false => Err(AskError::Unreachable("its region has no leader".into())),
        }
    }

    fn is_leading(&self) -> bool {
        Record::new(&self.view).flag("leading")
    }

    fn peers(&self) -> Vec<Record<'_>> {
        Record::new(&self.view).records("peers")
    }

    /// The names of all members of its cluster.
    fn cluster(&self) -> SortedSet<String> {
        self.peers().iter().map(|peer| peer.text("name")).chain([self.name.clone()]).collect()
    }
}

fn address_in(record: Record<'_>) -> Option<(String, u16)> {
    Some((record.said("host")?, record.number("port")?.try_into().ok()?))
}

fn reason(error: AskError) -> String {
    let (AskError::Unreachable(text) | AskError::Refused(text)) = error;
    text
}

impl Members {
    /// Connects to the target, to the `given` addresses and to the target's remaining peers.
    pub(super) fn discover(target: &Target, given: &[String]) -> Result<Members> {
        let connector = target.connector()?;
        let first =
            Member::open(&connector, &target.host, target.port).map_err(|it| target.explain(it))?;
        let (cluster, view) = (first.cluster(), first.view.clone());
        let view = Record::new(&view);
        let mut members = Members {
            reachable: vec![first],
            unreachable: Vec::new(),
            replicas: view.number("n").map_or(cluster.len(), |n| cluster.len().min(n as usize)),
            stripes: view.number("stripes").context("the node reported no number of stripes")?,
        };
        let open = |host: &str, port| match Member::open(&connector, host, port).map_err(reason)? {
            member if member.cluster() == cluster => Ok(member),
            _ => Err("it has a different member list".to_owned()),
        };
        for address in given {
            let (host, port) = split_address(address)
                .with_context(|| format!("--member needs HOST:PORT, but got '{address}'"))?;
            let member = open(host, port).map_err(|why| anyhow!("cannot use {address}: {why}"))?;
            if members.index_of(&member.name).is_err() {
                members.reachable.push(member);
            }
        }
        for peer in view.records("peers") {
            let name = peer.text("name");
            if members.index_of(&name).is_ok() {
                continue;
            }
            let address = address_in(peer).ok_or("its address is unknown; use --member".to_owned());
            match address.and_then(|(host, port)| open(&host, port)) {
                Ok(member) if member.name == name => members.reachable.push(member),
                Ok(_) => members.unreachable.push((name, "another member has its address".into())),
                Err(why) => members.unreachable.push((name, why)),
            }
        }
        members.reachable.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    pub(super) fn indexes(&self) -> Range<usize> {
        0..self.reachable.len()
    }

    pub(super) fn name(&self, index: usize) -> &str {
        &self.reachable[index].name
    }

    /// The client addresses of the reachable members.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.reachable.iter().map(|member| member.address.clone()).collect()
    }

    pub(super) fn index_of(&self, name: &str) -> Result<usize> {
        match self.reachable.iter().position(|member| member.name == name) {
            Some(index) => Ok(index),
            None => bail!("no reachable member is named '{name}'; nothing was changed"),
        }
    }

    /// Runs REPLICATION REPAIR steps on their members in parallel. Replies are in request order.
    pub(super) fn run(&mut self, steps: &[(usize, Vec<&[u8]>)]) -> Result<Vec<Value>> {
        let failed = |name: &str, error| {
            anyhow!("{name} failed: {}\nIt is safe to run the repair again.", reason(error))
        };
        let mut requests = vec![Vec::new(); self.reachable.len()];
        for (index, words) in steps {
            let mut command: Vec<&[u8]> = vec![b"REPLICATION", b"REPAIR"];
            command.extend(words);
            encode_command(&mut requests[*index], &command);
        }
        for (Member { name, connection, .. }, request) in self.reachable.iter_mut().zip(&requests) {
            connection.send(STEP_TIMEOUT, request).map_err(|error| failed(name, error))?;
        }
        let receive = |(index, _): &(usize, _)| {
            let Member { name, connection, .. } = &mut self.reachable[*index];
            connection.next_reply(STEP_TIMEOUT).map_err(|error| failed(name, error))
        };
        steps.iter().map(receive).collect()
    }

    /// Runs one step on one member.
    pub(super) fn run_one(&mut self, index: usize, words: Vec<&[u8]>) -> Result<Value> {
        self.run(&[(index, words)])?.pop().context("a step had no reply")
    }
}
