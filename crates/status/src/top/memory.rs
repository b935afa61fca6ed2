//! The memory of a cluster's keys. Each key counts once: one replica of each shard or partition
//! walks it, and another takes over if that one fails.

use std::cmp::Reverse;

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use super::prefixes::{Prefix, Sampled, tree};
use super::{Ask, Failures, MALFORMED, Request, excerpt, first_error};
use crate::cluster::{Node, State, Status};
use crate::key::{Excerpt, replicas};
use crate::record::{Record, number, text};

const LARGEST_MAX: usize = 10;
/// The cursor at the start and at the end of a walk.
const NO_CURSOR: &str = "0";

/// The keys that the user may read. Sizes are those of MEMORY USAGE.
#[derive(Default, Debug, Serialize)]
pub struct Memory {
    /// Exact, like `bytes` and `largest`.
    pub keys: u64,
    pub bytes: u64,
    pub prefixes: Vec<Prefix>,
    pub largest: Vec<LargeKey>,
    /// The display names of the nodes whose copies were measured.
    pub sources: Vec<String>,
    /// Sentences about nodes that have not answered, and keys that are missing or may be stale.
    pub warnings: Vec<String>,
    /// Why nothing was measured.
    pub error: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct LargeKey {
    pub db: u8,
    pub name: Excerpt,
    #[serde(rename = "type")]
    pub kind: String,
    pub bytes: u64,
}

/// Keys that have the same replicas.
#[derive(Clone, Copy)]
enum Part {
    All,
    Shard(u64),
    Partition(u64),
}

impl Part {
    fn all(status: &Status) -> Vec<Part> {
        match (&status.sharding, &status.placement) {
            (Some(map), _) => {
                let owners = map.shards.iter().filter(|it| it.slot_count > 0);
                owners.map(|it| Part::Shard(it.shard)).collect()
            }
            (_, Some(map)) => map.shards.iter().map(|it| Part::Partition(it.shard)).collect(),
            (None, None) => vec![Part::All],
        }
    }

    /// The best replica that has not failed: a leader, near the node that was asked.
    fn source<'a>(self, status: &'a Status, failed: &Failures<'_>) -> Option<&'a Node> {
        let nodes = match self {
            Part::All => replicas(status, None, None),
            Part::Shard(shard) => replicas(status, Some(shard), None),
            Part::Partition(partition) => replicas(status, None, Some(partition)),
        };
        let asked = status.nodes.iter().find(|it| it.address == status.asked);
        let usable = nodes.into_iter().filter(|node| {
            let has_failed = failed.iter().any(|(it, _)| it.name == node.name);
            node.is_reachable() && node.state != State::Syncing && !has_failed
        });
        usable
            .max_by_key(|it| (it.leads(), asked.is_some_and(|own| own.group == it.group), it.keys))
    }
}

/// One node's walk over some parts, and its replies so far.
struct Walk<'a> {
    node: &'a Node,
    parts: Vec<Part>,
    /// `None` once it has ended.
    cursor: Option<String>,
    pages: Vec<Page>,
}

impl<'a> Walk<'a> {
    fn request(&self, prefix: &[u8]) -> Option<Request<'a>> {
        let mut words = vec![b"INSPECT".into(), b"MEMORY".into(), self.cursor.clone()?.into()];
        words.push(prefix.into());
        words.extend(self.parts.iter().filter_map(|part| match part {
            Part::Partition(partition) => Some(partition.to_string().into()),
            Part::All | Part::Shard(_) => None,
        }));
        Some((self.node, words))
    }
}

/// One reply of INSPECT MEMORY.
struct Page {
    cursor: String,
    keys: u64,
    bytes: u64,
    largest: Vec<LargeKey>,
    sample: Vec<Sampled>,
}

impl Page {
    fn decode(reply: &Value) -> Option<Page> {
        let reply = Record::new(reply);
        let threshold = reply.number("threshold")?;
        let rows = |name| Some(reply.get(name)?.as_elements()?.iter().map(Value::as_elements));
        let large = |row: Option<&[Value]>| {
            let [db, name, bytes, kind] = row? else { return None };
            let (db, name) = (number(db)?.try_into().ok()?, excerpt(name.as_bytes()?));
            Some(LargeKey { db, name, kind: text(kind)?, bytes: number(bytes)? })
        };
        let sampled = |row: Option<&[Value]>| {
            let [db, name, bytes] = row? else { return None };
            let (db, name) = (number(db)?.try_into().ok()?, name.as_bytes()?.into());
            Some(Sampled { db, name, bytes: number(bytes)?, threshold })
        };
        Some(Page {
            cursor: reply.said("cursor")?,
            keys: reply.number("keys")?,
            bytes: reply.number("bytes")?,
            largest: rows("largest")?.map(large).collect::<Option<_>>()?,
            sample: rows("sample")?.map(sampled).collect::<Option<_>>()?,
        })
    }
}

/// Adds walks for the parts, one for each node. Returns the parts that no node can walk.
fn assign<'a>(
    status: &'a Status,
    parts: Vec<Part>,
    failed: &Failures<'_>,
    walks: &mut Vec<Walk<'a>>,
) -> Vec<Part> {
    let (first, mut missing) = (walks.len(), Vec::new());
    for part in parts {
        let Some(node) = part.source(status, failed) else {
            missing.push(part);
            continue;
        };
        match walks[first..].iter_mut().find(|it| it.node.name == node.name) {
            Some(walk) => walk.parts.push(part),
            None => {
                let cursor = Some(NO_CURSOR.into());
                walks.push(Walk { node, parts: vec![part], cursor, pages: Vec::new() });
            }
        }
    }
    missing
}

impl Memory {
    /// Measures the keys that start with `prefix`, with at most `rounds_max` calls of `ask`.
    pub fn collect(status: &Status, prefix: &[u8], rounds_max: usize, ask: Ask<'_>) -> Memory {
        let (mut walks, mut failed) = (Vec::new(), Vec::new());
        let mut missing = assign(status, Part::all(status), &failed, &mut walks);
        for _ in 0..rounds_max {
            let requests = Vec::from_iter(walks.iter().filter_map(|it| it.request(prefix)));
            if requests.is_empty() {
                break;
            }
            let mut orphans = Vec::new();
            let running = walks.iter_mut().filter(|it| it.cursor.is_some());
            for (walk, reply) in running.zip(ask(&requests)) {
                match reply.and_then(|it| Page::decode(&it).ok_or_else(|| MALFORMED.into())) {
                    Ok(page) => {
                        walk.cursor = Some(page.cursor.clone()).filter(|it| it != NO_CURSOR);
                        walk.pages.push(page);
                    }
                    Err(error) => {
                        failed.push((walk.node, error));
                        orphans.append(&mut walk.parts);
                    }
                }
            }
            // A cursor is valid only on its node, so the next replica starts again.
            walks.retain(|walk| !walk.parts.is_empty());
            missing.extend(assign(status, orphans, &failed, &mut walks));
        }
        if walks.is_empty() {
            return Memory { error: Some(first_error(&failed)), ..Memory::default() };
        }
        Memory { warnings: warnings(&walks, &missing, &failed), ..Memory::of(walks, prefix) }
    }

    fn of(walks: Vec<Walk<'_>>, prefix: &[u8]) -> Memory {
        let mut memory = Memory { sources: names(walks.iter()), ..Memory::default() };
        let mut sample = Vec::new();
        for page in walks.into_iter().flat_map(|it| it.pages) {
            memory.keys = memory.keys.saturating_add(page.keys);
            memory.bytes = memory.bytes.saturating_add(page.bytes);
            memory.largest.extend(page.largest);
            sample.extend(page.sample);
        }
        memory.largest.sort_by_cached_key(|it| (Reverse(it.bytes), it.db, it.name.text.clone()));
        memory.largest.truncate(LARGEST_MAX);
        Memory { prefixes: tree(prefix, sample), ..memory }
    }
}

fn names<'a>(walks: impl Iterator<Item = &'a Walk<'a>>) -> Vec<String> {
    let mut names = Vec::from_iter(walks.map(|it| it.node.display_name.clone()));
    names.sort_unstable();
    names.dedup();
    names
}

fn warnings(walks: &[Walk<'_>], missing: &[Part], failed: &Failures<'_>) -> Vec<String> {
    let name = |part: &Part| match part {
        Part::All => "the cluster".into(),
        Part::Shard(shard) => format!("shard {shard}"),
        Part::Partition(partition) => format!("partition {partition}"),
    };
    let lists = [
        (
            "Keys are missing, because no replica has answered for",
            missing.iter().map(name).collect(),
        ),
        (
            "Keys are missing, because the time was too short for all those on",
            names(walks.iter().filter(|it| it.cursor.is_some())),
        ),
        (
            "Sizes may be stale, because they come from a follower:",
            names(walks.iter().filter(|it| !it.node.leads())),
        ),
    ];
    let found = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let found = found.map(|(text, names): (_, Vec<String>)| format!("{text} {}", names.join(", ")));
    let failures = failed.iter().map(|(node, error)| {
        format!("The keys on {} could not be measured: {error}", node.display_name)
    });
    found.chain(failures).collect()
}
