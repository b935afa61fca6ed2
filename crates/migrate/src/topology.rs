//! The primaries of a Redis Cluster and their slots, from the replies of CLUSTER NODES.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use trefoil_config::region_map::is_host;
use trefoil_replica::export::redis_links::{Slots, Source};

use crate::error::quoted;

/// The client address of a Redis server.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Address {
    /// Its host name or IP address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl Address {
    /// Reads `host:port`.
    pub(crate) fn parse(text: &str) -> Option<Address> {
        let (host, port) = trefoil_wire::address::split(text)?;
        (is_host(host) && port > 0).then(|| Address { host: host.into(), port })
    }
}

impl From<&Source> for Address {
    fn from(source: &Source) -> Address {
        Address { host: source.host.clone(), port: source.port }
    }
}

/// As in Redis, an IPv6 address has no brackets. The catalog stores this form.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A primary, and the slots that are read from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Primary {
    /// Its address.
    pub address: Address,
    /// The slots. There is at least one.
    pub slots: Slots,
}

/// The name by which the nodes of a cluster are reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Naming {
    /// The IP address.
    Ip,
    /// `cluster-announce-hostname` if it is set, because certificates name hosts.
    Hostname,
}

/// One line of CLUSTER NODES.
#[derive(Debug)]
struct Member {
    id: String,
    address: Option<Address>,
    epoch: u64,
    /// Empty for a replica.
    slots: Slots,
    /// The line describes the node that sent it.
    is_own: bool,
    is_resharding: bool,
}

/// The cluster as one of its nodes sees it.
#[derive(Debug)]
pub struct View(Vec<Member>);

impl View {
    /// Parses the reply of the node at `asked`.
    ///
    /// # Errors
    /// The description of a line that is not valid.
    pub fn parse(text: &str, asked: &Address, naming: Naming) -> Result<View, String> {
        let lines = text.lines().filter(|line| !line.is_empty());
        let members = lines.map(|line| {
            parse_member(line, asked, naming)
                .ok_or_else(|| format!("CLUSTER NODES has the line {}", quoted(line.as_bytes())))
        });
        Ok(View(members.collect::<Result<_, _>>()?))
    }

    /// Whether the node is importing or exporting a slot.
    #[must_use]
    pub fn is_resharding(&self) -> bool {
        self.0.iter().any(|member| member.is_resharding)
    }

    /// The addresses of all primaries and replicas.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.0.iter().filter_map(|member| member.address.as_ref())
    }
}

/// Reads `id ip:port@bus,hostname flags primary ping pong epoch link slot...`.
fn parse_member(line: &str, asked: &Address, naming: Naming) -> Option<Member> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let &[id, endpoint, flags, _, _, _, epoch, _, ref ranges @ ..] = &words[..] else {
        return None;
    };
    let has_flag = |wanted| flags.split(',').any(|flag| flag == wanted);
    let mut names = endpoint.split(',');
    let (ip, port) = names.next()?.split('@').next()?.rsplit_once(':')?;
    let hostname = names.next().filter(|name| naming == Naming::Hostname && is_host(name));
    // A node learns its own IP address from the other nodes.
    let host =
        hostname.unwrap_or(if ip.is_empty() && has_flag("myself") { &asked.host } else { ip });
    let (open, owned): (Vec<&str>, Vec<&str>) = ranges.iter().partition(|it| it.starts_with('['));
    let slots = owned.join(",").parse().ok()?;
    Some(Member {
        id: id.into(),
        address: Address::parse(&format!("{host}:{port}")),
        epoch: epoch.parse().ok()?,
        slots: if has_flag("master") { slots } else { Slots::default() },
        is_own: has_flag("myself"),
        is_resharding: !open.is_empty(),
    })
}

/// Returns the primaries that own any of `wanted`, ordered by address.
///
/// A node's own line overrides what others report about it. Of two claims on a slot, the one with
/// the higher configuration epoch wins, as it does in the cluster.
///
/// # Errors
/// The slots that no primary with an address owns.
pub fn primaries(views: &[View], wanted: &Slots) -> Result<Vec<Primary>, Slots> {
    let mut members: Vec<&Member> = views.iter().flat_map(|view| &view.0).collect();
    members.sort_by_key(|member| (member.is_own, member.epoch));
    let newest: BTreeMap<&str, &Member> = members.into_iter().map(|it| (&*it.id, it)).collect();
    let mut claims = Vec::from_iter(newest.into_values());
    claims.sort_by_key(|member| Reverse(member.epoch));
    let (mut left, mut unreachable, mut found) = (wanted.clone(), Slots::default(), Vec::new());
    for claim in claims {
        let slots = claim.slots.within(&left);
        left = left.without(&slots);
        match claim.address.clone() {
            Some(address) if !slots.is_empty() => found.push(Primary { address, slots }),
            _ => unreachable = unreachable.with(&slots),
        }
    }
    found.sort_by(|a, b| a.address.cmp(&b.address));
    let missing = left.with(&unreachable);
    if missing.is_empty() { Ok(found) } else { Err(missing) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn view(lines: &[&str], naming: Naming) -> View {
        let asked = Address::parse("seed:1").expect("an address");
        View::parse(&lines.join("\n"), &asked, naming).expect("valid lines")
    }

    fn described(views: &[View]) -> Result<Vec<String>, String> {
        let found = primaries(views, &Slots::all()).map_err(|slots| slots.to_string())?;
        Ok(found.iter().map(|it| format!("{} {}", it.address, it.slots)).collect())
    }

    #[test]
    fn every_form_of_address_is_read() {
        let lines = [
            "a :7000@17000 myself,master - 0 0 1 connected 0-9 11 [12-<-b]",
            "b ::1:7001@17001,db.example,tls-port=0 master - 0 0 2 connected 10",
            "c 10.0.0.3:7002 master,fail? - 0 0 3 disconnected 12-16383",
            "d :0@0,,shard-id=f slave,noaddr c 0 0 3 disconnected",
        ];
        assert!(view(&lines, Naming::Ip).is_resharding());
        let by_ip = ["10.0.0.3:7002 12-16383", "::1:7001 10", "seed:7000 0-9,11"];
        assert_eq!(described(&[view(&lines, Naming::Ip)]).unwrap(), by_ip);
        assert_eq!(described(&[view(&lines, Naming::Hostname)]).unwrap()[1], "db.example:7001 10");
        assert_eq!(described(&[view(&lines[1..], Naming::Ip)]), Err("0-9,11".into()));
    }

    #[test]
    fn a_promoted_replica_overrides_a_primary_that_has_not_noticed() {
        let stale = ["a h:1@2 myself,master - 0 0 1 connected 0-16383", "b h:3@4 slave a 0 0 1 x"];
        let current = ["a h:1@2 master,fail - 0 0 1 x", "b h:3@4 myself,master - 0 0 2 x 0-16383"];
        let views = [view(&stale, Naming::Ip), view(&current, Naming::Ip)];
        assert_eq!(described(&views).unwrap(), ["h:3 0-16383"]);
    }

    proptest! {
        #[test]
        fn each_slot_goes_to_its_newest_claim(
            claims in prop::collection::vec((0..16_384u16, 0..16_384u16), 0..6),
        ) {
            let ranges = claims.iter().map(|&(a, b)| a.min(b)..=a.max(b));
            let ranges = Vec::from_iter(std::iter::once(0..=16_383).chain(ranges));
            let lines = Vec::from_iter((1..).zip(&ranges).map(|(at, it): (u16, _)| {
                format!("n{at} h:{at}@0 master - 0 0 {at} connected {}-{}", it.start(), it.end())
            }));
            let views = [view(&Vec::from_iter(lines.iter().map(String::as_str)), Naming::Ip)];
            let found = primaries(&views, &Slots::all()).expect("all slots are claimed");
            for slot in claims.iter().flat_map(|&(a, b)| [a, b, a / 2, b.saturating_sub(1)]) {
                let owners = found.iter().filter(|it| it.slots.has(slot)).map(|it| it.address.port);
                let newest = ranges.iter().rposition(|it| it.contains(&slot)).expect("a claim");
                prop_assert_eq!(Vec::from_iter(owners), [newest as u16 + 1]);
            }
        }
    }
}
