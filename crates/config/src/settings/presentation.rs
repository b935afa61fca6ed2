//! Settings for the kind of server that a node presents itself as.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{PoisonError, RwLock};

use super::{FollowerWrites, Settings};
use crate::version::REDIS_VERSION;

/// `emulate-topology`, `load-balanced`, `outage-errors`, `availability-zone` and
/// `reported-redis-version`.
#[derive(Default, Debug)]
pub struct PresentationSettings {
    pub(crate) emulation: AtomicU8,
    pub(crate) is_load_balanced: AtomicBool,
    pub(crate) outage_errors: AtomicU8,
    pub(crate) availability_zone: RwLock<Vec<u8>>,
    pub(crate) redis_version: RwLock<Vec<u8>>,
}

impl Settings {
    /// The zone that clients are told: `availability-zone`, or else `zone`.
    #[must_use]
    pub fn availability_zone(&self) -> Vec<u8> {
        let read = |it: &RwLock<Vec<u8>>| it.read().unwrap_or_else(PoisonError::into_inner).clone();
        let given = read(&self.presentation.availability_zone);
        if given.is_empty() { read(&self.replication.zone) } else { given }
    }
}

impl PresentationSettings {
    /// The values of `emulate-topology` and `outage-errors`.
    pub const EMULATIONS: &[&str] = &["auto", "yes", "no"];

    /// The command after which a connection sees the true role of a load-balanced node.
    pub const REVEAL_ROLE: [&str; 4] = ["CLIENT", "SETINFO", "LIB-NAME", "trefoil"];

    /// The settings with their declared defaults.
    pub(crate) fn new() -> PresentationSettings {
        let redis_version = RwLock::new(REDIS_VERSION.into());
        PresentationSettings { redis_version, ..PresentationSettings::default() }
    }

    /// The Redis version in INFO, HELLO, the metrics and Lua. It changes no behavior or format.
    #[must_use]
    pub fn redis_version(&self) -> String {
        let version = self.redis_version.read().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&version).into_owned()
    }

    /// Whether the node poses as a master without replicas to a client with this library name.
    #[must_use]
    pub fn hides_role_from(&self, library: &[u8]) -> bool {
        self.is_load_balanced.load(Relaxed) && library != Self::REVEAL_ROLE[3].as_bytes()
    }

    /// Whether clients get the errors of an outage. `None` if that depends on the client.
    #[must_use]
    pub fn reports_outages(&self) -> Option<bool> {
        Some(self.outage_errors.load(Relaxed)).filter(|word| *word != 0).map(|word| word == 1)
    }

    /// Whether the node answers Cluster and Sentinel discovery. `None` if that depends on the
    /// client.
    #[must_use]
    pub fn emulates_topology(&self) -> Option<bool> {
        match self.emulation.load(Relaxed) {
            0 => self.is_load_balanced.load(Relaxed).then_some(false),
            word => Some(word == 1),
        }
    }
}

/// Refuses `load-balanced` on a node that would not accept writes after the changes in `pairs`.
pub(crate) fn check(settings: &Settings, pairs: &[(&[u8], &[u8])]) -> Result<(), &'static str> {
    let becomes = |name: &str, value: &str| {
        let pair = pairs.iter().find(|(given, _)| given.eq_ignore_ascii_case(name.as_bytes()));
        pair.map(|(_, given)| given.eq_ignore_ascii_case(value.as_bytes()))
    };
    let is_balanced = settings.presentation.is_load_balanced.load(Relaxed);
    let forwards = settings.freshness.follower_writes() == FollowerWrites::Forward;
    if !becomes("load-balanced", "yes").unwrap_or(is_balanced) {
        Ok(())
    } else if settings.replication.is_witness() {
        Err("a witness serves no data, so it cannot have `load-balanced yes`")
    } else if becomes("follower-writes", "forward").unwrap_or(forwards) {
        Ok(())
    } else {
        Err(
            "`load-balanced yes` presents the node as writable, so it needs `follower-writes forward`",
        )
    }
}
