//! Names what holds the space of a full disk, and how an operator releases it.

use std::cmp::Reverse;

use trefoil_clock::Lsn;
use trefoil_log::{Disk, DiskFile};

use super::units::bytes;
use crate::replica::Replica;

/// The most holders that are named. The largest come first.
const NAMED_MAX: usize = 5;
/// Files that hold less are not named.
const FILE_BYTES_MIN: u64 = 1 << 20;

/// The files that the node itself does not need, by the start of their names.
const FILES: [(&str, &str); 5] = [
    ("diverged", "diverged archives (REPLICATION DIVERGED DROP)"),
    ("aside-", "aside-* files (move or delete them)"),
    ("damaged", "damaged* files (move or delete them)"),
    ("removed-", "removed-* files (move or delete them)"),
    ("replaced-", "replaced-* files (move or delete them)"),
];

/// Lists the holders of space. Several of them can hold the same log. Empty if there is none.
pub(crate) fn describe<D: Disk>(replica: &Replica, disk: &D) -> String {
    let log = log_holders(replica).into_iter().map(|(after, holder)| {
        (replica.log.sealed_bytes_after(after), format!("log for {holder}"))
    });
    let mut holders: Vec<_> = log.filter(|(bytes, _)| *bytes > 0).chain(files(disk)).collect();
    holders.sort_by_key(|(bytes, _)| Reverse(*bytes));
    let named = holders.iter().take(NAMED_MAX);
    let named = named.map(|(size, holder)| format!("{} of {holder}", bytes(*size)));
    Vec::from_iter(named).join(", ")
}

/// Each reader of the log, with the record after which it needs it.
fn log_holders(replica: &Replica) -> Vec<(Lsn, String)> {
    let (log, mut holders) = (&replica.log, Vec::new());
    for slot in &*replica.change_slots() {
        let need = replica.need(&slot.cursor);
        if !need.is_lost {
            let holder = format!("feed slot \"{}\" (CHANGES SLOT ACK or DROP)", slot.name);
            holders.push((need.after, holder));
        }
    }
    // The cluster reads ahead of a slot by itself.
    let is_older = |after: &Lsn| holders.iter().all(|(of_slot, _)| after < of_slot);
    let reader = log.changes_hold.oldest_reader().filter(is_older);
    holders.extend(reader.map(|it| (it, "a running CHANGES READ (close its connection)".into())));
    holders.extend(log.needed_after().map(|after| match slowest_replica(replica) {
        Some(name) => {
            (after, format!("lagging {name} (reconnect or remove it, or lower max-retained-log)"))
        }
        None => (after, "replicas that may yet connect (wait, or lower max-retained-log)".into()),
    }));
    let backups = "backups (repair their location, or lower max-retained-log)";
    holders.push((log.backup_hold.needed_after(), backups.into()));
    holders.push((replica.snapshots.covered(), "lack of a newer snapshot (BGSAVE)".into()));
    holders
}

/// The follower or member that has acknowledged the least of the log, if that holds a segment.
fn slowest_replica(replica: &Replica) -> Option<String> {
    let rows = replica.replication.followers();
    let mut all = Vec::from_iter(rows.iter().map(|it| (it.flushed, format!("node {}", it.node))));
    if replica.replication.is_leading() {
        let map = replica.members();
        all.extend(map.others().map(|peer| {
            let acked = replica.merging.link(peer).acked.unwrap_or_default();
            (acked, format!("member \"{}\"", map.name(peer)))
        }));
    }
    let slowest = all.into_iter().filter(|(lsn, _)| replica.log.sealed_bytes_after(*lsn) > 0).min();
    slowest.map(|(_, name)| name)
}

fn files<D: Disk>(disk: &D) -> impl Iterator<Item = (u64, String)> {
    let names = disk.list().unwrap_or_default();
    let total = move |(prefix, holder): (&str, &str)| {
        let named = names.iter().filter(|name| name.starts_with(prefix));
        (named.filter_map(|name| disk.open(name).ok()?.size().ok()).sum(), holder.to_owned())
    };
    FILES.into_iter().map(total).filter(|(bytes, _)| *bytes >= FILE_BYTES_MIN)
}
