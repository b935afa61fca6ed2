//! P22 for slots with INTO: the stream has only committed changes, each once and in order, and
//! applying it gives the cluster's data. A slot stops only for a reason that the manual names.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::Lsn;
use trefoil_commands::changes::model::KeyCopy;
use trefoil_commands::changes::{Detail, describe_value};
use trefoil_node::node::Node;
use trefoil_replica::feed::change_slots::Place;
use trefoil_store::slot::slot_of;
use trefoil_store::walk::copy_key;
use trefoil_wire::refusal::Code;

use super::Checker;
use super::changes_feed::client_keys;
use super::convergence::stores;
use super::history::{KEYS, WriteId, key_name, parse_element};
use crate::world::{Host, World};

/// The names of the slots' streams begin with this.
pub(crate) const STREAM_PREFIX: &str = "into:";

/// One node's copy of a slot's stream.
pub(crate) struct Stream {
    name: String,
    host: Host,
    entries: Vec<Entry>,
}

/// The last record of each log that a fault may have removed from some node's copy of it.
#[derive(Default)]
pub(super) struct LostLogs(BTreeMap<u32, Lsn>);

/// The fields of an entry.
struct Entry(BTreeMap<String, Vec<u8>>);

/// The leader that has the current value of a key.
fn leader_with<'w>(world: &'w World, key: &str) -> Option<(Host, &'w Node)> {
    let nodes = world.hosts().filter_map(|host| Some((host, &**world.machines[host].node()?)));
    let has_key = |(_, node): &(Host, &Node)| {
        let table = node.replica.sharding.table();
        node.replica.replication.is_leading()
            && stores(node, key)
            && table.is_none_or(|table| table.owned.has_slot(slot_of(key.as_bytes())))
    };
    nodes.filter(has_key).max_by_key(|(_, node)| node.replica.replication.epoch())
}

impl Stream {
    /// Reads a stream from a leader that stores it, if there is one.
    pub(crate) fn read(world: &World, name: &str) -> Option<Stream> {
        let (host, node) = leader_with(world, name)?;
        let mut entries = Vec::new();
        if let (_, Some(value)) = copy_key(&node.replica.keyspace, 0, name.as_bytes()) {
            describe_value(&value, node.topology().merges(), &mut |operation| {
                for (_, detail) in operation.details.iter().filter(|_| operation.op == "xadd") {
                    let Detail::List(words) = detail else { continue };
                    let field = |it: &[&[u8]]| (it[0].escape_ascii().to_string(), it[1].to_vec());
                    entries.push(Entry(words.chunks(2).map(field).collect()));
                }
            });
        }
        Some(Stream { name: name.to_owned(), host, entries })
    }

    /// The values that a consumer has after it has applied all entries.
    fn replay(&self) -> BTreeMap<&str, KeyCopy> {
        let mut keys: BTreeMap<_, KeyCopy> = BTreeMap::new();
        // Database 1 has none of the compared keys. Clients only write it in order to flush it.
        let entries = self.entries.iter().filter(|it| it.text("db") != "1");
        for entry in entries.filter(|it| !it.text("key").starts_with(STREAM_PREFIX)) {
            let lists = ["elements", "positions"].map(|name| (name, entry.list(name)));
            let mut details = Vec::new();
            details.extend(lists.iter().map(|(name, words)| (*name, Detail::List(words))));
            for name in ["value", "id", "path"] {
                details.extend(entry.0.get(name).map(|bytes| (name, Detail::Bytes(bytes))));
            }
            for name in ["index", "count", "expires"] {
                details.extend(entry.text(name).parse().ok().map(|it| (name, Detail::Number(it))));
            }
            let type_name = Some(entry.text("type")).filter(|it| !it.is_empty());
            let copy = keys.entry(entry.text("key")).or_default();
            copy.apply_event(entry.text("op"), type_name, &details);
        }
        keys
    }
}

impl Entry {
    /// A field, which is empty if it is absent.
    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |bytes| str::from_utf8(bytes).expect("a text field"))
    }

    fn list(&self, name: &str) -> Vec<&[u8]> {
        let len = self.text(name).parse().unwrap_or(0);
        (0..len).map(|at: usize| &self.0[&format!("{name}.{at}")][..]).collect()
    }

    /// Whether it has a key's whole value from the data, and not a change from the log.
    fn is_copy(&self) -> bool {
        matches!(self.text("cause"), "snapshot" | "sync")
    }

    /// The clients' appends that it shows, each with its list.
    fn writes(&self) -> Vec<(usize, WriteId)> {
        let Some(key) = (0..KEYS).find(|key| key_name(*key) == self.text("key")) else {
            return Vec::new();
        };
        self.list("elements").into_iter().filter_map(parse_element).map(|id| (key, id)).collect()
    }
}

impl Checker {
    /// The checks that hold at any time, for any copy of a stream.
    pub(crate) fn check_stream(&mut self, stream: &Stream) {
        self.coverage.note("into: streams checked");
        let Stream { name, host, entries } = stream;
        let (mut changes, mut positions) = (BTreeSet::new(), BTreeMap::new());
        let (mut rewritten, mut merged) = (None, BTreeSet::new());
        for (at, entry) in entries.iter().enumerate() {
            let (key, tx) = (entry.text("key"), entry.text("tx"));
            let place = || format!("entry {at} of {name} on n{host} ({key}, tx {tx})");
            // The stream of a dropped slot is an ordinary key, but its appends are still hidden.
            if key == name || (key.starts_with(STREAM_PREFIX) && !entry.is_copy()) {
                self.fail("P22: INTO feeds a slot", place());
            }
            // A state transfer sends a whole list as its deletion and its elements. So does the
            // merge of a list that two members have created, but only once in its record.
            if entry.text("op") == "del" {
                let is_merge = self.promises.is_merging && merged.insert((key, tx));
                rewritten = (is_merge || entry.text("cause") == "sync").then_some((key, tx));
            }
            for (list, id) in entry.writes() {
                if !self.was_committed(id) {
                    self.fail("P22: INTO uncommitted", format!("{} has write {id}", place()));
                }
                let is_repeat = entry.text("op") != "replace" && !changes.insert((list, id));
                if is_repeat && rewritten != Some((key, tx)) {
                    self.on_repeat(&format!("{} repeats write {id}", place()));
                }
            }
            // A change of region or replica goes back in the new log, and is checked by the replay.
            let (log, lsn) = tx.split_once('-').expect("a tx names a log and a record");
            let lsn: u64 = lsn.parse().expect("a number");
            if positions.insert(log, lsn).is_some_and(|last| last > lsn)
                && !self.promises.is_merging
            {
                self.fail("P22: INTO order", format!("{} goes back in its log", place()));
            }
        }
    }

    /// In the merging modes, a write is committed where it ran before any other region has it.
    fn was_committed(&self, id: WriteId) -> bool {
        let write = &self.history.writes[id];
        let mut records = write.record.iter().chain(&write.earlier_records);
        records
            .any(|(epoch, lsn)| self.promises.has_quorums || self.epochs[epoch].committed >= *lsn)
    }

    fn on_repeat(&mut self, text: &str) {
        match self.may_repeat_entries() {
            true => self.coverage.note("into: excused, repeats after a region lost commits"),
            false => self.fail("P22: INTO repeats", text),
        }
    }

    /// In multi-leader mode, a failover can discard entries that have reached another region.
    fn may_repeat_entries(&self) -> bool {
        self.promises.is_merging && !self.promises.has_quorums && self.has_lost_commits()
    }

    /// Whether a leader has started without records that an earlier one had committed.
    fn has_lost_commits(&self) -> bool {
        self.promotions.iter().any(|promotion| {
            self.epochs.iter().any(|(epoch, progress)| {
                progress.shard == Some(promotion.shard)
                    && *epoch != promotion.epoch
                    && epoch.0 <= promotion.epoch.0
                    && progress.committed
                        > promotion.inherited.get(epoch).copied().unwrap_or_default()
            })
        })
    }

    /// Compares the result of a stream with the data of a cluster that has converged. Returns a
    /// difference, which must go away as the slot catches up.
    pub(crate) fn stream_difference(&self, world: &World, stream: &Stream) -> Option<String> {
        let keys = stream.replay();
        client_keys().find_map(|key| {
            let Some((host, node)) = leader_with(world, &key) else {
                return Some(format!("no leader has {key}"));
            };
            let stored = self.stored_copy(node, &key).normalized();
            let replayed = keys.get(&*key).cloned().unwrap_or_default().normalized();
            let Stream { name, .. } = stream;
            (replayed != stored)
                .then(|| format!("{name} gives {key} as {replayed:?}, but n{host} has {stored:?}"))
        })
    }

    /// A slot has caught up, and its stream gives the cluster's data.
    pub(crate) fn on_stream_complete(&mut self, stream: &Stream) {
        self.coverage.note("into: streams equal to the data");
        for entry in &stream.entries {
            self.coverage.note(match entry.text("cause") {
                "snapshot" => "into: snapshot entries",
                "sync" => "into: sync entries",
                _ => "into: change entries",
            });
        }
    }

    /// A node may give up its log as far as that reaches now: a segment is damaged, or a full sync
    /// had no room for the log that slots need.
    pub(crate) fn on_log_lost(&mut self, host: Host) {
        let Some(log) = self.nodes.get(host).and_then(|it| it.group) else { return };
        let epochs = self.epochs.values().filter(|it| it.shard == Some(log));
        let end = epochs.map(|it| it.written).max().unwrap_or_default();
        self.lost_logs.0.insert(log.0, end);
    }

    /// Whether a cursor still needs a record that was lost. In the merging modes it can change to
    /// a log in which it has no place yet, and need any record of that.
    fn needs_lost_record(&self, places: &[Place]) -> bool {
        self.lost_logs.0.iter().any(|(log, end)| {
            let own = places.iter().filter(|place| place.log == *log);
            let oldest = own.map(|place| place.position.lsn).min();
            oldest.map_or(self.promises.is_merging, |lsn| lsn < *end)
        })
    }

    /// A slot of the healed cluster has stopped at these places, and will be replaced.
    pub(crate) fn on_slot_stopped(&mut self, host: Host, places: &[Place], error: &str) {
        let is_loss = Code::LostBranch.begins(error) || error.starts_with("GAP a failover");
        let excuse = if is_loss && self.has_lost_commits() {
            "into: excused, stops after lost commits"
        } else if is_loss && self.promises.is_merging && !self.promises.lost.is_empty() {
            "into: excused, stops after a member was destroyed"
        } else if Code::Gap.begins(error) && error.contains("by state transfer") {
            "into: excused, gaps after a state transfer"
        } else if Code::Gap.begins(error)
            && !error.contains("has left")
            && self.needs_lost_record(places)
        {
            "into: excused, gaps after a damaged or unstored log"
        } else if error.contains("another cluster") && !self.promises.keeps_commits {
            "into: excused, stops after a recovery"
        } else {
            return self.fail("P22: INTO stops", format!("the slot on n{host} says {error}"));
        };
        self.coverage.note(excuse);
    }
}
