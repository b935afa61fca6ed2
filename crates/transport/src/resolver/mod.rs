//! The process's DNS cache. A caller gets a known address at once, however old it is, and
//! short-lived threads refresh it. A caller that fails with an outdated address retries.
//!
//! The lookups are the C library's, so `/etc/hosts`, search domains and NSS modules apply.

mod cache;
mod saved;

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use trefoil_cluster::state::PeerAddress;
use trefoil_replica::sync::lock;
use trefoil_replica::threads;

use crate::clock::uptime_ms;
use crate::sightings;
use crate::tcp::is_local;
use cache::{Cache, Entry, Failure};
use saved::Saved;

/// How long [`locate`] and [`restore`] wait for the first lookup of a name.
const FIRST_LOOKUP_MS: u64 = 500;
const POLL: Duration = Duration::from_millis(50);
/// The texts of `EAI_NONAME` and `EAI_NODATA` in glibc and musl. The standard library has no code.
const DENIALS: [&str; 4] = ["not known", "No address", "does not resolve", "no usable address"];
/// Just below the shortest timeout of a name server. A later denial may come from a fallback.
const DENIAL_WITHIN: Duration = Duration::from_millis(900);
/// Addresses used per peer name.
const ENDPOINTS_MAX: usize = 64;

static CACHE: Mutex<Cache> = Mutex::new(Cache::new());
static FINISHED: Condvar = Condvar::new();

/// The addresses of a host. It waits for the name server only if none is known.
///
/// # Errors
/// The name does not resolve.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let asked_ms = uptime_ms();
    answer(host, port, |it| !it.addresses.is_empty() || it.finished_ms >= Some(asked_ms))
}

/// Like [`resolve`], for an address to listen on. It also waits if the host has moved, so that the
/// known addresses are no longer its own.
///
/// # Errors
/// The name does not resolve.
pub fn resolve_own(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let asked_ms = uptime_ms();
    answer(host, port, |it| {
        it.addresses.iter().copied().any(is_local) || it.finished_ms >= Some(asked_ms)
    })
}

/// The addresses at which to look for a node, in the order to try them. It waits only briefly, and
/// only for a new name that no node has announced.
///
/// # Errors
/// No address is known yet.
pub fn locate(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let seen = sightings::complete(host, port, Vec::new());
    let is_final = |it: &Entry| {
        let is_new = it.finished_ms.is_none() && uptime_ms() < it.created_ms + FIRST_LOOKUP_MS;
        !(is_new && it.addresses.is_empty() && seen.is_empty())
    };
    match answer(host, port, is_final) {
        Ok(found) => Ok(sightings::complete(host, port, found)),
        Err(error) if seen.is_empty() => Err(error),
        Err(_) => Ok(seen),
    }
}

/// Like [`resolve`], but sorted and limited, so that all nodes use the same subset.
pub(crate) fn endpoints(address: &PeerAddress) -> io::Result<Vec<SocketAddr>> {
    resolve(&address.host(), address.port()).map(subset)
}

/// Like [`endpoints`], without waiting. The error is `WouldBlock` during the first lookup.
pub(crate) fn known_endpoints(address: &PeerAddress) -> io::Result<Vec<SocketAddr>> {
    answer(&address.host(), address.port(), |_| true).map(subset)
}

fn subset(mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    found.sort_unstable();
    found.dedup();
    found.truncate(ENDPOINTS_MAX);
    found
}

/// Adds hosts that this node may have to dial later, and starts the routine lookups that are due.
pub fn refresh(hosts: &[String]) {
    let (mut cache, now_ms) = (lock(&CACHE), uptime_ms());
    for host in hosts.iter().filter(|host| !is_literal(host)) {
        cache.watch(host, now_ms);
    }
    start_due(&mut cache);
}

/// Encodes the known addresses for [`restore`]. It is empty if there are none.
#[must_use]
pub fn save() -> Vec<u8> {
    let (sightings, cache) = (sightings::all(), lock(&CACHE));
    let known = cache.entries.iter().filter(|(_, it)| !it.addresses.is_empty());
    let answers = known.map(|(host, it)| (host.clone(), it.addresses.clone())).collect();
    let mut saved = Saved { answers, sightings };
    // Name servers rotate their answers, which is no change.
    saved.answers.values_mut().for_each(|addresses| addresses.sort_unstable());
    if saved.answers.is_empty() && saved.sightings.is_empty() { Vec::new() } else { saved.encode() }
}

/// Adopts the addresses of an earlier process, unless the bytes are damaged. They may be very old,
/// so a working name server gets a moment to correct them.
pub fn restore(bytes: &[u8]) {
    let Some(saved) = Saved::decode(bytes) else { return };
    sightings::restore(saved.sightings);
    let (mut cache, now_ms) = (lock(&CACHE), uptime_ms());
    for (host, addresses) in saved.answers {
        cache.watch(&host, now_ms).addresses = addresses;
    }
    start_due(&mut cache);
    while uptime_ms() < now_ms + FIRST_LOOKUP_MS
        && cache.entries.values().any(|it| it.finished_ms.is_none())
    {
        cache = wait(cache);
    }
}

/// Whether a host is an IP address, possibly with an IPv6 zone.
fn is_literal(host: &str) -> bool {
    host.split('%').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok())
}

/// Returns the cached answer as soon as `is_final` accepts it.
fn answer(host: &str, port: u16, is_final: impl Fn(&Entry) -> bool) -> io::Result<Vec<SocketAddr>> {
    if is_literal(host) {
        return (host, port).to_socket_addrs().map(Vec::from_iter);
    }
    let mut cache = lock(&CACHE);
    loop {
        if cache.demand(host, uptime_ms()) {
            start_due(&mut cache);
        }
        if let Some(entry) = cache.entries.get(host).filter(|it| is_final(it)) {
            return match (&entry.addresses[..], &entry.error) {
                ([], Some(error)) => Err(io::Error::other(error.clone())),
                ([], None) => {
                    Err(io::Error::new(io::ErrorKind::WouldBlock, "no answer from DNS yet"))
                }
                (known, _) => Ok(known.iter().map(|ip| SocketAddr::new(*ip, port)).collect()),
            };
        }
        cache = wait(cache);
    }
}

fn wait(cache: MutexGuard<'_, Cache>) -> MutexGuard<'_, Cache> {
    FINISHED.wait_timeout(cache, POLL).unwrap_or_else(PoisonError::into_inner).0
}

fn start_due(cache: &mut Cache) {
    while let Some(host) = cache.begin(uptime_ms()) {
        let name = host.clone();
        if let Err(error) = threads::spawn("dns-lookup", move || look_up(&name)) {
            let text = format!("cannot start a thread: {error}");
            cache.finish(&host, Err(Failure { text, is_denial: false }), uptime_ms());
        }
    }
}

fn look_up(host: &str) {
    let begun = Instant::now();
    let result = (host, 0).to_socket_addrs().map(|found| found.map(|at| at.ip()).collect());
    let result = result.map_err(|error| {
        let text = error.to_string();
        let is_denial =
            begun.elapsed() < DENIAL_WITHIN && DENIALS.iter().any(|it| text.contains(it));
        Failure { text, is_denial }
    });
    let error = lock(&CACHE).finish(host, result, uptime_ms());
    FINISHED.notify_all();
    if let Some(error) = error {
        tracing::warn!("cannot resolve {host}, using its last known address: {error}");
    }
    start_due(&mut lock(&CACHE));
}
