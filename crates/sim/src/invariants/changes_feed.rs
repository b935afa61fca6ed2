//! P22: a consumer that applies the changes feed has the data of the log position that it has
//! reached, so no event is missing or repeated. It gets only committed writes, and is told to start
//! over only for a reason.

use std::collections::BTreeMap;

use trefoil_clock::Lsn;
use trefoil_commands::changes::model::KeyCopy;
use trefoil_commands::changes::{Detail, describe};
use trefoil_log::{FaultDisk, TailReader, WrittenEnd};
use trefoil_node::node::Node;
use trefoil_replica::feed::change_slots::Place;
use trefoil_replica::storage::data_dir::stream;
use trefoil_store::record::Effect;
use trefoil_store::walk::copy_key;
use trefoil_wire::resp::client::{Value, decode};

use super::conditional::{COUNTER, LEDGER, LOCK, QUEUE, TALLY};
use super::history::{KEYS, WriteId, key_name, parse_element};
use super::observe::group_of;
use super::paths::is_path_key;
use super::slot_streams::STREAM_PREFIX;
use super::state_is_history::typed_keys;
use super::{Checker, Survivor};
use crate::world::{Coverage, Host, World};

/// The fields that every operation may have.
const COMMON_FIELDS: [&str; 8] = ["op", "db", "key", "type", "cause", "origin", "time", "tx"];

/// A consumer's copy of the data.
#[derive(Default)]
pub(crate) struct Mirror {
    keys: BTreeMap<String, KeyCopy>,
    /// The lists of the history that the last batch has changed.
    changed: Vec<usize>,
}

/// What the consumers were told, for the checks that need hindsight.
#[derive(Default)]
pub(super) struct Delivered {
    /// Each list, index and element that a mirror has had, and the first node that sent it.
    elements: BTreeMap<(usize, usize, WriteId), Host>,
    /// The first write that was delivered before it was committed.
    uncommitted: Option<String>,
    /// The first error that only a lost record can justify.
    reported_loss: Option<String>,
}

/// All keys that clients write.
pub(crate) fn client_keys() -> impl Iterator<Item = String> {
    let named = typed_keys().map(|(_, name)| name).chain([COUNTER, LEDGER, LOCK, QUEUE, TALLY]);
    (0..KEYS).map(key_name).chain(named.map(str::to_owned))
}

impl Mirror {
    /// The keys of `invariants::paths` for which it has had an event.
    pub(crate) fn path_keys(&self) -> impl Iterator<Item = String> {
        self.keys.keys().filter(|key| is_path_key(key)).cloned()
    }

    /// Applies the events of a reply, and returns a summary of each.
    pub(crate) fn apply(&mut self, mut events: &[u8], coverage: &mut Coverage) -> Vec<String> {
        self.changed.clear();
        let mut summaries = Vec::new();
        while !events.is_empty() {
            let Ok(Some((Value::Map(fields), length))) = decode(events) else {
                panic!("an event is not a map: {}", events.escape_ascii());
            };
            events = &events[length..];
            let fields: BTreeMap<_, _> = fields.iter().map(|(name, it)| (text(name), it)).collect();
            // The merge workload's keys have a colon or another database, and are not mirrored.
            let is_mirrored =
                fields["db"].as_integer() != Some(1) && !text(fields["key"]).contains(':');
            summaries.push(if is_mirrored {
                self.apply_event(&fields)
            } else {
                "other".to_owned()
            });
            coverage.note(match text(fields["cause"]) {
                "snapshot" => "feed: snapshot events",
                "sync" => "feed: sync events",
                _ => "feed: change events",
            });
        }
        summaries
    }

    fn apply_event(&mut self, fields: &BTreeMap<&str, &Value>) -> String {
        let [op, key, cause, tx] = ["op", "key", "cause", "tx"].map(|name| text(fields[name]));
        if key.starts_with(STREAM_PREFIX) {
            return format!("{op} {key} ({cause} {tx})");
        }
        assert!(
            (is_path_key(key) || client_keys().any(|it| it == key))
                && fields["db"].as_integer() == Some(0),
            "the feed has a key that no client wrote: {fields:?}"
        );
        let own = fields.iter().filter(|(name, _)| !COMMON_FIELDS.contains(name));
        let own: Vec<(_, _, Vec<_>)> = own
            .map(|(name, value)| {
                let words = value.as_elements().unwrap_or_default().iter();
                (*name, *value, words.map(|it| it.as_bytes().expect("a string")).collect())
            })
            .collect();
        let details = own.iter().map(|(name, value, words)| match value {
            Value::Integer(number) => (*name, Detail::Number(*number as u64)),
            Value::Bulk(bytes) => (*name, Detail::Bytes(bytes)),
            _ => (*name, Detail::List(words)),
        });
        let type_name = fields.get("type").map(|it| text(it));
        let copy = self.keys.entry(key.to_owned()).or_default();
        copy.apply_event(op, type_name, &details.collect::<Vec<_>>());
        self.changed
            .extend((0..KEYS).find(|it| key_name(*it) == key && !self.changed.contains(it)));
        format!("{op} {key} ({cause} {tx})")
    }
}

/// Whether the log on the disk has every record after this one.
fn reads_to_end(reader: &mut TailReader<FaultDisk>, written: &WrittenEnd, after: Lsn) -> bool {
    reader.seek(written, after).is_ok()
        && reader.read(written, written.lsn, u64::MAX, |_| ()).is_ok()
}

fn text(value: &Value) -> &str {
    value.as_bytes().and_then(|bytes| str::from_utf8(bytes).ok()).expect("a string")
}

impl Checker {
    /// A consumer has applied a batch from this node.
    pub(crate) fn on_feed_batch(&mut self, host: Host, mirror: &Mirror) {
        for &key in &mirror.changed {
            let values = mirror.keys[&key_name(key)].values();
            for (index, value) in values.enumerate() {
                let id = parse_element(value).expect("a client wrote it");
                let index = if self.promises.is_merging { 0 } else { index };
                if self.feed.elements.contains_key(&(key, index, id)) {
                    continue;
                }
                self.feed.elements.insert((key, index, id), host);
                let record = self.history.writes[id].record;
                let is_committed =
                    record.is_some_and(|(epoch, lsn)| self.epochs[&epoch].committed >= lsn);
                if !is_committed && !self.promises.is_merging {
                    let text = format!("n{host} delivers write {id} before it is committed");
                    self.feed.uncommitted.get_or_insert(text);
                }
            }
        }
    }

    /// A consumer has read all records of this node that concern a key.
    pub(crate) fn check_mirror(
        &mut self,
        consumer: usize,
        mirror: &Mirror,
        key: &str,
        host: Host,
        node: &Node,
    ) {
        let stored = self.stored_copy(node, key);
        let mirrored = mirror.keys.get(key).cloned().unwrap_or_default();
        if mirrored != stored && mirrored.clone().normalized() != stored.clone().normalized() {
            let text = format!("consumer {consumer} has {mirrored:?}, but n{host} has {stored:?}");
            self.fail("P22: mirror", format!("{key} differs: {text}"));
        }
    }

    /// A key's value on a node, as a consumer would have it.
    pub(super) fn stored_copy(&self, node: &Node, key: &str) -> KeyCopy {
        let mut stored = KeyCopy::default();
        if let (_, Some(value)) = copy_key(&node.replica.keyspace, 0, key.as_bytes()) {
            let mut bytes = Vec::new();
            value.encode(0, key.as_bytes(), &mut bytes);
            let effect = Effect::decode(&mut &bytes[..]).expect("a copy is an effect");
            describe(&effect, self.promises.is_merging, &mut |operation| stored.apply(operation));
        }
        stored
    }

    /// A node has refused to continue from these places, or from the start of its log if there are
    /// none.
    pub(crate) fn on_feed_gap(&mut self, world: &World, host: Host, places: &[Place], cause: &str) {
        let Some(node) = world.machines[host].node() else { return };
        if cause.starts_with("a failover") {
            self.feed.reported_loss.get_or_insert_with(|| format!("n{host} said GAP {cause}"));
            return;
        }
        let Some(written) = node.replica.log.written_end() else { return };
        // The log publishes its new floor only after it has removed the segments.
        let (disk, identity) =
            (world.machines[host].disk.clone(), node.replica.replication.identity());
        let first = Lsn(written.floor.lsn.0.saturating_sub(1));
        let mut reader = TailReader::new(disk, identity, stream());
        let floor = match reader.seek(&written, first) {
            Ok(()) => written.floor.lsn,
            Err(_) => written.floor.lsn.max(node.replica.snapshots.covered().next()),
        };
        // A place in another log can need any record of this one.
        let is_own = |place: &&Place| place.log == group_of(node).0;
        let may_switch = self.promises.is_merging;
        let oldest = places.iter().filter(is_own).map(|place| place.position.lsn).min();
        let oldest = oldest.filter(|_| !may_switch).unwrap_or_default();
        let is_trimmed = floor > oldest.next();
        // A replica has no log of what it got by state transfer, or of the time when it did not
        // store a key.
        let was_never_logged = may_switch
            && (cause.contains("state transfer") || node.replica.keyspace.holdings().is_some());
        let mut meets_damage =
            || self.has_damaged_log(host) && !reads_to_end(&mut reader, &written, oldest);
        if !is_trimmed && !was_never_logged && !meets_damage() {
            self.fail("P22: gap", format!("n{host} has its log from {floor}, but says: {cause}"));
        }
    }

    /// A node has answered LOSTBRANCH.
    pub(crate) fn on_feed_lost_branch(&mut self, host: Host, cause: &str) {
        self.feed.reported_loss.get_or_insert_with(|| format!("n{host} said LOSTBRANCH {cause}"));
    }

    /// No node of the healed cluster has all that a cursor covers.
    pub(crate) fn on_feed_stuck(&mut self, error: &str) {
        self.feed.reported_loss.get_or_insert_with(|| format!("a cursor was stuck with {error}"));
    }

    pub(super) fn check_delivered(&mut self, lists: &[Vec<WriteId>], survivors: &[Survivor]) {
        let Delivered { elements, uncommitted, reported_loss } = std::mem::take(&mut self.feed);
        let is_strict = self.promises.keeps_commits && self.promises.is_always_strict;
        let is_lossless = is_strict || self.promises.has_quorums;
        let lost =
            elements.iter().find(|((key, index, id), _)| !self.has(&lists[*key], *index, *id));
        if let Some(((.., id), host)) = lost.filter(|_| is_lossless) {
            self.fail("P22: lost", format!("n{host} delivered write {id}, which is lost"));
        }
        let mut epochs = self.epochs.iter();
        let is_any_lost =
            epochs.any(|(epoch, it)| it.written > Survivor::last_of(survivors, *epoch));
        if let Some(text) = reported_loss.filter(|_| is_strict || !is_any_lost) {
            self.fail("P22: restart", format!("{text}, but no committed record may be lost"));
        }
        if let Some(text) = uncommitted {
            self.fail("P22: uncommitted", text);
        }
    }
}
