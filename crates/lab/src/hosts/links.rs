//! Sets of directed links between hosts, and the routing rules that cut them.

use super::Hosts;

/// The traffic from the first host to the second.
pub(crate) type Link = (usize, usize);

/// Each rule is identified by its preference, which is this value plus the link's number.
const FIRST_PREFERENCE: usize = 1_000;

/// The links from every host in `from` to every host in `to`.
pub(crate) fn one_way(from: &[usize], to: &[usize]) -> Vec<Link> {
    from.iter().flat_map(|&from| to.iter().map(move |&to| (from, to))).collect()
}

/// The links between two groups of hosts, in both directions.
pub(super) fn between(one: &[usize], other: &[usize]) -> Vec<Link> {
    [one_way(one, other), one_way(other, one)].concat()
}

/// All links to and from one host, in a network of `count` hosts.
pub(crate) fn isolating(host: usize, count: usize) -> Vec<Link> {
    let others: Vec<usize> = (0..count).filter(|other| *other != host).collect();
    between(&[host], &others)
}

/// The name of the router's end of a host's veth pair.
pub(super) fn cable(host: usize) -> String {
    format!("host{host}")
}

/// The `ip` commands that add or delete a blackhole rule for each link.
pub(super) fn rules(verb: &str, links: &[Link]) -> String {
    let rule = |(from, to): &Link| {
        let preference = FIRST_PREFERENCE + from * super::HOSTS_MAX + to;
        let (cable, address) = (cable(*from), Hosts::ip(*to));
        format!("rule {verb} pref {preference} iif {cable} to {address} blackhole\n")
    };
    links.iter().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_isolated_in_both_directions_from_all_others() {
        assert_eq!(isolating(1, 3), [(1, 0), (1, 2), (0, 1), (2, 1)]);
        assert_eq!(one_way(&[0, 1], &[2]), [(0, 2), (1, 2)]);
    }

    #[test]
    fn each_link_has_a_rule_of_its_own() {
        assert_eq!(
            rules("add", &[(0, 1), (1, 0)]),
            "rule add pref 1001 iif host0 to 10.97.0.2 blackhole\n\
             rule add pref 1100 iif host1 to 10.97.0.1 blackhole\n"
        );
    }
}
