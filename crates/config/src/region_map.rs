//! The members of a multi-leader or leaderless cluster, from the parameters `region` and `regions`
//! or from live membership.

use trefoil_clock::{Epoch, NodeId, Origin, RegionId, Shards, SortedMap};
use trefoil_replication::leaderless::{Membership, PreferenceLists, zones};
use trefoil_replication::multi_leader::{MEMBERS_MAX, Members};
use trefoil_store::Keyspace;
use trefoil_store::crdt::ShardOwnership;

/// The highest replication factor.
const N_MAX: usize = 8;

/// A node's host and peer port.
pub type Address = (String, u16);

/// The cluster's members and their addresses. A member's id is its position in the list, so a
/// retired member keeps its name, without nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionMap {
    names: Vec<String>,
    /// The nodes of each member; empty for a retired one.
    nodes: Vec<Vec<Address>>,
    members: Membership,
    /// The shards that this member stores until its log says otherwise, unless the placement
    /// decides.
    initial_shards: Option<Shards>,
    live: Option<LiveMap>,
}

/// The facts that a map has only under live membership.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LiveMap {
    /// The member that each node belongs to.
    pub owners: SortedMap<NodeId, RegionId>,
    /// The state of this node's member.
    pub participation: Participation,
    /// The cluster was founded in leaderless mode.
    pub is_leaderless: bool,
}

/// The state of a member's participation in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Participation {
    /// It is copying data.
    Joining,
    /// It is a full member.
    #[default]
    Active,
    /// It is handing its data over.
    Leaving,
    /// Its links are refused.
    Removed,
}

impl std::ops::Deref for RegionMap {
    type Target = Membership;

    fn deref(&self) -> &Membership {
        &self.members
    }
}

impl RegionMap {
    /// The map of member `own` in the static list `all`. None if the list is empty.
    pub(crate) fn of_list(
        own: &str,
        all: &str,
        copies: Option<usize>,
        joins: bool,
    ) -> Result<Option<RegionMap>, String> {
        let Some((names, nodes)) = parse(all) else { return Ok(None) };
        let number = names.iter().position(|name| name == own);
        let Some(number) = number.filter(|&at| !nodes[at].is_empty()) else {
            return Err(format!(
                "--region {own:?} is not listed with an address in --regions {all}"
            ));
        };
        if let Some(copies) = copies.filter(|copies| *copies > nodes.len()) {
            return Err(format!("--n {copies} exceeds the number of entries in --regions ({all})"));
        }
        let map = RegionMap::new((names, nodes), RegionId(number as u32), copies);
        Ok(Some(RegionMap { initial_shards: joins.then_some(Shards::NONE), ..map }))
    }

    fn new(
        (names, nodes): (Vec<String>, Vec<Vec<Address>>),
        own: RegionId,
        copies: Option<usize>,
    ) -> RegionMap {
        let retired = nodes.iter().rfold(0, |mask, nodes| mask << 1 | u64::from(nodes.is_empty()));
        RegionMap {
            members: Membership::new(&names, retired, own, copies),
            names,
            nodes,
            initial_shards: None,
            live: None,
        }
    }

    /// A map under live membership. `members` are in id order, and removed ones have no addresses.
    /// See [`Membership::assigned`] for `placement`.
    #[must_use]
    pub fn with_live_members(
        members: Vec<(String, Vec<Address>)>,
        own: RegionId,
        placement: Option<(usize, Vec<Vec<RegionId>>)>,
        live: LiveMap,
    ) -> RegionMap {
        let (names, nodes): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        let mut ids = Members::new(own, names.len(), 0);
        ids.all().filter(|id| nodes[id.0 as usize].is_empty()).for_each(|id| ids.retire(id));
        let members = Membership::assigned(&names, ids, placement);
        let initial_shards = (own != RegionId(0)).then_some(Shards::NONE);
        RegionMap { members, names, nodes, initial_shards, live: Some(live) }
    }

    /// Sets the shards that this member stores until its log says otherwise.
    #[must_use]
    pub fn starting_with(self, shards: Shards) -> RegionMap {
        RegionMap { initial_shards: Some(shards), ..self }
    }

    /// Whether the map comes from live membership rather than a static list.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.live.is_some()
    }

    /// Whether the member table calls the cluster leaderless. A static list has no mode.
    #[must_use]
    pub fn is_called_leaderless(&self) -> bool {
        self.live.as_ref().is_some_and(|live| live.is_leaderless)
    }

    /// The state of this node's member. A member of a static list is always active.
    #[inline]
    #[must_use]
    pub fn participation(&self) -> Participation {
        self.live.as_ref().map_or(Participation::Active, |live| live.participation)
    }

    /// Whether `node` may replicate as `member`. A static list has no node ids and accepts any.
    #[must_use]
    pub fn admits(&self, node: NodeId, member: RegionId) -> bool {
        self.live.as_ref().is_none_or(|live| live.owners.get(&node) == Some(&member))
    }

    /// The retired members in the result of another node's [`RegionMap::names`].
    #[must_use]
    pub fn retired_in(&self, names: &[u8]) -> Vec<RegionId> {
        let names = self.all().zip(names.split(|byte| *byte == b','));
        names.filter(|(_, name)| name.ends_with(b"=")).map(|(id, _)| id).collect()
    }

    /// Creates a map of regions with these names and placeholder addresses. This node is in the
    /// first.
    pub fn named(names: &[&str]) -> RegionMap {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let nodes = vec![vec![("127.0.0.1".to_owned(), 1)]; names.len()];
        RegionMap::new((names, nodes), RegionId(0), None)
    }

    /// Configures an empty keyspace for writes from these regions, with this node's region as the
    /// local origin.
    #[must_use]
    pub fn prepare(&self, keyspace: Keyspace) -> Keyspace {
        let origin = Origin::of_region(self.own(), Epoch::default());
        match self.copies() {
            None => keyspace.with_crdt(origin),
            Some(_) => {
                // The shards stored here from the start. A new member, or one that replaces a
                // retired member, copies its shards from the others.
                let begins =
                    self.preference_lists().map_or(Shards::DATA, |it| it.of(self.own(), |_| true));
                let serves = self.initial_shards.unwrap_or(begins);
                keyspace.with_sharded_crdt(
                    origin,
                    ShardOwnership { serves, ..ShardOwnership::default() },
                )
            }
        }
    }

    /// The number of names in the member list, retired ones included.
    pub fn member_count(&self) -> usize {
        self.names.len()
    }

    /// The replication factors under which `member` stores exactly `shards`, in this member list or
    /// in an earlier one of at least `members_min` names.
    pub fn factors_placing(
        &self,
        member: RegionId,
        shards: Shards,
        members_min: usize,
    ) -> Vec<usize> {
        let matches = |n: usize, members: usize| {
            let lists = PreferenceLists::new(zones(&self.names[..members]), n);
            lists.of(member, |_| true) == shards
                || lists.of(member, |other| !self.is_gone(other)) == shards
        };
        let sizes = |n: usize| members_min.max(n)..=self.names.len();
        (2..=N_MAX).filter(|&n| sizes(n).any(|members| matches(n, members))).collect()
    }

    /// A member's name.
    #[must_use]
    pub fn name(&self, region: RegionId) -> &str {
        self.names.get(region.0 as usize).map_or("?", String::as_str)
    }

    /// The names in order, with `=` after each retired one. Both ends of a link must agree on them.
    #[must_use]
    pub fn names(&self) -> String {
        let mark = |region| if self.is_gone(region) { "=" } else { "" };
        let names = self.all().map(|region| format!("{}{}", self.name(region), mark(region)));
        names.collect::<Vec<_>>().join(",")
    }

    /// Whether a peer with this list of names has also retired every member that is retired here.
    pub fn gives_up_the_same(&self, names: &[u8]) -> bool {
        let mut theirs = names.split(|byte| *byte == b',');
        self.all().all(|region| {
            let is_gone = theirs.next().is_some_and(|name| name.ends_with(b"="));
            is_gone || !self.is_gone(region)
        })
    }

    /// Whether another list agrees with this one on the members that both know. Either may be
    /// longer, because new members are appended one node at a time.
    pub fn agrees_with(&self, names: &[u8]) -> bool {
        let others = names.split(|byte| *byte == b',');
        let is_same =
            |own: &str, other: &[u8]| own.as_bytes() == other.strip_suffix(b"=").unwrap_or(other);
        self.names.iter().zip(others).all(|(own, other)| is_same(own, other))
    }

    /// The addresses of a region's nodes, one of which is its leader.
    #[must_use]
    pub fn nodes(&self, region: RegionId) -> &[Address] {
        self.nodes.get(region.0 as usize).map_or(&[], Vec::as_slice)
    }
}

/// Whether member list `new` may replace `old`. A member's position is part of every write's
/// identity, so names keep their order. A retired member stays retired: the metadata that it needs
/// is gone.
pub fn is_valid_successor(old: &str, new: &str) -> bool {
    let (Some((old_names, old_nodes)), Some((names, nodes))) = (parse(old), parse(new)) else {
        return false;
    };
    names.starts_with(&old_names)
        && old_nodes.iter().zip(&nodes).all(|(old, new)| !old.is_empty() || new.is_empty())
}

/// Validates the parameter `regions`.
pub fn check(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    const WRONG: &str = "argument must list names and peer addresses, in the same order on every node: \
         us=host:port,eu=host:port";
    let text = std::str::from_utf8(text).map_err(|_| WRONG)?;
    match parse(text) {
        Some(_) => Ok(text.into()),
        None if text.is_empty() => Ok(Vec::new()),
        None => Err(WRONG),
    }
}

/// Parses names and addresses. Returns `None` for an empty or invalid list.
fn parse(text: &str) -> Option<(Vec<String>, Vec<Vec<Address>>)> {
    let (mut names, mut nodes): (Vec<String>, Vec<Vec<Address>>) = Default::default();
    for word in text.split(',').filter(|_| !text.is_empty()) {
        let (name, address) = word.split_once('=')?;
        let is_known = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let is_name = |part: &str| !part.is_empty() && part.bytes().all(is_known);
        // The name may have a zone prefix.
        if name.split('/').count() > 2 || !name.split('/').all(is_name) {
            return None;
        }
        let at = names.iter().position(|known| known == name).unwrap_or(names.len());
        if at == names.len() {
            names.push(name.to_owned());
            nodes.push(Vec::new());
        }
        if !address.is_empty() {
            let (host, port) =
                trefoil_wire::address::split(address).filter(|(host, _)| is_host(host))?;
            nodes[at].push((host.to_owned(), port));
        }
    }
    (2..=MEMBERS_MAX).contains(&names.len()).then_some((names, nodes))
}

/// Whether a text is a valid host: it has no characters that would break INFO or the configuration
/// file.
pub fn is_host(text: &str) -> bool {
    (1..=255).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_are_numbered_as_they_are_named() {
        let (names, nodes) = parse("us=a:1,eu=b:2,us=c:3").expect("two regions");
        assert_eq!(names, ["us", "eu"]);
        assert_eq!(nodes, [vec![("a".into(), 1), ("c".into(), 3)], vec![("b".into(), 2)]]);
        let (names, nodes) = parse("us=a:1,eu=,ap=b:2").expect("two regions, and one that is gone");
        assert_eq!((names.len(), nodes[1].len()), (3, 0));
        let (names, _) = parse("x/a=a:1,y/a=b:2,b=c:3,x/b=d:4").expect("nodes in zones");
        assert_eq!(zones(&names), [0, 1, 2, 0]);
        for wrong in [
            "",
            "x/=a:1,b=b:2",
            "x/y/z=a:1,b=b:2",
            "us=a:1",
            "us,eu",
            "us=a:1,eu=b",
            "us=a:1,=b:2",
            "us=a:1,e u=b:2",
            "us=a:x,eu=b:2",
        ] {
            assert!(parse(wrong).is_none(), "{wrong}");
        }
        assert!(check(b"").is_ok() && check(b"us=a:1,eu=b:2").is_ok() && check(b"us").is_err());
    }

    #[test]
    fn all_members_must_agree_on_the_retired_ones() {
        let (names, nodes) = parse("us=a:1,eu=,ap=b:2").expect("two regions, and one that is gone");
        let map = RegionMap::new((names, nodes), RegionId(0), None);
        assert_eq!(map.names(), "us,eu=,ap");
        for (names, same) in [("us,eu=,ap", true), ("us,eu,ap", false), ("us,eu=,ap=", true)] {
            assert_eq!(map.gives_up_the_same(names.as_bytes()), same, "{names}");
        }
    }

    #[test]
    fn new_regions_are_named_at_the_end() {
        let map = RegionMap::named(&["us", "eu"]);
        for (names, agrees) in
            [("us,eu,ap", true), ("us", true), ("us,eu=", true), ("eu,us", false)]
        {
            assert_eq!(map.agrees_with(names.as_bytes()), agrees, "{names}");
        }
    }
}
