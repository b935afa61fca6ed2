//! The link to a Redis source, from INFO.

use serde::{Deserialize, Serialize};

use crate::text::span;

/// A migration from Redis, as the node that runs its links reports it.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct RedisSource {
    #[serde(rename(deserialize = "source"))]
    address: String,
    /// Empty on a node that does not run the links.
    #[serde(rename(deserialize = "source_state"))]
    pub(crate) state: String,
    /// The number of links, if the source is a Redis Cluster.
    #[serde(rename(deserialize = "source_primaries"))]
    primaries: Option<u64>,
    #[serde(rename(deserialize = "source_lag_bytes"))]
    lag_bytes: Option<u64>,
    #[serde(rename(deserialize = "source_lag_ms"))]
    lag_ms: Option<u64>,
    #[serde(rename(deserialize = "source_skipped"))]
    skipped: u64,
    #[serde(rename(deserialize = "source_error"))]
    last_error: Option<String>,
    #[serde(rename(deserialize = "source_settings_missing"))]
    settings_missing: Option<String>,
    #[serde(rename(deserialize = "source_settings_unknown"))]
    settings_unknown: Option<String>,
}

impl RedisSource {
    /// One line for `trefoil status`.
    pub fn summary(&self) -> String {
        let mut text = format!("{}: {}", self.address, self.state);
        text.extend(self.primaries.map(|count| format!("; primaries: {count}")));
        match self.lag_bytes.zip(self.lag_ms) {
            Some((0, _)) => text.push_str("; lag: 0 bytes"),
            Some((bytes, ms)) => text.push_str(&format!("; lag: {bytes} bytes, {}", span(ms))),
            None => text.push_str("; lag: unknown"),
        }
        text.extend((self.skipped > 0).then(|| format!("; left out: {}", self.skipped)));
        let (missing, unknown) = (self.settings_missing.iter(), self.settings_unknown.iter());
        text.extend(missing.map(|it| format!("; set before the cutover: {it}")));
        text.extend(unknown.map(|it| format!("; compare by hand: {it}")));
        text
    }
}
