//! One key on all of its replicas, for `trefoil key` and the console. The caller does the I/O.
//!
//! The replicas are read at slightly different moments, so a write in between shows as a
//! difference.

mod content;
mod contrast;
mod copy;
mod reference;
mod resolve;

use serde::Serialize;
use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::Value;

use crate::cluster::{Link, Node, Status};
pub use crate::excerpt::{Excerpt, escape, unescape};
use crate::report::Shard;
use crate::text::{node_count, span};
use content::Content;
pub use content::Difference;
pub use contrast::Contrast;
pub use copy::{Element, Sibling, SiblingGroup, StoredValue};
use copy::{Held, OTHER_VALUE};
pub use reference::KeyRef;

/// The nodes that are asked in turn where a key belongs.
const LOCATORS_MAX: usize = 3;
/// The most copies that are read to find their differences, and the most pages of each.
const READ_COPIES_MAX: usize = 8;
const PAGES_MAX: usize = 8;
/// A shorter lag is usual.
const NOTABLE_LAG_MS: u64 = 1_000;

/// A node, and the command for it.
pub type Request<'r> = (&'r Node, Vec<Vec<u8>>);

/// Sends the requests at once, and returns each one's reply or error in the same order.
pub type Ask<'a> = &'a dyn Fn(&[Request<'_>]) -> Vec<Result<Value, String>>;

/// The answer of `/api/key` and `trefoil key --json`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct KeyView {
    /// Escaped.
    pub key: String,
    pub db: u8,
    pub slot: u64,
    pub shard: Option<u64>,
    pub partition: Option<u64>,
    pub home: Option<String>,
    /// The worst verdict of the replicas, and a sentence about them.
    pub verdict: Verdict,
    pub summary: String,
    /// The display name of the node that `value` comes from, and that the others are compared with.
    pub reference: String,
    pub value: Option<StoredValue>,
    pub replicas: Vec<Replica>,
    pub siblings: Vec<SiblingGroup>,
    /// Further fields or elements have siblings.
    pub more_siblings: bool,
    /// The key has siblings, but the user may not see them for this reason.
    pub siblings_denied: Option<String>,
}

/// How a copy compares with the reference, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Same,
    /// Its type, length and deadline agree, but it is too large to be compared in full.
    Similar,
    /// The node has not answered.
    Unknown,
    Differs,
}

/// A node that should hold the key.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Replica {
    pub name: String,
    pub display_name: String,
    pub region: String,
    pub role: &'static str,
    pub state: &'static str,
    pub lag_ms: Option<u64>,
    pub lag_records: Option<u64>,
    pub verdict: Verdict,
    /// The differences, or the reason why the copy is unknown.
    pub detail: String,
    /// The first places in which its value differs from the reference, and the number of all.
    pub differences: Vec<Difference>,
    pub difference_count: usize,
    pub value: Option<StoredValue>,
}

impl KeyView {
    /// Finds the key's replicas and compares their copies.
    ///
    /// # Errors
    /// The user may not read the key, which gives an error with the code NOPERM, or no replica has
    /// answered.
    pub fn collect(status: &Status, db: u8, key: &[u8], ask: Ask<'_>) -> Result<KeyView, String> {
        let number = db.to_string();
        let inspect = |nodes: &[&Node]| {
            let words = Vec::from([b"INSPECT", &b"KEY"[..], number.as_bytes(), key].map(Vec::from));
            let replies = ask(&Vec::from_iter(nodes.iter().map(|node| (*node, words.clone()))));
            Vec::from_iter(replies.into_iter().map(|reply| Held::decode(&reply?)))
        };
        let place = locate(status, inspect)?;
        let mut shards = status.sharding.iter().flat_map(|it| &it.shards);
        let shard = shards.find(|it| has_slot(it, place.slot)).map(|it| it.shard);
        let nodes = replicas(status, shard, place.partition);
        let copies = inspect(&nodes);
        let mut errors = copies.iter().filter_map(|it| it.as_ref().err());
        if let Some(denial) = errors.clone().find(|it| Code::NoPerm.begins(it)) {
            return Err(denial.clone());
        }
        let Some((source, held)) = reference(status, &nodes, &copies, place.home.as_deref()) else {
            let why = errors.next().map_or("no node is assigned to it", String::as_str);
            return Err(format!("no replica of the key has answered: {why}"));
        };
        let rows = nodes.iter().zip(&copies).map(|(node, copy)| Replica::of(node, copy, held));
        let mut replicas = Vec::from_iter(rows);
        compare_values(&nodes, &mut replicas, source, (number.as_bytes(), key), ask);
        // A replica that lags may not know of a conflict yet.
        let contested = copies.iter().flatten().find(|it| !it.siblings.is_empty());
        let contested = contested.filter(|_| held.siblings.is_empty()).unwrap_or(held);
        let mut view = KeyView {
            key: escape(key),
            db,
            slot: place.slot,
            shard,
            partition: place.partition,
            home: place.home,
            verdict: replicas.iter().map(|it| it.verdict).max().unwrap_or(Verdict::Unknown),
            summary: summary(&replicas, &source.display_name),
            reference: source.display_name.clone(),
            value: held.value.clone(),
            replicas,
            siblings: Vec::new(),
            more_siblings: contested.has_more_siblings,
            siblings_denied: copies.iter().flatten().find_map(|it| it.siblings_denied.clone()),
        };
        for group in &contested.siblings {
            let with_command = |it: &Sibling| Sibling {
                command: resolve::command(status, &view, group, it),
                ..it.clone()
            };
            let values = group.values.iter().map(with_command).collect();
            view.siblings.push(SiblingGroup { values, ..group.clone() });
        }
        let siblings = view.siblings.iter().flat_map(|group| &group.values);
        let types = Vec::from_iter(siblings.filter_map(|it| it.kind.as_deref())).join(", ");
        if !types.is_empty() {
            let conflict = format!("Concurrent writes gave the key several types ({types})");
            view.summary = match view.verdict {
                Verdict::Same => conflict,
                _ => format!("{conflict}. {}", view.summary),
            };
        }
        Ok(view)
    }
}

impl Replica {
    fn add_differences(&mut self, own: &Content, reference: &Content) {
        (self.differences, self.difference_count) = own.differences(reference);
        let (is_found, is_whole) =
            (self.difference_count > 0, own.is_whole() && reference.is_whole());
        let is_known = self.detail.contains(OTHER_VALUE);
        match self.verdict {
            Verdict::Differs if is_known && !is_found && !is_whole => {
                self.detail += "; the value could not be read far enough to show where";
            }
            Verdict::Differs if is_found && !is_known => self.detail += &format!(", {OTHER_VALUE}"),
            Verdict::Similar if is_found => {
                (self.verdict, self.detail) = (Verdict::Differs, OTHER_VALUE.into());
            }
            Verdict::Similar if is_whole => {
                (self.verdict, self.detail) = (Verdict::Same, String::new());
            }
            _ => {}
        }
        if let Some(error) = own.error.as_ref().or(reference.error.as_ref()) {
            self.detail += &format!(" (reading a value failed: {error})");
        }
    }

    fn of(node: &Node, copy: &Result<Held, String>, reference: &Held) -> Replica {
        let (verdict, detail) = match copy.as_ref().map(|it| (it, it.differences(reference))) {
            Err(error) => (Verdict::Unknown, error.clone()),
            Ok((_, found)) if !found.is_empty() => (Verdict::Differs, found.join(", ")),
            Ok((held, _)) if held.is_comparable() && reference.is_comparable() => {
                (Verdict::Same, String::new())
            }
            Ok(_) => (Verdict::Similar, "too large to compare in full".into()),
        };
        Replica {
            name: node.name.clone(),
            display_name: node.display_name.clone(),
            region: node.region.clone(),
            role: node.role.name(),
            state: node.state.name(),
            lag_ms: node.lag_ms,
            lag_records: node.lag_records,
            verdict,
            detail,
            differences: Vec::new(),
            difference_count: 0,
            value: copy.as_ref().ok().and_then(|it| it.value.clone()),
        }
    }
}

/// Reads the values that are not known to equal that of `source`, and finds where they differ.
/// `rows` are those of `nodes`.
fn compare_values(
    nodes: &[&Node],
    rows: &mut [Replica],
    source: &Node,
    (db, key): (&[u8], &[u8]),
    ask: Ask<'_>,
) {
    let Some(first) = nodes.iter().position(|it| std::ptr::eq(*it, source)) else { return };
    let Some(StoredValue { kind, digest, .. }) = rows[first].value.clone() else { return };
    let may_differ =
        |it: &StoredValue| it.kind == kind && (digest.is_none() || it.digest != digest);
    let others = (0..rows.len()).filter(|at| *at != first);
    let mut read =
        Vec::from_iter(others.filter(|at| rows[*at].value.as_ref().is_some_and(may_differ)));
    if read.is_empty() {
        return;
    }
    read.sort_by_key(|at| rows[*at].verdict != Verdict::Differs);
    read.insert(0, first);
    read.truncate(READ_COPIES_MAX);
    let mut contents = Vec::from_iter(read.iter().map(|_| Content::new(&kind)));
    for _ in 0..PAGES_MAX {
        let requests = read.iter().zip(&contents).filter_map(|(at, content)| {
            let cursor = content.cursor.as_ref()?.as_bytes();
            Some((nodes[*at], [b"INSPECT", &b"VALUE"[..], db, key, cursor].map(Vec::from).into()))
        });
        let replies = ask(&Vec::from_iter(requests));
        let unfinished = contents.iter_mut().filter(|it| it.cursor.is_some());
        unfinished.zip(&replies).for_each(|(content, reply)| content.add(reply));
    }
    for (at, content) in read.iter().zip(&contents) {
        rows[*at].add_differences(content, &contents[0]);
    }
}

/// Any data node knows a key's slot, partition and home.
fn locate(
    status: &Status,
    inspect: impl Fn(&[&Node]) -> Vec<Result<Held, String>>,
) -> Result<Held, String> {
    let mut nodes = Vec::from_iter(status.nodes.iter().filter(|it| it.has_data()));
    nodes.sort_by_key(|it| (it.error.is_some(), it.address != status.asked));
    let mut failure = None;
    for node in nodes.into_iter().take(LOCATORS_MAX) {
        match inspect(&[node]).pop() {
            Some(Ok(held)) => return Ok(held),
            Some(Err(error)) if Code::NoPerm.begins(&error) => return Err(error),
            Some(Err(error)) => {
                _ = failure.get_or_insert(format!("{}: {error}", node.display_name));
            }
            None => {}
        }
    }
    Err(failure.unwrap_or_else(|| "the cluster has no data node".into()))
}

fn has_slot(shard: &Shard, slot: u64) -> bool {
    shard.slots.split(',').any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse().is_ok_and(|it: u64| it <= slot)
            && last.parse().is_ok_and(|it: u64| slot <= it)
    })
}

/// The data nodes of a shard, or those that serve a partition, or else all of them.
#[must_use]
pub fn replicas(status: &Status, shard: Option<u64>, partition: Option<u64>) -> Vec<&Node> {
    let mut partitions = status.placement.iter().flat_map(|it| &it.shards);
    let placed = partitions.find(|it| Some(it.shard) == partition);
    let holds = |node: &&Node| match placed {
        Some(placed) => placed.serving.contains(&node.name),
        None => status.sharding.is_none() || node.shard == shard,
    };
    status.nodes.iter().filter(|it| it.has_data()).filter(holds).collect()
}

/// Whether a node is known to be behind its leader or a majority of its peers.
#[must_use]
pub fn is_lagging(node: &Node) -> bool {
    !node.healthy || node.lag_ms >= Some(NOTABLE_LAG_MS)
}

/// Why a node may lack writes that other nodes have, if there is a sign of that.
#[must_use]
pub fn staleness(status: &Status, node: &Node) -> Option<String> {
    let is_late = |link: &&Link| !link.up || link.lag_ms >= Some(NOTABLE_LAG_MS);
    let late = status.links.iter().filter(|link| link.to == node.name).filter(is_late);
    let senders = Vec::from_iter(late.map(|link| status.display_name(&link.from))).join(", ");
    Some(match node.lag_ms.filter(|ms| *ms >= NOTABLE_LAG_MS) {
        Some(ms) => format!("it lags by {}", span(ms)),
        None if !senders.is_empty() => format!("replication from {senders} is late or down"),
        None if !node.healthy => format!("its state is {}", node.state.name()),
        None => return None,
    })
}

/// The copy of the leader that decides the key, or else one that most current replicas agree with.
/// Of two copies, one that has the key is more informative.
fn reference<'a>(
    status: &Status,
    nodes: &[&'a Node],
    copies: &'a [Result<Held, String>],
    home: Option<&str>,
) -> Option<(&'a Node, &'a Held)> {
    let answered =
        nodes.iter().zip(copies).filter_map(|(node, it)| Some((*node, it.as_ref().ok()?)));
    answered.rev().max_by_key(|(node, held)| {
        let decides = status.mode == "single-leader" || home == Some(&node.group);
        let agreeing = copies.iter().flatten().filter(|it| it.differences(held).is_empty());
        let trust = (decides && node.leads(), !is_lagging(node), agreeing.count());
        (trust, held.value.is_some(), node.leads(), node.address == status.asked)
    })
}

fn summary(replicas: &[Replica], reference: &str) -> String {
    let count = |verdict| replicas.iter().filter(|it| it.verdict == verdict).count();
    let (total, differing, unknown) =
        (replicas.len(), count(Verdict::Differs), count(Verdict::Unknown));
    let known = match total - unknown {
        1 if total == 1 => return format!("{reference} is the only replica"),
        1 => format!("Only {reference} has answered"),
        _ if differing == 1 => format!("1 of {total} replicas differs from {reference}"),
        _ if differing > 1 => format!("{differing} of {total} replicas differ from {reference}"),
        answered if count(Verdict::Similar) > 0 => {
            format!("{answered} replicas show no difference, but the value is too large to be sure")
        }
        answered if unknown > 0 => format!("{answered} replicas agree"),
        _ => format!("All {total} replicas agree"),
    };
    match unknown {
        0 => known,
        _ => format!("{known}; no answer from {}", node_count(unknown as u64)),
    }
}
