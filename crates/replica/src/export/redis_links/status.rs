//! The measured state of the links to a source: one link, or one for each primary of a Redis
//! Cluster.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::Settings;
use trefoil_config::{POLICIES, event_classes};

/// Polls are a second apart, so a poll of this age does not yet indicate lag.
const POLL_GRACE_MS: u64 = 2_000;
const POLLS_MAX: usize = 600;

/// The activity of a link, from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum LinkPhase {
    /// Waiting for the operator, after data that cannot be applied.
    Stopped,
    /// Connecting, or waiting to retry.
    #[default]
    Connecting,
    /// Receiving and verifying an RDB.
    Downloading,
    /// Replacing the data.
    Loading,
    /// Applying commands.
    Streaming,
}

impl LinkPhase {
    /// The name in INFO and in the status.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            LinkPhase::Stopped => "stopped",
            LinkPhase::Connecting => "connecting",
            LinkPhase::Downloading => "downloading",
            LinkPhase::Loading => "loading",
            LinkPhase::Streaming => "streaming",
        }
    }
}

/// The settings of a source that applications rely on, and that a migration does not copy. Each is
/// `None` if it is unknown.
#[derive(Clone, Default, Debug)]
pub struct SourceSettings {
    /// `maxmemory`.
    pub memory_limit: Option<u64>,
    /// `maxmemory-policy`.
    pub policy: Option<String>,
    /// `notify-keyspace-events`.
    pub events: Option<String>,
}

impl SourceSettings {
    /// The ones that this node lacks, with the source's values, as arguments for CONFIG SET.
    #[must_use]
    pub fn missing_from(&self, own: &Settings) -> Option<String> {
        let own_policy = POLICIES.get(usize::from(own.maxmemory_policy.load(Relaxed))).copied();
        let policy = self.policy.as_deref();
        let is_unbounded_cache =
            policy.is_some_and(|it| it != "noeviction") && own.maxmemory.load(Relaxed) == 0;
        let limit = self.memory_limit.filter(|it| *it > 0 && is_unbounded_cache);
        let policy = policy.filter(|it| Some(*it) != own_policy);
        // CONFIG SET would refuse the letters of unsupported events.
        let mut events = self.events.clone().unwrap_or_default().into_bytes();
        events.retain(|letter| event_classes::classes(&[*letter]).is_some());
        let wanted = event_classes::classes(&events).map_or(0, event_classes::if_on);
        let mut missing = Vec::new();
        missing.extend(limit.map(|it| format!("maxmemory {it}")));
        missing.extend(policy.map(|it| format!("maxmemory-policy {}", it.escape_default())));
        if wanted & !own.notify.load(Relaxed) != 0 {
            missing.push(format!("{} {}", event_classes::PARAMETER, events.escape_ascii()));
        }
        (!missing.is_empty()).then(|| missing.join(" "))
    }
}

/// One link. Offsets count bytes of its server's replication stream, and times are Unix
/// milliseconds.
#[derive(Clone, Default, Debug)]
pub struct LinkStatus {
    /// The address of a Redis Cluster primary. Empty for any other source.
    pub primary: String,
    /// The current activity.
    pub phase: LinkPhase,
    /// The reason why the link is down.
    pub error: Option<String>,
    /// The end of the bytes received.
    pub received_offset: u64,
    /// The end of the bytes whose records are committed.
    pub committed_offset: u64,
    /// The time of the last input.
    pub received_ms: u64,
    /// The bytes of the last RDB that have arrived.
    pub sync_bytes: u64,
    /// The number of keys and commands that were left out.
    pub skipped: u64,
    /// The server's settings when the link last connected.
    pub settings: SourceSettings,
    /// The end of the stream at the last poll, unless that failed.
    source_offset: Option<u64>,
    /// The time of the last poll that succeeded.
    polled_ms: Option<u64>,
    /// The times and results of the polls that may be ahead of `committed_offset`, oldest first.
    polls: VecDeque<(u64, u64)>,
}

impl LinkStatus {
    /// The status of a new link to a primary of a Redis Cluster.
    #[must_use]
    pub fn of_primary(primary: String) -> LinkStatus {
        LinkStatus { primary, ..LinkStatus::default() }
    }

    /// Records that the link works and has reached `phase`. Earlier polls may describe another
    /// history.
    pub fn enter(&mut self, phase: LinkPhase) {
        (self.phase, self.error, self.source_offset, self.polled_ms) = (phase, None, None, None);
        self.polls.clear();
    }

    /// Records the source's offset, or that it could not be read.
    pub fn on_poll(&mut self, now_ms: u64, offset: Option<u64>) {
        self.source_offset = offset;
        self.polls.retain(|&(_, offset)| offset > self.committed_offset);
        if let Some(offset) = offset {
            self.polled_ms = Some(now_ms);
            self.polls.truncate(POLLS_MAX);
            self.polls.push_back((now_ms, offset));
        }
    }

    /// The bytes of the source's stream that are not committed, if that is known.
    #[must_use]
    pub fn lag_bytes(&self) -> Option<u64> {
        let end = self.source_offset.filter(|_| self.phase == LinkPhase::Streaming)?;
        Some(end.max(self.received_offset).saturating_sub(self.committed_offset))
    }

    /// The age of the oldest poll that is not committed. It also grows while polls fail.
    #[must_use]
    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        let polled_ms = self.polled_ms.filter(|_| self.phase == LinkPhase::Streaming)?;
        let oldest = self.polls.iter().find(|&&(_, offset)| offset > self.committed_offset);
        Some(now_ms.saturating_sub(oldest.map_or(polled_ms + POLL_GRACE_MS, |&(at_ms, _)| at_ms)))
    }
}

/// All links of the node that runs them.
#[derive(Clone, Debug)]
pub struct SourceStatus {
    /// The links. It is empty only on a shard without slots.
    pub links: Vec<LinkStatus>,
    /// The reason why the links do not cover a Redis Cluster, even if each of them works.
    pub cluster_error: Option<String>,
}

impl Default for SourceStatus {
    fn default() -> SourceStatus {
        SourceStatus { links: vec![LinkStatus::default()], cluster_error: None }
    }
}

impl SourceStatus {
    /// The phase of the worst link.
    #[must_use]
    pub fn phase(&self) -> LinkPhase {
        let cluster = self.cluster_error.as_ref().map(|_| LinkPhase::Connecting);
        self.links
            .iter()
            .map(|link| link.phase)
            .chain(cluster)
            .min()
            .unwrap_or(LinkPhase::Streaming)
    }

    /// The reason why the source is not followed completely.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        let worst = self.links.iter().filter(|link| link.error.is_some()).min_by_key(|it| it.phase);
        self.cluster_error.clone().or_else(|| match (&worst?.primary[..], worst?.error.as_ref()?) {
            ("", error) => Some(error.clone()),
            (primary, error) => Some(format!("primary {primary}: {error}")),
        })
    }

    /// The sum of a field over the links.
    pub fn total(&self, field: impl Fn(&LinkStatus) -> u64) -> u64 {
        self.links.iter().map(field).fold(0, u64::saturating_add)
    }

    /// The lag of all links together, if that of each is known.
    #[must_use]
    pub fn lag_bytes(&self) -> Option<u64> {
        let mut lags = self.links.iter().map(LinkStatus::lag_bytes);
        let total = lags.try_fold(0u64, |total, lag| Some(total.saturating_add(lag?)));
        total.filter(|_| self.cluster_error.is_none())
    }

    /// The lag of the slowest link, if that of each is known.
    #[must_use]
    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        let worst = self.links.iter().try_fold(0, |worst, it| Some(it.lag_ms(now_ms)?.max(worst)));
        worst.filter(|_| self.cluster_error.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn streaming(committed_offset: u64) -> LinkStatus {
        LinkStatus { phase: LinkPhase::Streaming, committed_offset, ..LinkStatus::default() }
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_poll_that_is_not_committed() {
        let mut link = streaming(0);
        assert_eq!((link.lag_bytes(), link.lag_ms(500)), (None, None));
        link.on_poll(1_000, Some(10));
        link.on_poll(2_000, Some(30));
        assert_eq!((link.lag_bytes(), link.lag_ms(2_500)), (Some(30), Some(1_500)));
        link.committed_offset = 10;
        assert_eq!((link.lag_bytes(), link.lag_ms(2_500)), (Some(20), Some(500)));
        link.committed_offset = 30;
        assert_eq!((link.lag_bytes(), link.lag_ms(2_500)), (Some(0), Some(0)));
        link.on_poll(9_000, None);
        assert_eq!((link.lag_bytes(), link.lag_ms(9_000)), (None, Some(5_000)));
    }

    #[test]
    fn a_cluster_is_only_as_current_as_its_worst_link() {
        let mut status =
            SourceStatus { links: vec![streaming(5), streaming(7)], cluster_error: None };
        status.links[0].on_poll(1, Some(5));
        assert_eq!(status.lag_bytes(), None);
        status.links[1].on_poll(1, Some(9));
        assert_eq!((status.phase(), status.lag_bytes()), (LinkPhase::Streaming, Some(2)));
        status.cluster_error = Some("slots are moving".into());
        assert_eq!((status.phase(), status.lag_bytes()), (LinkPhase::Connecting, None));
    }
}
