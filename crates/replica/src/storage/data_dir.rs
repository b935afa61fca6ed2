//! Replication state in the data directory, such as the configured role and the electable set. Each
//! item is a small text file that is replaced atomically, and has a copy.

use std::fmt::Write as _;
use std::io;

use trefoil_clock::{Identity, NodeId, ShardId, SortedMap};
use trefoil_log::{Disk, Stream, mirror, read_small_file};
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, OnLost};

/// The shard in log records and snapshots. It is the same in every shard of a cluster, so that a
/// backup of one can be restored anywhere.
pub const SHARD: ShardId = ShardId(0);

/// The stream of the keyspace `default`.
#[must_use]
pub fn stream() -> Stream {
    Stream::leader(SHARD)
}

/// The file that a snapshot is received into.
pub const INCOMING: &str = "incoming.part";

/// Exists while a REPLICAOF leader lacks damaged records that another node may have.
pub const LOG_SHORTENED: &str = "log.shortened";

/// Exists from a promotion with REPLICAOF until the new leader's first commit. Without it, a
/// restarted leader that has no followers takes its whole log for committed.
pub(crate) const LOG_UNCOMMITTED: &str = "log.uncommitted";

/// Exists from the first start or the restore of a multi-leader or leaderless node until it has a
/// feature level or has met an existing cluster. Without it, the node counts as an upgraded one.
pub const NODE_NEW: &str = "node.new";

/// Creates [`LOG_SHORTENED`], and puts the log in doubt. The file is removed when the doubt ends.
pub fn mark_shortened<D: Disk>(disk: &D) -> io::Result<()> {
    save_boot(disk, &Boot::Doubtful)?;
    trefoil_log::replace_small_file(disk, LOG_SHORTENED, &[])
}

/// Whether a repaired leader must wait for an operator, because it knows no follower to recover
/// from. Under synchronous `acks` other nodes have its lost records, and would truncate them to
/// follow it.
pub fn awaits_promotion<D: Disk>(disk: &D, members: &SavedMembers, acks: Acks) -> bool {
    members.nodes.is_empty() && acks != Acks::Async && disk.open(LOG_SHORTENED).is_ok()
}

/// The table of the piece that holds the databases' names instead of entries.
pub const NAMES_TABLE: u8 = 255;

/// The table of the pieces that hold replication progress and the conflict log.
pub const PROGRESS_TABLE: u8 = 254;

pub(crate) const ROLE: &str = "replication.role";
pub(crate) const MEMBERS: &str = "replication.members";
pub(crate) const FORMER: &str = "replication.former";
const POLICY: &str = "replication.policy";
pub(crate) const GENERATION: &str = "node.generation";
pub(crate) const BOOT: &str = "log.boot";
pub(crate) const MEMBER_KIND: &str = "node.kind";

/// A leader's network address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderAddress {
    /// The leader's host.
    pub host: String,
    /// Its client or peer port.
    pub port: u16,
    /// The protocol spoken on `port`.
    pub door: PortKind,
}

/// Distinguishes a client port from a peer port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortKind {
    /// The RESP port, where REPLICATION PEER returns the peer port.
    Clients,
    /// The peer protocol's port.
    Peers,
}

/// The role that was assigned to this node, as stored in its data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SavedRole {
    /// This node is the leader.
    Leader,
    /// This node is a follower.
    Follower {
        /// The leader's address.
        leader: LeaderAddress,
        /// No leader has accepted it yet, and the leader's history may replace its own.
        adopts: bool,
    },
}

/// Writes `node.id`.
///
/// # Errors
/// The write or the sync failed.
pub fn save_identity<D: Disk>(disk: &D, identity: Identity) -> io::Result<()> {
    let Identity { node, cluster } = identity;
    save(disk, crate::storage::identity::FILE, &format!("node {node}\ncluster {cluster}\n"))
}

/// The persisted electable set and its acknowledgement rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedMembers {
    /// The rule under which writes were last acknowledged.
    pub acks: Acks,
    /// The electable nodes, in ascending order.
    pub nodes: Vec<NodeId>,
}

impl Default for SavedMembers {
    fn default() -> SavedMembers {
        SavedMembers { acks: Acks::Async, nodes: Vec::new() }
    }
}

/// Reads the role, or `None` if none was stored.
///
/// # Errors
///
/// The file is unreadable or malformed.
pub fn load_role<D: Disk>(disk: &D) -> io::Result<Option<SavedRole>> {
    load(disk, ROLE, parse_role)
}

/// Stores the role.
///
/// # Errors
/// The write or the sync failed.
pub fn save_role<D: Disk>(disk: &D, role: &SavedRole) -> io::Result<()> {
    let mut text = String::new();
    match role {
        SavedRole::Leader => text.push_str("leader\n"),
        SavedRole::Follower { leader, adopts } => {
            let door = match leader.door {
                PortKind::Clients => "clients",
                PortKind::Peers => "peers",
            };
            let taken = if *adopts { "adopts" } else { "belongs" };
            let _ = writeln!(text, "follower {} {} {door} {taken}", leader.host, leader.port);
        }
    }
    save(disk, ROLE, &text)
}

/// Reads the electable set, which is empty if there is no file.
///
/// # Errors
///
/// The file is unreadable or malformed.
pub fn load_members<D: Disk>(disk: &D) -> io::Result<SavedMembers> {
    Ok(load(disk, MEMBERS, parse_members)?.unwrap_or_default())
}

/// Stores the electable set.
///
/// # Errors
/// The write or the sync failed.
pub fn save_members<D: Disk>(disk: &D, members: &SavedMembers) -> io::Result<()> {
    let mut text = format!("acks {}\n", members.acks);
    for node in &members.nodes {
        let _ = writeln!(text, "member {node}");
    }
    save(disk, MEMBERS, &text)
}

/// Reads how many times the node has started, or 0 if never.
///
/// # Errors
///
/// The file is unreadable or malformed.
pub fn load_generation<D: Disk>(disk: &D) -> io::Result<u64> {
    Ok(load(disk, GENERATION, parse_generation)?.unwrap_or(0))
}

pub(crate) fn parse_generation(text: &str) -> Option<u64> {
    text.strip_prefix("generation ")?.trim().parse().ok()
}

/// Stores the number of starts.
///
/// # Errors
/// The write or the sync failed.
pub fn save_generation<D: Disk>(disk: &D, generation: u64) -> io::Result<()> {
    save(disk, GENERATION, &format!("generation {generation}\n"))
}

/// Whether the log was known to be intact, and during which boot of the machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Boot {
    /// The log may lack acknowledged records.
    Doubtful,
    /// The log has all acknowledged records.
    Intact {
        /// The boot's id, if known.
        name: Option<String>,
        /// Whether records are synced before they are acknowledged.
        synced: bool,
        /// The node's region or leaderless member may still lack records that it acknowledged to
        /// other members.
        catches_up: bool,
    },
}

/// Reads the boot marker, or `None` if none was stored.
pub(crate) fn load_boot<D: Disk>(disk: &D) -> io::Result<Option<Boot>> {
    load(disk, BOOT, |text| {
        let mut lines = text.lines();
        let first = lines.next()?;
        if first == "doubtful" {
            return Some(Boot::Doubtful);
        }
        let name = first.strip_prefix("boot ")?;
        let name = Some(name.to_owned()).filter(|name| name != "-");
        let synced = match lines.next()? {
            "fsync always" => true,
            "fsync later" => false,
            _ => return None,
        };
        Some(Boot::Intact { name, synced, catches_up: lines.next().is_some() })
    })
}

/// Stores the boot marker.
pub(crate) fn save_boot<D: Disk>(disk: &D, boot: &Boot) -> io::Result<()> {
    let text = match boot {
        Boot::Doubtful => "doubtful\n".to_owned(),
        Boot::Intact { name, synced, catches_up } => {
            let when = if *synced { "always" } else { "later" };
            let rest = if *catches_up { "catching up\n" } else { "" };
            format!("boot {}\nfsync {when}\n{rest}", name.as_deref().unwrap_or("-"))
        }
    };
    save(disk, BOOT, &text)
}

/// Whether the directory belongs to a witness.
///
/// # Errors
///
/// The file is unreadable or malformed.
pub fn load_witness<D: Disk>(disk: &D) -> io::Result<bool> {
    let parse = |text: &str| (text.trim() == "witness").then_some(());
    Ok(load(disk, MEMBER_KIND, parse)?.is_some())
}

/// Marks the directory as a witness's.
///
/// # Errors
/// The write or the sync failed.
pub fn save_witness<D: Disk>(disk: &D) -> io::Result<()> {
    save(disk, MEMBER_KIND, "witness\n")
}

/// Reads the acknowledgement policy as release 0.1.0 stored it. The manifest holds it now.
///
/// # Errors
///
/// The file is unreadable or malformed.
pub fn load_policy<D: Disk>(disk: &D) -> io::Result<Option<AckPolicy>> {
    load(disk, POLICY, parse_policy)
}

/// Reads the ids and client addresses of the REPLICAOF group that this node last followed.
pub(crate) fn load_former<D: Disk>(disk: &D) -> io::Result<SortedMap<NodeId, String>> {
    let member = |line: &str| {
        let (node, address) = line.split_once(' ')?;
        Some((NodeId(u128::from_str_radix(node, 16).ok()?), address.to_owned()))
    };
    Ok(load(disk, FORMER, |text| text.lines().map(member).collect())?.unwrap_or_default())
}

/// Stores the group that [`load_former`] reads.
pub(crate) fn save_former<D: Disk>(disk: &D, group: &SortedMap<NodeId, String>) -> io::Result<()> {
    let mut text = String::new();
    for (node, address) in group {
        let _ = writeln!(text, "{node} {}", address.replace(char::is_control, ""));
    }
    save(disk, FORMER, &text)
}

fn parse_policy(text: &str) -> Option<AckPolicy> {
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    let at = |names: &[&str], name: Option<&str>| names.iter().position(|one| Some(*one) == name);
    Some(AckPolicy {
        acks: Acks::parse(field("acks ")?)?,
        level: AckLevel::from_index(at(AckLevel::NAMES, field("level "))? as u8),
        on_lost: OnLost::from_index(at(OnLost::NAMES, field("lost "))? as u8),
    })
}

fn parse_role(text: &str) -> Option<SavedRole> {
    let mut words = text.split_whitespace();
    match words.next()? {
        "leader" => Some(SavedRole::Leader),
        "follower" => {
            let (host, port) = (words.next()?.to_string(), words.next()?.parse().ok()?);
            let door = match words.next()? {
                "clients" => PortKind::Clients,
                "peers" => PortKind::Peers,
                _ => return None,
            };
            let adopts = match words.next()? {
                "adopts" => true,
                "belongs" => false,
                _ => return None,
            };
            Some(SavedRole::Follower { leader: LeaderAddress { host, port, door }, adopts })
        }
        _ => None,
    }
}

fn parse_members(text: &str) -> Option<SavedMembers> {
    let mut lines = text.lines();
    let acks = Acks::parse(lines.next()?.strip_prefix("acks ")?)?;
    let node = |line: &str| u128::from_str_radix(line.strip_prefix("member ")?, 16).ok();
    let nodes = lines.map(|line| node(line).map(NodeId)).collect::<Option<Vec<_>>>()?;
    Some(SavedMembers { acks, nodes })
}

fn load<D: Disk, T>(
    disk: &D,
    name: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> io::Result<Option<T>> {
    let Some(bytes) = read_small_file(disk, name)? else { return Ok(None) };
    let text = std::str::from_utf8(&bytes).ok();
    let parsed = text.and_then(parse).ok_or_else(|| {
        io::Error::other(format!(
            "{name} is damaged; restore it, or remove it and set the node's role again"
        ))
    })?;
    Ok(Some(parsed))
}

fn save<D: Disk>(disk: &D, name: &str, text: &str) -> io::Result<()> {
    mirror::write(disk, name, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use trefoil_log::FaultDisk;

    use super::*;

    #[test]
    fn the_saved_role_and_members_are_loaded_again() {
        let disk = FaultDisk::new();
        assert_eq!(load_role(&disk).expect("readable"), None);
        let address = LeaderAddress { host: "h.example".into(), port: 7, door: PortKind::Clients };
        for role in [
            SavedRole::Leader,
            SavedRole::Follower { leader: address.clone(), adopts: true },
            SavedRole::Follower {
                leader: LeaderAddress { door: PortKind::Peers, ..address },
                adopts: false,
            },
        ] {
            save_role(&disk, &role).expect("saved");
            disk.crash(7);
            assert_eq!(load_role(&disk).expect("readable"), Some(role));
        }
        assert_eq!(load_members(&disk).expect("readable"), SavedMembers::default());
        let members =
            SavedMembers { acks: Acks::SemiSync(2), nodes: vec![NodeId(7), NodeId(u128::MAX)] };
        save_members(&disk, &members).expect("saved");
        disk.crash(7);
        assert_eq!(load_members(&disk).expect("readable"), members);
    }

    #[test]
    fn the_saved_policy_is_loaded_again() {
        let disk = FaultDisk::new();
        assert_eq!(load_policy(&disk).expect("readable"), None);
        let (level, on_lost) = (AckLevel::Applied, OnLost::Degrade);
        let policy = AckPolicy { acks: Acks::SemiSync(2), level, on_lost };
        save(&disk, POLICY, "acks semi-sync:2\nlevel applied\nlost degrade\ndegrade 70\n")
            .expect("saved");
        disk.crash(7);
        assert_eq!(load_policy(&disk).expect("readable"), Some(policy));
        assert_eq!(parse_policy("acks sync\nlevel all\nlost block\ndegrade 1\n"), None);
    }

    #[test]
    fn a_damaged_role_file_is_refused() {
        for text in ["", "lead", "follower", "follower h 1 x adopts", "follower h 1 peers"] {
            assert_eq!(parse_role(text), None, "{text}");
        }
        assert_eq!(parse_members("acks all\n"), None);
    }
}
