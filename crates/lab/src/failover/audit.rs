//! Reads back the clients' writes, and accounts for those that are missing.
//!
//! An acknowledged write must exist. Under `async`, it may instead be in the archive of a node
//! whose log tail was truncated, with a receipt that reports the loss. A refused write must not
//! exist.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::ledger::{Outcome, Verdict, Write, check_write};
use crate::cluster::Acks;
use crate::cluster::archive::{self, Archive};
use crate::resp::{Connection, Reply};
use crate::wait::rest;

/// How long reading one page may take, and how long two nodes may take to converge.
const TIMEOUT: Duration = Duration::from_secs(20);
const BETWEEN_COMPARISONS: Duration = Duration::from_millis(500);
/// The number of keys in one MGET.
const PAGE: usize = 500;
/// The maximum number of writes that one error message lists.
const NAMED: usize = 10;

/// The missing and unexpected writes found so far.
pub(crate) struct Audit {
    acks: Acks,
    /// How many of each client's writes have been read back.
    read: Vec<usize>,
    /// The writes that were acknowledged but are missing.
    lost: BTreeSet<Write>,
    ghosts: BTreeSet<Write>,
    foreign: BTreeSet<Write>,
    /// The archives, by node number and archive id.
    archives: BTreeMap<(usize, String), Archive>,
    /// A message for each node whose data differs from the leader's.
    differences: Vec<String>,
}

impl Audit {
    pub(crate) fn new(acks: Acks, clients: usize) -> Audit {
        Audit {
            acks,
            read: vec![0; clients],
            lost: BTreeSet::new(),
            ghosts: BTreeSet::new(),
            foreign: BTreeSet::new(),
            archives: BTreeMap::new(),
            differences: Vec::new(),
        }
    }

    /// Checks the writes made since the last call against the leader, and fetches all nodes'
    /// archives.
    pub(crate) fn advance(
        &mut self,
        addresses: &[SocketAddr],
        leader: usize,
        outcomes: &[Vec<Outcome>],
    ) -> Result<()> {
        self.read_back(addresses[leader], outcomes)?;
        self.read_archives(addresses)
    }

    /// Checks the writes made since the last call against any RESP server.
    pub(super) fn read_back(
        &mut self,
        leader: SocketAddr,
        outcomes: &[Vec<Outcome>],
    ) -> Result<()> {
        let mut connection = Connection::open_at(leader, TIMEOUT)?;
        let from = self.read.clone();
        for (write, outcome, found) in Pages::new(&mut connection, outcomes, &from).all()? {
            self.take_in(write, outcome, found.as_deref());
        }
        self.read = outcomes.iter().map(Vec::len).collect();
        Ok(())
    }

    /// Compares every follower's local data with the leader's, and checks all writes again.
    pub(crate) fn finish(
        &mut self,
        addresses: &[SocketAddr],
        leader: usize,
        outcomes: &[Vec<Outcome>],
    ) -> Result<()> {
        for node in (0..addresses.len()).filter(|node| *node != leader) {
            // A write whose client has timed out may still be replicating.
            let begun = Instant::now();
            let mut differ = differing((addresses[leader], addresses[node]), outcomes)?;
            while !differ.is_empty() && begun.elapsed() < TIMEOUT {
                rest(BETWEEN_COMPARISONS)?;
                differ = differing((addresses[leader], addresses[node]), outcomes)?;
            }
            if !differ.is_empty() {
                let what = format!("the leader, node {leader}, and node {node} differ");
                self.differences.push(complaint(&what, differ.iter()));
            }
        }
        self.read.fill(0);
        self.advance(addresses, leader, outcomes)
    }

    fn take_in(&mut self, write: Write, outcome: Outcome, found: Option<&str>) {
        match check_write(write, outcome, found) {
            Verdict::Fine => return,
            Verdict::Lost => self.lost.insert(write),
            Verdict::Ghost => self.ghosts.insert(write),
            Verdict::Foreign => self.foreign.insert(write),
        };
    }

    fn read_archives(&mut self, addresses: &[SocketAddr]) -> Result<()> {
        for (node, address) in addresses.iter().enumerate() {
            for archive in archive::of_node(*address)? {
                self.archives.insert((node, archive.id.clone()), archive);
            }
        }
        Ok(())
    }

    /// The number of writes that were acknowledged but are missing.
    pub(crate) fn lost(&self) -> usize {
        self.lost.len()
    }

    pub(crate) fn archives(&self) -> impl Iterator<Item = (usize, &Archive)> {
        self.archives.iter().map(|((node, _), archive)| (*node, archive))
    }

    /// The number of lost writes that are in an archive whose receipt reports acknowledged records
    /// under `async`.
    pub(crate) fn accounted(&self) -> usize {
        self.lost.iter().filter(|write| self.is_accounted(write)).count()
    }

    fn is_accounted(&self, write: &Write) -> bool {
        self.archives.values().any(|archive| {
            let is_admitted = archive.receipt.as_ref().is_some_and(|receipt| {
                receipt.acks == Acks::Async.to_string() && receipt.acknowledged > 0
            });
            is_admitted && archive.writes.contains(&(write.key(), write.value()))
        })
    }

    /// Describes every violation found so far.
    pub(crate) fn complaints(&self) -> Vec<String> {
        let mut complaints = self.differences.clone();
        let may_lose = self.acks == Acks::Async;
        let unaccounted: Vec<&Write> =
            self.lost.iter().filter(|write| !may_lose || !self.is_accounted(write)).collect();
        for (what, writes) in [
            ("acknowledged, and neither there nor accounted for", unaccounted),
            ("refused, and there all the same", self.ghosts.iter().collect()),
            ("with a value that no client wrote", self.foreign.iter().collect()),
        ] {
            if !writes.is_empty() {
                complaints.push(complaint(what, writes.into_iter()));
            }
        }
        for (node, archive) in self.archives() {
            let acknowledged = archive.receipt.as_ref().map_or(0, |receipt| receipt.acknowledged);
            let id = &archive.id;
            if !may_lose && acknowledged > 0 {
                complaints.push(format!(
                    "node {node} cut off {acknowledged} records that had been acknowledged ({id})"
                ));
            }
            if archive.receipt.is_none() {
                complaints.push(format!("archive {id} of node {node} has no receipt"));
            }
            if archive.is_cut_short {
                complaints.push(format!("archive {id} of node {node} is too long to be read here"));
            }
        }
        complaints
    }
}

fn complaint<'a>(what: &str, writes: impl ExactSizeIterator<Item = &'a Write>) -> String {
    let count = writes.len();
    let named: Vec<String> = writes.take(NAMED).map(|write| write.key()).collect();
    let more = if count > NAMED { ", ..." } else { "" };
    format!("{count} writes {what}: {}{more}", named.join(", "))
}

/// Returns the writes whose keys differ between two nodes.
fn differing(nodes: (SocketAddr, SocketAddr), outcomes: &[Vec<Outcome>]) -> Result<Vec<Write>> {
    let nothing_read = vec![0; outcomes.len()];
    let held = |node: SocketAddr| {
        let mut connection = Connection::open_at(node, TIMEOUT)?;
        connection.call(&["CONSISTENCY", "eventual"])?;
        Pages::new(&mut connection, outcomes, &nothing_read).all()
    };
    let (ours, theirs) = (held(nodes.0)?, held(nodes.1)?);
    let pairs = ours.iter().zip(&theirs);
    Ok(pairs.filter(|(ours, theirs)| ours.2 != theirs.2).map(|(ours, _)| ours.0).collect())
}

/// Reads back each client's writes from a given write number on, one page at a time.
struct Pages<'a> {
    connection: &'a mut Connection,
    writes: Vec<(Write, Outcome)>,
}

impl<'a> Pages<'a> {
    fn new(connection: &'a mut Connection, outcomes: &[Vec<Outcome>], from: &[usize]) -> Pages<'a> {
        let mut writes = Vec::new();
        for (client, outcomes) in outcomes.iter().enumerate() {
            for (number, outcome) in outcomes.iter().enumerate().skip(from[client]) {
                writes.push((Write { client, number }, *outcome));
            }
        }
        Pages { connection, writes }
    }

    fn all(self) -> Result<Vec<(Write, Outcome, Option<String>)>> {
        let mut all = Vec::with_capacity(self.writes.len());
        for page in self.writes.chunks(PAGE) {
            let keys: Vec<String> = page.iter().map(|(write, _)| write.key()).collect();
            let mut words = vec!["MGET"];
            words.extend(keys.iter().map(String::as_str));
            let reply = self.connection.call(&words)?;
            if let Reply::Error(text) = &reply {
                bail!("MGET: {text}");
            }
            if reply.elements().len() != page.len() {
                bail!("MGET of {} keys has {} values", page.len(), reply.elements().len());
            }
            for ((write, outcome), found) in page.iter().zip(reply.elements()) {
                all.push((*write, *outcome, found.text().map(str::to_owned)));
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::archive::Receipt;

    const WRITE: Write = Write { client: 0, number: 7 };

    fn archive(acks: &str, acknowledged: u64) -> Archive {
        Archive {
            id: "1-2-3".to_owned(),
            receipt: Some(Receipt { acks: acks.to_owned(), acknowledged }),
            writes: BTreeSet::from([(WRITE.key(), WRITE.value())]),
            is_cut_short: false,
        }
    }

    fn with(acks: Acks, archive: Option<Archive>) -> Audit {
        let mut audit = Audit::new(acks, 1);
        audit.take_in(WRITE, Outcome::Acked, None);
        if let Some(archive) = archive {
            audit.archives.insert((0, archive.id.clone()), archive);
        }
        audit
    }

    #[test]
    fn in_async_a_lost_write_is_accounted_for_by_an_archive_with_its_receipt() {
        assert_eq!(with(Acks::Async, None).complaints().len(), 1);
        let audit = with(Acks::Async, Some(archive("async", 2)));
        assert_eq!((audit.lost(), audit.accounted()), (1, 1));
        assert!(audit.complaints().is_empty(), "{:?}", audit.complaints());
        assert_eq!(with(Acks::Async, Some(archive("async", 0))).complaints().len(), 1);
        let no_receipt = Archive { receipt: None, ..archive("async", 2) };
        assert_eq!(with(Acks::Async, Some(no_receipt)).complaints().len(), 2);
    }

    #[test]
    fn where_nothing_may_be_lost_an_archive_excuses_nothing() {
        let complaints = with(Acks::SemiSync(1), Some(archive("semi-sync:1", 1))).complaints();
        assert_eq!(complaints.len(), 2, "{complaints:?}");
        let mut audit = Audit::new(Acks::Sync, 1);
        audit.archives.insert((0, "1-2-3".to_owned()), archive("sync", 0));
        assert!(audit.complaints().is_empty());
        audit.take_in(WRITE, Outcome::Refused, Some("0#7"));
        assert!(audit.complaints()[0].contains("w:0:7"), "{:?}", audit.complaints());
    }

    #[test]
    fn a_long_list_of_writes_names_the_first() {
        let writes: Vec<Write> = (0..12).map(|number| Write { client: 1, number }).collect();
        let text = complaint("lost", writes.iter());
        assert!(text.starts_with("12 writes lost: w:1:0, w:1:1"), "{text}");
        assert!(text.ends_with("w:1:9, ..."), "{text}");
    }
}
