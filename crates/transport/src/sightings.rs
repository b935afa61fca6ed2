//! Finds a node that has moved while DNS caches still have its old address, or none.
//!
//! A restarted node dials the others, and is then ready. They must be able to dial it too, so they
//! remember the IP addresses from which it has authenticated itself under its announced name. They
//! pass that on to the next node that starts, because two nodes that have both moved cannot find
//! each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use trefoil_cluster::state::{MEMBERS_MAX, NAME_BYTES_MAX, PeerAddress};

use crate::clock::uptime_ms;

/// Addresses that are remembered for one process.
const ADDRESSES_MAX: usize = 4;
/// A move is passed on for this long, which exceeds the usual lifetime of a cached DNS answer.
const NEWS_MS: u64 = 300_000;
/// The most moves in one message.
const NEWS_MAX: usize = 32;

static SIGHTINGS: Mutex<BTreeMap<(String, u16), Sighting>> = Mutex::new(BTreeMap::new());

/// Where the node with one announced name has been seen, since and before it last moved.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Sighting {
    generation: u64,
    current: Vec<IpAddr>,
    previous: Vec<IpAddr>,
    /// Until when the move is passed on; 0 until this process has seen the node itself.
    #[serde(skip)]
    news_until_ms: u64,
}

/// Recent moves, each with the node's announced name and port.
pub(super) type News = Vec<((String, u16), Sighting)>;

impl Sighting {
    /// Returns whether the address is new.
    fn note(&mut self, generation: u64, ip: IpAddr) -> bool {
        // A process has several generations, and can restart at its address.
        if self.current.contains(&ip) {
            return false;
        }
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.previous = std::mem::take(&mut self.current);
        }
        if self.current.len() < ADDRESSES_MAX {
            self.current.push(ip);
        }
        true
    }

    /// Adds the process's addresses to a DNS answer that lacks them. They may belong to a NAT
    /// gateway, so they go first only if they are new and the answer is known to be the previous
    /// process's.
    fn complete(&self, mut answer: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
        let has_any = |ips: &[IpAddr]| answer.iter().any(|at| ips.contains(&at.ip()));
        if has_any(&self.current) {
            return answer;
        }
        let at = if has_any(&self.previous) { 0 } else { answer.len() };
        let new = self.current.iter().filter(|ip| !self.previous.contains(ip));
        answer.splice(at..at, new.map(|ip| SocketAddr::new(*ip, port)));
        answer
    }
}

/// Records that a process which announces `address` is at the other end of a link.
pub(super) fn note(address: &PeerAddress, generation: u64, ip: IpAddr) {
    let PeerAddress::Name(name, port) = address else { return };
    let mut sightings = SIGHTINGS.lock().unwrap_or_else(PoisonError::into_inner);
    if sightings.len() > MEMBERS_MAX {
        sightings.clear();
    }
    let sighting = sightings.entry((name.clone(), *port)).or_default();
    if sighting.note(generation, ip.to_canonical()) || sighting.news_until_ms == 0 {
        sighting.news_until_ms = uptime_ms() + NEWS_MS;
    }
}

/// The latest nodes that this one has seen at a new address.
pub(super) fn news() -> News {
    let (sightings, now_ms) =
        (SIGHTINGS.lock().unwrap_or_else(PoisonError::into_inner), uptime_ms());
    let recent = sightings.iter().filter(|(_, it)| now_ms < it.news_until_ms);
    let mut news: News = recent.map(|(name, it)| (name.clone(), it.clone())).collect();
    news.sort_by_key(|(_, it)| std::cmp::Reverse(it.news_until_ms));
    news.truncate(NEWS_MAX);
    news
}

/// Adopts another node's sightings, if they concern a later start than this node has seen.
pub(super) fn adopt(news: News) {
    let mut sightings = SIGHTINGS.lock().unwrap_or_else(PoisonError::into_inner);
    for (name, sighting) in news.into_iter().take(NEWS_MAX) {
        let fits = name.0.len() <= NAME_BYTES_MAX
            && sighting.current.len().max(sighting.previous.len()) <= ADDRESSES_MAX
            && sightings.len() <= MEMBERS_MAX;
        if fits && sightings.get(&name).is_none_or(|known| known.generation < sighting.generation) {
            sightings.insert(name, sighting);
        }
    }
}

/// All sightings, for the next process.
pub(super) fn all() -> News {
    SIGHTINGS.lock().unwrap_or_else(PoisonError::into_inner).clone().into_iter().collect()
}

/// Adopts the sightings of the previous process.
pub(super) fn restore(all: News) {
    SIGHTINGS.lock().unwrap_or_else(PoisonError::into_inner).extend(all);
}

/// Adds the addresses at which a node was seen to a DNS answer for its name.
pub(super) fn complete(host: &str, port: u16, answer: Vec<SocketAddr>) -> Vec<SocketAddr> {
    match SIGHTINGS.lock().unwrap_or_else(PoisonError::into_inner).get(&(host.to_owned(), port)) {
        Some(sighting) => sighting.complete(answer, port),
        None => answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order of addresses after these sightings, each a generation and a last octet.
    fn order(seen: &[(u64, u8)], answer: &[u8]) -> Vec<u8> {
        let mut sighting = Sighting::default();
        seen.iter()
            .for_each(|(generation, at)| _ = sighting.note(*generation, [10, 0, 0, *at].into()));
        let answer = answer.iter().map(|at| SocketAddr::from(([10, 0, 0, *at], 1))).collect();
        let octet = |at: &SocketAddr| match at.ip() {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(_) => 0,
        };
        sighting.complete(answer, 1).iter().map(octet).collect()
    }

    #[test]
    fn a_node_that_has_moved_is_tried_before_its_cached_address() {
        assert_eq!(order(&[(1, 1), (2, 2)], &[1]), [2, 1]);
        assert_eq!(order(&[(1, 1), (2, 2)], &[]), [2]);
        assert_eq!(order(&[(1, 1), (2, 2), (3, 2)], &[1]), [2, 1]);
        assert_eq!(order(&[(1, 1), (2, 2)], &[2]), [2]);
    }

    #[test]
    fn a_gateway_never_goes_before_the_dns_answer() {
        assert_eq!(order(&[(1, 9)], &[1]), [1, 9]);
        assert_eq!(order(&[(1, 9), (1, 1)], &[1]), [1]);
        assert_eq!(order(&[(1, 9), (1, 1), (2, 9)], &[1]), [1]);
    }
}
