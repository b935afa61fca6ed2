//! Propagates configuration changes to the components that cache them.

use std::sync::PoisonError;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::{ConfigError, POLICIES, event_classes};
use trefoil_store::Compact;

use crate::replica::Replica;

impl Replica {
    /// Changes parameters at run time: all of them, or none.
    pub fn set_config(&self, pairs: &[(&[u8], &[u8])]) -> Result<(), ConfigError> {
        let ceiling = self.settings.maxclients_ceiling.load(Relaxed);
        let clients = pairs.iter().filter(|(name, _)| name.eq_ignore_ascii_case(b"maxclients"));
        let mut counts = clients.filter_map(|(_, text)| str::from_utf8(text).ok()?.parse().ok());
        if ceiling > 0 && counts.any(|count: u32| u64::from(count) > ceiling) {
            let reason = format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {ceiling}"
            );
            return Err(ConfigError::Refused { name: "maxclients".into(), reason });
        }
        trefoil_config::set(&self.settings, pairs)?;
        self.reconfigure();
        Ok(())
    }

    /// Recomputes the duration above which a command is reported to SLOWLOG, LATENCY or MONITOR.
    pub fn decide_notice(&self) {
        self.host.with_monitors(&|is_empty| {
            self.timing.set_report_threshold_ns(if is_empty {
                self.settings.timing.limit_ns()
            } else {
                0
            });
        });
    }

    /// Updates the components that cache configuration values. Harmless if nothing changed.
    pub(super) fn reconfigure(&self) {
        let fsync = self.settings.fsync();
        if self.log.fsync() != fsync {
            self.log.set_fsync(fsync);
        }
        *self.snapshots.save_points.write().unwrap_or_else(PoisonError::into_inner) =
            self.settings.save_points();
        let access = self.keyspace.access_mode();
        let factor = self.settings.lfu_log_factor.load(Relaxed);
        let decay = self.settings.lfu_decay_minutes.load(Relaxed);
        access.set_lfu_parameters(saturating_u32(factor), saturating_u32(decay));
        let text = self.settings.notify_text.read().unwrap_or_else(PoisonError::into_inner).clone();
        let flags = event_classes::classes(&text).unwrap_or(0);
        self.settings.notify.store(flags, Relaxed);
        self.notifier.set_own_flags(flags);
        let limits = |[len, element]: &[AtomicU64; 2]| Compact {
            len_max: len.load(Relaxed),
            element_len_max: usize::try_from(element.load(Relaxed)).unwrap_or(usize::MAX),
        };
        let (settings, encodings) = (&self.settings.encodings, self.keyspace.encodings());
        encodings.set_hash(limits(&settings.hash));
        encodings.set_set(limits(&settings.set), settings.intset_entries.load(Relaxed));
        encodings.set_sorted_set(limits(&settings.sorted_set));
        encodings.set_sparse_len_max(settings.hll_sparse_bytes.load(Relaxed));
        encodings.set_stream_idmp_seconds(settings.stream_idmp_seconds.load(Relaxed));
        encodings.set_stream_trim_batch(settings.stream_node_entries.load(Relaxed));
        encodings.set_list(settings.list.load(Relaxed).cast_signed());
        self.keyspace.set_data_limit(self.settings.maxmemory.load(Relaxed), self.settings.evicts());
        let policy = usize::from(self.settings.maxmemory_policy.load(Relaxed));
        let lfu = POLICIES.get(policy).is_some_and(|policy| policy.ends_with("-lfu"));
        match (lfu, access.is_lfu()) {
            (true, false) => access.set_lfu(),
            (false, true) => access.set_lru(),
            _ => {}
        }
        self.timing.set_threshold_ms(self.settings.timing.latency_from_ms.load(Relaxed));
        self.decide_notice();
        self.topology.on_settings(&self.settings);
        self.merging.on_settings(self);
        self.replication.ask_to_reconfigure();
        self.host.wake_peers();
    }
}

fn saturating_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
