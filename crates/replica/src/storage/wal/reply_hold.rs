//! Keeps the newest log after a snapshot has covered it, because a forwarding node may still ask
//! for the replies in it (ADR 50). Followers keep it too: any of them may be the next leader.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_config::settings::Settings;
use trefoil_log::SegmentInfo;

use super::backup_hold::extra_segments;
use crate::storage::data_dir::stream;

/// A search starts at a mark, which the leader renews every second.
const MARK_AGE_MS: u64 = 2_000;

/// How much recent log is kept. The default is none.
#[derive(Default)]
pub struct ReplyHold {
    seconds: AtomicU64,
    bytes_max: AtomicU64,
}

impl ReplyHold {
    /// Keeps the log for as long as a node with these settings may ask about a command.
    pub(crate) fn configure(&self, settings: &Settings) {
        let timeout_ms = settings.freshness.forward_timeout_ms.load(Relaxed);
        let hold_ms = timeout_ms
            .max(settings.freshness.link_timeout_ms())
            .saturating_add(settings.freshness.leader_wait_ms.load(Relaxed))
            .saturating_add(MARK_AGE_MS);
        self.bytes_max.store(settings.replication.max_retained_log.load(Relaxed), Relaxed);
        self.seconds.store(hold_ms.div_ceil(1_000), Relaxed);
    }

    /// Lowers `needed_after` towards `expired`. A segment is given up once the held segments after
    /// it exceed the limit.
    pub(super) fn apply<'s, I: Iterator<Item = &'s SegmentInfo>>(
        &self,
        expired: Lsn,
        needed_after: Lsn,
        segments: impl Fn() -> I,
    ) -> Lsn {
        if self.seconds.load(Relaxed) == 0 || needed_after <= expired {
            return needed_after;
        }
        let held = || extra_segments(expired, needed_after, segments());
        let mut later_bytes: u64 = held().map(|segment| segment.bytes).sum();
        let given_up = held().take_while(|segment| {
            later_bytes -= segment.bytes;
            later_bytes > self.bytes_max.load(Relaxed)
        });
        given_up.filter_map(|it| Some(it.range(stream())?.last)).fold(expired, Lsn::max)
    }
}

/// The ages of the newest records. Those that were recovered at startup count as new.
#[derive(Default)]
pub(super) struct RecordAges {
    /// Each second in which the log's end moved, with that end.
    ends: VecDeque<(u64, Lsn)>,
    expired: Lsn,
}

impl RecordAges {
    /// Notes the log's end, and returns the newest record that is too old to be held.
    pub(super) fn advance(&mut self, hold: &ReplyHold, now: Duration, end: Lsn) -> Lsn {
        let (now_s, hold_s) = (now.as_secs(), hold.seconds.load(Relaxed));
        match self.ends.back_mut() {
            Some((at_s, last)) if *at_s == now_s || *last == end => *last = end,
            _ => self.ends.push_back((now_s, end)),
        }
        let is_expired = |(at_s, _): &mut (u64, Lsn)| now_s.saturating_sub(*at_s) > hold_s;
        while let Some((_, last)) = self.ends.pop_front_if(is_expired) {
            self.expired = last;
        }
        self.expired
    }

    /// The records after `to` were removed, and new ones will take their numbers.
    pub(super) fn on_truncated(&mut self, to: Lsn) {
        self.expired = self.expired.min(to);
        self.ends.iter_mut().for_each(|(_, end)| *end = to.min(*end));
    }
}
