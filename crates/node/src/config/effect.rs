//! What has to be told when the configuration has changed.

use std::sync::PoisonError;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_store::Compact;

use crate::log::Fsync;
use crate::node::Node;
use crate::notify;
use crate::snapshot;

use super::registry::POLICIES;
use super::shape::SavePoint;

/// Tells the parts of the node that keep their own copy of a value. Harmless when nothing changed.
pub fn take_effect(node: &Node) {
    let fsync = match node.settings.fsync.load(Relaxed) {
        0 => Fsync::Always,
        1 => Fsync::Everysec,
        _ => Fsync::No,
    };
    if node.log.fsync() != fsync {
        node.log.set_fsync(fsync);
    }
    let points = node.settings.save_points().into_iter();
    *node.snapshots.save_points.write().unwrap_or_else(PoisonError::into_inner) = points
        .map(|SavePoint { seconds, changes }| snapshot::SavePoint { seconds, changes })
        .collect();
    let access = node.keyspace.access_mode();
    let factor = node.settings.lfu_log_factor.load(Relaxed);
    let decay = node.settings.lfu_decay_minutes.load(Relaxed);
    access.set_lfu_parameters(saturating_u32(factor), saturating_u32(decay));
    let text = node.settings.notify_text.read().unwrap_or_else(PoisonError::into_inner).clone();
    node.settings.notify.store(notify::classes(&text).unwrap_or(0), Relaxed);
    let limits = |[len, element]: &[AtomicU64; 2]| Compact {
        len_max: len.load(Relaxed),
        element_len_max: usize::try_from(element.load(Relaxed)).unwrap_or(usize::MAX),
    };
    let (settings, encodings) = (&node.settings.encodings, node.keyspace.encodings());
    encodings.set_hash(limits(&settings.hash));
    encodings.set_set(limits(&settings.set), settings.intset_entries.load(Relaxed));
    encodings.set_sorted_set(limits(&settings.sorted_set));
    encodings.set_sparse_len_max(settings.hll_sparse_bytes.load(Relaxed));
    encodings.set_stream_trim_batch(settings.stream_node_entries.load(Relaxed));
    encodings.set_list(settings.list.load(Relaxed).cast_signed());
    let policy = usize::from(node.settings.maxmemory_policy.load(Relaxed));
    let lfu = POLICIES.get(policy).is_some_and(|policy| policy.ends_with("-lfu"));
    match (lfu, access.is_lfu()) {
        (true, false) => access.set_lfu(),
        (false, true) => access.set_lru(),
        _ => {}
    }
    node.timing.set_threshold_ms(node.settings.timing.latency_from_ms.load(Relaxed));
    node.decide_notice();
    if let Some(regions) = &node.regions {
        regions.quorum.gate(node.settings.replication.write_quorum.load(Relaxed));
    }
    node.replication.ask_to_reconfigure();
    node.post.wake_peers();
}

fn saturating_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
