//! `trefoil backup create`: chooses the nodes to read, and streams their data to the location.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use trefoil_backup::branch::is_default;
use trefoil_backup::create::{Backup, Piece};
use trefoil_backup::lineage::{Lineage, open_branch};
use trefoil_backup::manifest::Source;
use trefoil_backup::{Error, SlotSet};
use trefoil_clock::{Epoch, Hlc, Lsn, Position, Shards};
use trefoil_status::record::Record;
use trefoil_status::text::bytes;

use super::create_sharded::copy_shards;
use super::history::RemoteHistory;
use super::options::{KeyFile, warn_about};
use crate::connection::{AskError, Connection};
use crate::progress::{Progress, say};
use crate::target::Target;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    /// A folder on this machine, or an s3://, gs:// or az:// URL.
    #[arg(long, value_name = "LOCATION")]
    to: String,
    #[command(flatten)]
    key_file: KeyFile,
    /// Read from the leader even if there is a follower.
    #[arg(long)]
    leader: bool,
    /// Continue without a leader or read quorum. The backup may then lack acknowledged writes.
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    target: Target,
}

impl CreateOptions {
    /// Fails, or warns if the operator accepts a backup that may lack acknowledged writes.
    fn accept_stale(&self, cause: &str) -> Result<()> {
        let problem = format!("{cause}, so the backup may lack acknowledged writes");
        if !self.allow_stale {
            bail!("{problem}; check `trefoil status`, or pass --allow-stale to take it anyway");
        }
        say(&format!("Warning: {problem}."));
        Ok(())
    }
}

/// A node's reply to REPLICATION BACKUP SOURCE.
pub(super) struct Node {
    pub(super) target: Target,
    pub(super) source: Source,
    /// The id of its whole cluster.
    pub(super) cluster: String,
    pub(super) is_leader: bool,
    is_ready: bool,
    /// None: the node has no valid data.
    pub(super) committed: Option<u64>,
    last: u64,
    /// The client addresses of leaderless nodes with other shards.
    others: Vec<String>,
    /// The slots for which the node's data is complete.
    pub(super) holdings: SlotSet,
    /// Changes with every record that sets the holdings.
    holdings_version: Option<u64>,
    /// The client addresses of all data nodes, if the cluster is sharded.
    pub(super) nodes: Vec<String>,
}

pub(super) fn run(options: &CreateOptions) -> Result<()> {
    let root = options.key_file.unlock(&options.to)?;
    let first = Node::query(options.target.clone())?;
    let lineage = Lineage::read(&root)?;
    let cluster_branch = lineage.branch_of(&first.cluster);
    let location = open_branch(&root, cluster_branch);
    let mut backup = Backup::begin(&location);
    if first.source.sharded {
        copy_shards(options, &first, &mut backup)?;
    } else if first.source.is_crdt() {
        copy_members(options, first, &mut backup)?;
    } else if copy_group(options, &first, &mut backup)? != Some(SlotSet::ALL) {
        say("The cluster was sharded during the backup; starting again.");
        backup.discard_part(&first.source.stream)?;
        copy_shards(options, &Node::query(first.target)?, &mut backup)?;
    }
    let manifest = backup.finish()?;
    say(&format!("Backup {} is complete: {} in {location}.", manifest.id, bytes(manifest.bytes())));
    warn_about(&root);
    if lineage.is_superseded(cluster_branch) {
        say(&format!("Warning: restores use this backup only with --branch {cluster_branch}."));
    }
    for source in manifest.parts.iter().map(|part| &part.source) {
        if !is_default(&location, source)? {
            say(&format!(
                "Warning: the archive of {} has forked. Restores use this backup only with --branch {1}, \
                 or after `trefoil backup choose --branch {1}`.",
                source.label(),
                source.branch()
            ));
        }
    }
    if let Some(id) = location.keys().current_id() {
        say(&format!("It is encrypted with key {id}."));
    }
    say(match &manifest.parts[..] {
        [part] if !part.source.is_crdt() => "It holds the committed state at one point of the log.",
        [part, ..] if part.source.sharded => {
            "It covers all slots. Each shard is consistent at its own point of its log."
        }
        [_] => "It holds that member's state at one point, without writes still in transit to it.",
        _ => {
            "It covers all shards. Each shard is consistent, but the nodes were read at different times."
        }
    });
    Ok(())
}

/// Copies as few regions or leaderless nodes as cover all keys.
fn copy_members(options: &CreateOptions, first: Node, backup: &mut Backup<'_>) -> Result<()> {
    let others = first.others.iter().filter_map(|address| Node::at(&options.target, address));
    let mut groups: Vec<Node> = others.collect();
    groups.push(first);
    let mut missing = Shards::DATA;
    while !missing.is_empty() {
        let gain = |node: &&Node| node.source.served().among(missing).len();
        let Some(group) = groups.iter().max_by_key(gain).filter(|node| gain(node) > 0) else {
            bail!("{} shards have no reachable replica; check `trefoil status`", missing.len());
        };
        copy_group(options, group, backup)?;
        missing = missing.without(group.source.served());
    }
    Ok(())
}

/// Finds a leader and its followers through one of them, and passes them to [`copy_replicas`].
fn copy_group(
    options: &CreateOptions,
    group: &Node,
    backup: &mut Backup<'_>,
) -> Result<Option<SlotSet>> {
    if group.source.is_crdt() {
        // A read makes a leaderless node catch up with a read quorum.
        match group.target.connect()?.ask_within(TIMEOUT, &["DBSIZE"]) {
            Ok(_) => {}
            // The command requires only @admin, which does not include DBSIZE.
            Err(AskError::Refused(text)) if text.starts_with("NOPERM") => {
                say("Warning: this user may not run DBSIZE, so no read quorum was checked.");
            }
            Err(error) => {
                let error = group.target.explain(error);
                options.accept_stale(&format!("a quorum read failed ({error})"))?;
            }
        }
    }
    let addresses = crate::status::nodes(&group.target)?;
    let nodes = addresses.iter().filter_map(|address| Node::at(&group.target, address));
    copy_replicas(options, &group.source, nodes.collect(), backup)
}

/// Copies a stream's data from the most suitable of its nodes.
///
/// Returns the slots for which the copy is complete, or `None` if they changed meanwhile.
pub(super) fn copy_replicas(
    options: &CreateOptions,
    source: &Source,
    mut nodes: Vec<Node>,
    backup: &mut Backup<'_>,
) -> Result<Option<SlotSet>> {
    nodes.retain(|node| node.committed.is_some() && node.source.stream == source.stream);
    // A lagging follower waits for every write that was acknowledged before this point.
    let at_least =
        nodes.iter().filter(|node| node.is_leader).map(|node| node.last).max().unwrap_or(0);
    let node = nodes
        .iter()
        .max_by_key(|node| (node.is_ready, node.is_leader == options.leader, node.committed))
        .context("no reachable node has committed data; check `trefoil status`")?;
    let role = match (node.is_leader, node.source.is_crdt() || node.source.sharded) {
        (true, false) => "the leader".into(),
        (false, false) => "a follower".into(),
        (true, true) if node.source.sharded => format!("the leader of {}", node.source.label()),
        (true, true) => node.source.label(),
        (false, true) => format!("a follower of {}", node.source.label()),
    };
    say(&format!("Reading from {role} at {}.", node.target.address()));
    let leader = nodes.iter().find(|node| node.is_leader);
    if leader.is_none() {
        options.accept_stale("no leader is reachable")?;
    }
    let mut connection = node.target.connect()?;
    let begin = ["REPLICATION", "BACKUP", "BEGIN", &at_least.to_string()];
    connection.ask_within(TIMEOUT, &begin).map_err(|error| node.target.explain(error))?;
    let progress = Progress::new("copying");
    let mut next =
        || next_piece(&node.target, &mut connection).map_err(|it| Error::Source(it.to_string()));
    let end = backup
        .add_part(node.source.clone(), &mut next, &|done, total| progress.set(done, total))?;
    let after = Node::after(&node.target, end.position.lsn)?;
    if after.source.stream != source.stream || after.source.shards != source.shards {
        bail!("shards moved during the backup; repeat it when the membership change is complete");
    }
    let history = leader.and_then(|leader| RemoteHistory::open(&leader.target).ok());
    let mut history = history.map_or_else(|| RemoteHistory::open(&node.target), Ok)?;
    if let Some(reason) = backup.place_part(&mut history)? {
        say(&format!("Warning: {reason}, so this backup starts a new branch."));
    }
    let holdings = |node: &Node| (node.holdings, node.holdings_version);
    Ok((holdings(&after) == holdings(node)).then_some(node.holdings))
}

fn next_piece(target: &Target, connection: &mut Connection) -> Result<Piece> {
    let reply = connection.ask_within(TIMEOUT, &["REPLICATION", "BACKUP", "NEXT"]);
    let reply = reply.map_err(|error| target.explain(error))?;
    decode_piece(Record::new(&reply)).context("the node sent an invalid part of the backup")
}

fn decode_piece(record: Record<'_>) -> Option<Piece> {
    let bytes = || Some(record.get("bytes")?.as_bytes()?.to_vec());
    Some(match record.text("kind").as_str() {
        "wait" => Piece::Wait,
        "log" => Piece::Log(bytes()?),
        "snapshot" => Piece::Snapshot { bytes: bytes()?, total: record.number("total")? },
        "end" => Piece::End {
            position: Position {
                epoch: Epoch(record.number("epoch")?),
                lsn: Lsn(record.number("lsn")?),
            },
            hlc: Hlc(record.number("hlc")?),
            keys: record.number("keys")?,
        },
        _ => return None,
    })
}

impl Node {
    /// Queries another node with the same credentials. None: it is unreachable.
    pub(super) fn at(credentials: &Target, address: &str) -> Option<Node> {
        Node::query(credentials.at(address).ok()?).ok()
    }

    /// Queries a node once it has applied a record. A follower logs records before it applies them.
    fn after(target: &Target, lsn: Lsn) -> Result<Node> {
        let begun = Instant::now();
        loop {
            let node = Node::query(target.clone())?;
            if node.last >= lsn.0 {
                return Ok(node);
            } else if begun.elapsed() >= TIMEOUT {
                bail!("{} has not applied record {lsn}; check `trefoil status`", target.address());
            }
            thread::sleep(POLL);
        }
    }

    pub(super) fn query(target: Target) -> Result<Node> {
        let reply = target.connect()?.ask_within(TIMEOUT, &["REPLICATION", "BACKUP", "SOURCE"]);
        let reply = reply.map_err(|error| target.explain(error))?;
        let record = Record::new(&reply);
        let words: Vec<u64> =
            record.texts("holdings").iter().filter_map(|word| word.parse().ok()).collect();
        Ok(Node {
            target,
            source: Source {
                stream: record.text("stream"),
                member: record.text("member"),
                members: record.texts("members"),
                shards: record.number("shards"),
                sharded: record.flag("sharded"),
            },
            cluster: record.text("cluster"),
            is_leader: record.flag("leader"),
            is_ready: record.flag("ready"),
            committed: record.number("committed"),
            last: record.number("last").unwrap_or(0),
            others: record.texts("others"),
            // A server without sharding does not report its holdings.
            holdings: words.try_into().map_or(SlotSet::ALL, SlotSet::of_bits),
            holdings_version: record.number("holdings-version"),
            nodes: record.texts("nodes"),
        })
    }
}
