//! Notices when a cluster evicts keys while a command writes to it. RESTORE still replies OK then.

use trefoil_status::text::split_address;

use crate::target::{Target, is_proxy};

/// The eviction counters of some nodes at the start of a command.
pub(crate) struct Evictions<'t> {
    target: &'t Target,
    /// None: the node did not answer, or the user may not run INFO.
    before: Vec<(String, Option<u64>)>,
}

impl<'t> Evictions<'t> {
    /// Watches all nodes of the target's cluster.
    pub(super) fn watch(target: &'t Target) -> Evictions<'t> {
        // A proxy lists no nodes, but has their figures.
        let nodes = crate::status::all_nodes(target)
            .unwrap_or_else(|error| Vec::from_iter(is_proxy(&error).then(|| target.address())));
        Evictions::watch_nodes(target, nodes)
    }

    pub(crate) fn watch_nodes(
        target: &'t Target,
        addresses: impl IntoIterator<Item = String>,
    ) -> Evictions<'t> {
        let read = |address: String| {
            let count = evicted_keys(target, &address);
            (address, count)
        };
        Evictions { target, before: addresses.into_iter().map(read).collect() }
    }

    /// The evictions since the start, summed over the nodes. None: that is unknown.
    pub(crate) fn since(&self) -> Option<u64> {
        let growth = |(address, before): &(String, Option<u64>)| {
            let before = (*before)?;
            evicted_keys(self.target, address)?.checked_sub(before)
        };
        self.before.first()?;
        self.before.iter().map(growth).sum()
    }
}

fn evicted_keys(target: &Target, address: &str) -> Option<u64> {
    let (host, port) = split_address(address)?;
    let reply = target.connector().ok()?.open(host, port).ok()?.ask(&["INFO", "stats"]).ok()?;
    let text = str::from_utf8(reply.as_bytes()?).ok()?;
    text.lines().find_map(|line| line.strip_prefix("evicted_keys:"))?.parse().ok()
}
