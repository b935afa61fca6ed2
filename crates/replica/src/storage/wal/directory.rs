//! Checks that the data directory still belongs to this node. Every repair starts with this check.
//!
//! An operator can mount, move or copy other files to where a running node has its own. Those may
//! be the only copy of their data, so the node leaves them alone, and keeps its files elsewhere.
//! A restart would not load them from there, so it also refuses writes.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Identity, NodeId};
use trefoil_log::{
    Disk, SegmentInfo, SnapshotReader, Whereabouts, check_segment_ends, list_snapshots, mirror,
    owner_of, parse_segment_name,
};

use super::LogQueue;
use crate::storage::data_dir::GENERATION;
use crate::storage::identity;
use crate::sync::lock;

/// The reason for not changing a file after [`check_directory`] has returned false.
pub(crate) const OTHERS_FILES: &str = "the data directory has another node's files";

/// The small files that no other node has with the same contents.
const IDENTIFYING_FILES: [&str; 3] = [identity::FILE, GENERATION, "manifest"];

/// The owner of the files that have taken the place of this node's.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    Node(NodeId),
    /// This node, in another run.
    OtherHistory,
}

/// Checks the directory, and publishes the result. Returns false if the node must not change any
/// file, because it could not leave the directory to another's.
pub(crate) fn check_directory<D: Disk>(log: &LogQueue, disk: &D) -> bool {
    let _one_at_a_time = lock(&log.integrity.checking);
    let mut whereabouts = disk.locate();
    let mut failure = None;
    let own = log.integrity.lock().identity;
    if let Some((own, owner)) = own.and_then(|own| Some((own, other_owner(log, disk, own)?))) {
        let text = match owner {
            Owner::Node(node) => format!("the data directory now has the files of node {node}"),
            Owner::OtherHistory => {
                "the data directory now has files from another run of this node".to_owned()
            }
        };
        match disk.withdraw(&own_files(log, disk, own, owner)) {
            Ok(()) => {
                tracing::error!("{text}; leaving them as they are");
                log.integrity.lock().on_withdrawn();
            }
            Err(error) => {
                failure = Some(format!("{text}, and this node cannot keep its own: {error}"));
            }
        }
        whereabouts = disk.locate();
    }
    let may_write = failure.is_none();
    publish(log, failure.or_else(|| describe(whereabouts)));
    may_write
}

fn describe(whereabouts: Whereabouts) -> Option<String> {
    match whereabouts {
        Whereabouts::InPlace => None,
        Whereabouts::Elsewhere => Some(
            "the data directory was moved, unmounted or hidden by a mount; this node's files are \
             in the directory that was there before"
                .into(),
        ),
        Whereabouts::Folder(folder) => Some(format!(
            "other files have replaced this node's in the data directory; it keeps its own in \
             {folder}"
        )),
        Whereabouts::Deleted(error) => Some(format!(
            "the data directory was deleted and cannot be created ({error}); this node's data is \
             only in memory"
        )),
    }
}

fn publish(log: &LogQueue, displaced: Option<String>) {
    let mut state = log.integrity.lock();
    if state.displaced == displaced {
        return;
    }
    match &displaced {
        Some(text) => tracing::error!("writes are refused: {text}"),
        None => tracing::info!("the data directory has this node's files again"),
    }
    log.integrity.is_displaced.store(displaced.is_some(), Relaxed);
    state.displaced = displaced;
    drop(state);
    log.ring();
}

/// A flipped bit can change an id or a number too, so a checksum must confirm each finding. Any
/// file can be the first to arrive in a slow copy.
fn other_owner<D: Disk>(log: &LogQueue, disk: &D, own: Identity) -> Option<Owner> {
    let verified = |name| mirror::replacement(disk, name).filter(|it| it.1).map(|it| it.0);
    let named = verified(identity::FILE).and_then(|bytes| identity::parse(&bytes));
    let signed = unexpected_files(log, disk).into_iter().filter_map(|name| owner_of(disk, &name));
    match named.into_iter().chain(signed).find(|it| it.node != own.node) {
        Some(other) => Some(Owner::Node(other.node)),
        // Nothing proves that the files of another start are only an older copy.
        None => verified(GENERATION).map(|_| Owner::OtherHistory),
    }
}

/// All files but the segments that seem to be in order, and the snapshots that recovery has passed
/// over. The node has started beside those, so they are only damage.
fn unexpected_files<D: Disk>(log: &LogQueue, disk: &D) -> Vec<String> {
    let (mut names, layout) = (disk.list().unwrap_or_default(), log.changes_hold.layout());
    let state = log.integrity.lock();
    let is_in_log = |name: &String| {
        parse_segment_name(name).is_some_and(|first| {
            layout.segments.binary_search_by_key(&first, |it| it.first_seq).is_ok()
        })
    };
    let is_passed_over = |name: &String| {
        let is_in_use = state.snapshot.as_ref().is_some_and(|(it, _)| it == name);
        let is_older = state.loaded.contains(name) && parse_segment_name(name).is_none();
        !is_in_use && (is_older || state.rejected.contains(name))
    };
    names.retain(|it| !is_passed_over(it) && (!is_in_log(it) || state.damaged.contains_key(it)));
    names
}

/// Whether the log and the snapshots are known to be the node's own, so that it may delete them.
pub(crate) fn has_only_own_files<D: Disk>(log: &LogQueue, disk: &D) -> bool {
    let Some(own) = log.integrity.lock().identity else { return false };
    let (own, names) = (own_records(log, disk, own), disk.list().unwrap_or_default());
    let snapshots = list_snapshots(disk).unwrap_or_default().into_iter().map(|it| it.name);
    let segments = names.into_iter().filter(|name| parse_segment_name(name).is_some());
    segments.chain(snapshots).all(|name| own.contains(&name))
}

/// The files that would spoil those of `owner`.
fn own_files<D: Disk>(log: &LogQueue, disk: &D, own: Identity, owner: Owner) -> Vec<String> {
    let mut names = own_records(log, disk, own);
    match owner {
        // A start would restore these from their copies.
        Owner::Node(_) => {
            names.extend(IDENTIFYING_FILES.iter().flat_map(|name| mirror::unchanged(disk, name)));
        }
        // It may share the files that this process has loaded.
        Owner::OtherHistory => names.retain(|name| !log.integrity.lock().loaded.contains(name)),
    }
    names
}

/// The segments and snapshots that are as this node has left them.
fn own_records<D: Disk>(log: &LogQueue, disk: &D, own: Identity) -> Vec<String> {
    let segments = written_segments(log).into_iter().filter(|(info, is_sealed)| {
        let file = disk.open(&info.name());
        file.is_ok_and(|file| check_segment_ends(&file, own, info, *is_sealed).is_ok())
    });
    let snapshots = list_snapshots(disk).unwrap_or_default().into_iter().filter(|it| {
        SnapshotReader::open(disk, &it.name)
            .is_ok_and(|file| log.integrity.lock().is_own_snapshot(&it.name, file.header()))
    });
    segments.map(|(info, _)| info.name()).chain(snapshots.map(|it| it.name)).collect()
}

/// The segments up to the last frame that is completely written, and whether each is sealed.
pub(crate) fn written_segments(log: &LogQueue) -> Vec<(SegmentInfo, bool)> {
    let Some(end) = log.written_end() else { return Vec::new() };
    let layout = log.changes_hold.layout();
    // Either view of the log can be the older one.
    let current = layout.segments.last().map_or(end.segment, |it| it.first_seq.min(end.segment));
    let written = |mut info: SegmentInfo| {
        if info.first_seq == end.segment {
            (info.last_seq, info.last_tag, info.bytes) = (end.seq, end.tag, end.bytes);
        }
        let is_sealed = info.first_seq < current;
        (info, is_sealed)
    };
    layout.segments.iter().filter(|it| it.first_seq <= end.seq).cloned().map(written).collect()
}
