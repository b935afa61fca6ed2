//! The last answer for each host name, and the schedule of lookups. It does no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The most lookups at once. Routine ones may take half, which leaves room for names in demand.
const LOOKUPS_MAX: usize = 32;
const NAMES_MAX: usize = 4_096;
/// A name that is being dialed is looked up this often, and more often while it has no address.
const DIALED_INTERVAL_MS: u64 = 1_000;
const UNKNOWN_INTERVAL_MS: u64 = 250;
/// Other names are looked up this often, and less often if there are many.
const ROUTINE_INTERVAL_MS: u64 = 10_000;
const ROUTINE_MS_PER_NAME: u64 = 500;
/// A name without an address is forgotten after this time without use. One with an address is
/// kept, because a link may last for months before it is dialed again.
const UNUSED_MS: u64 = 60_000;

/// A failed lookup.
pub(super) struct Failure {
    pub(super) text: String,
    /// The name server has answered that the name has no address.
    pub(super) is_denial: bool,
}

#[derive(Default)]
pub(super) struct Entry {
    /// The last answer. Only another answer replaces it.
    pub(super) addresses: Vec<IpAddr>,
    /// Set if the last lookup has failed.
    pub(super) error: Option<String>,
    pub(super) created_ms: u64,
    /// When the last lookup ended.
    pub(super) finished_ms: Option<u64>,
    used_ms: u64,
    is_demanded: bool,
    is_running: bool,
}

pub(super) struct Cache {
    pub(super) entries: BTreeMap<String, Entry>,
    running: usize,
}

impl Cache {
    pub(super) const fn new() -> Cache {
        Cache { entries: BTreeMap::new(), running: 0 }
    }

    /// Adds a name to the routine lookups.
    pub(super) fn watch(&mut self, host: &str, now_ms: u64) -> &mut Entry {
        if self.entries.len() >= NAMES_MAX && !self.entries.contains_key(host) {
            let oldest = self.entries.iter().min_by_key(|(_, it)| it.used_ms);
            let oldest = oldest.map(|(host, _)| host.clone()).unwrap_or_default();
            self.entries.remove(&oldest);
        }
        let new = || Entry { created_ms: now_ms, ..Entry::default() };
        let entry = self.entries.entry(host.to_owned()).or_insert_with(new);
        entry.used_ms = now_ms;
        entry
    }

    /// Notes that a name is being dialed, and returns whether that makes a lookup due.
    pub(super) fn demand(&mut self, host: &str, now_ms: u64) -> bool {
        let entry = self.watch(host, now_ms);
        let interval_ms =
            if entry.addresses.is_empty() { UNKNOWN_INTERVAL_MS } else { DIALED_INTERVAL_MS };
        entry.is_demanded |= entry.is_due(now_ms, interval_ms);
        entry.is_demanded
    }

    /// Returns a name to look up now. The caller reports the result to [`Cache::finish`].
    pub(super) fn begin(&mut self, now_ms: u64) -> Option<String> {
        if self.running >= LOOKUPS_MAX {
            return None;
        }
        self.entries.retain(|_, it| {
            it.is_running || !it.addresses.is_empty() || now_ms < it.used_ms + UNUSED_MS
        });
        let interval_ms = ROUTINE_INTERVAL_MS.max(ROUTINE_MS_PER_NAME * self.entries.len() as u64);
        let has_room = self.running < LOOKUPS_MAX / 2;
        let is_due = |it: &Entry| it.is_demanded || (has_room && it.is_due(now_ms, interval_ms));
        let due = self.entries.iter_mut().filter(|(_, it)| is_due(it));
        let (host, entry) = due.min_by_key(|(_, it)| (!it.is_demanded, it.finished_ms))?;
        (entry.is_demanded, entry.is_running) = (false, true);
        self.running += 1;
        Some(host.clone())
    }

    /// Records a lookup's result. Returns its error if the name starts to rely on an old answer.
    pub(super) fn finish(
        &mut self,
        host: &str,
        result: Result<Vec<IpAddr>, Failure>,
        now_ms: u64,
    ) -> Option<String> {
        self.running -= 1;
        let entry = self.entries.get_mut(host)?;
        (entry.is_running, entry.finished_ms) = (false, Some(now_ms));
        let has_failed_before = entry.error.take().is_some();
        match result {
            Ok(addresses) => entry.addresses = addresses,
            Err(Failure { text, is_denial }) => {
                entry.error = Some(text);
                if is_denial {
                    entry.addresses.clear();
                }
            }
        }
        entry.error.clone().filter(|_| !has_failed_before && !entry.addresses.is_empty())
    }
}

impl Entry {
    fn is_due(&self, now_ms: u64, interval_ms: u64) -> bool {
        !self.is_running && self.finished_ms.is_none_or(|at_ms| now_ms >= at_ms + interval_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 86_400_000;

    #[test]
    fn only_an_answer_replaces_an_address() {
        let mut cache = Cache::new();
        cache.watch("db", 0);
        let mut after = |years, result| {
            assert_eq!(cache.begin(years * YEAR_MS).as_deref(), Some("db"));
            let warning = cache.finish("db", result, years * YEAR_MS);
            (cache.entries["db"].addresses.clone(), warning.is_some())
        };
        let at = |octet| vec![IpAddr::from([10, 0, 0, octet])];
        let failure = |is_denial| Err(Failure { text: "failed".into(), is_denial });
        assert_eq!(after(0, Ok(at(1))), (at(1), false));
        assert_eq!(after(1, failure(false)), (at(1), true));
        assert_eq!(after(2, failure(false)), (at(1), false));
        assert_eq!(after(3, Ok(at(2))), (at(2), false));
        assert_eq!(after(4, failure(true)), (vec![], false));
        assert!(cache.begin(5 * YEAR_MS).is_none() && cache.entries.is_empty());
    }

    #[test]
    fn a_silent_name_server_ties_up_a_bounded_number_of_lookups() {
        let mut cache = Cache::new();
        let count = |cache: &mut Cache| std::iter::from_fn(|| cache.begin(0)).count();
        for number in 0..=NAMES_MAX {
            cache.watch(&format!("member-{number}"), 0);
        }
        assert_eq!((count(&mut cache), cache.entries.len()), (LOOKUPS_MAX / 2, NAMES_MAX));
        assert!(cache.demand("new", 0));
        assert_eq!(cache.begin(0).as_deref(), Some("new"));
        assert!(!cache.demand("new", YEAR_MS), "a name has one lookup at a time");
        for number in 0..LOOKUPS_MAX {
            cache.demand(&format!("new-{number}"), 0);
        }
        assert_eq!(count(&mut cache), LOOKUPS_MAX / 2 - 1);
    }
}
