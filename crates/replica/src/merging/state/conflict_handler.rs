//! Connects Lua conflict handlers to the store, and reports their failures.
//!
//! [`trefoil_script::conflict`] runs them. When a handler fails, the latest value is shown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use trefoil_config::map_history::MapHistory;
use trefoil_config::region_map::RegionMap;
use trefoil_script::conflict::{self, Conflict, Sibling};
use trefoil_store::crdt::{Resolver, Siblings};

/// Bytes of a key or of an error message that are logged.
const LOGGED_LEN_MAX: usize = 200;

/// Process-wide, because handlers already run during recovery, before the node exists.
static FAILURES: AtomicU64 = AtomicU64::new(0);

/// The number of handler runs that have failed since the process started.
pub fn handler_failures() -> u64 {
    FAILURES.load(Relaxed)
}

struct Handler {
    source: Vec<u8>,
    /// Provides the names of the regions.
    maps: MapHistory,
    failures: AtomicU64,
}

impl Handler {
    fn new(source: &[u8], maps: &MapHistory) -> Handler {
        Handler { source: source.into(), maps: maps.clone(), failures: AtomicU64::new(0) }
    }

    /// Counts a failure. After the first ten, only every power of two is logged.
    fn report(&self, key: &[u8], error: &str) {
        FAILURES.fetch_add(1, Relaxed);
        let count = self.failures.fetch_add(1, Relaxed) + 1;
        if count <= 10 || count.is_power_of_two() {
            let key = key[..key.len().min(LOGGED_LEN_MAX)].escape_ascii();
            let error = &error[..error.floor_char_boundary(LOGGED_LEN_MAX)];
            tracing::warn!(
                "the conflict handler failed on key \"{key}\" (failure {count}): {error:?}. \
                 The latest write is shown; fix the handler with CONFLICT HANDLER SET"
            );
        }
    }
}

impl Resolver for Handler {
    fn decide(&self, input: &Siblings<'_>) -> Option<Vec<u8>> {
        let siblings = input.writes.iter().map(|write| Sibling {
            value: &write.value,
            region: self.maps.current().name(write.dot.origin.region()),
            time_ms: write.dot.stamp.millis(),
        });
        let siblings: Vec<_> = siblings.collect();
        let conflict = Conflict { key: input.key, field: input.name, siblings: &siblings };
        conflict::resolve(&self.source, &conflict)
            .inspect_err(|error| self.report(input.key, error))
            .unwrap_or_default()
    }
}

/// Makes handlers that know these regions.
pub fn handlers(map: &RegionMap) -> trefoil_store::crdt::Compile {
    handlers_of(MapHistory::new(map.clone()))
}

/// Like [`handlers`], for a node whose map may gain members.
pub fn handlers_of(maps: MapHistory) -> trefoil_store::crdt::Compile {
    Box::new(move |source| Arc::new(Handler::new(source, &maps)))
}

/// Returns the compiler's message, on one line, if `source` is not a valid handler.
pub fn check(source: &[u8]) -> Result<(), String> {
    conflict::check(source)
        .map_err(|error| format!("syntax error: {}", error.replace(['\r', '\n'], " ")))
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Dot, Hlc, Origin};
    use trefoil_store::crdt::Write;

    use super::*;

    fn decide(source: &str) -> Option<String> {
        let map = RegionMap::named(&["us", "eu"]);
        let write = |value: &str, at: u64, origin| {
            let dot = Dot { stamp: Hlc::from_millis(at), origin: Origin(origin) };
            Write::new(dot, value.as_bytes().into())
        };
        let writes = [write("7", 10, 1), write("5", 20, 0)];
        let siblings = Siblings { key: b"k", name: b"f", writes: &writes };
        let decided = Handler::new(source.as_bytes(), &MapHistory::new(map)).decide(&siblings);
        decided.map(|value| String::from_utf8(value).expect("a text"))
    }

    #[test]
    fn a_handler_gets_all_versions_and_returns_one_value() {
        assert_eq!(decide("return siblings[1].value").as_deref(), Some("7"));
        assert_eq!(
            decide("return siblings[#siblings].region .. siblings[1].region"),
            Some("useu".into())
        );
        assert_eq!(decide("return siblings[2].time - siblings[1].time").as_deref(), Some("10"));
        assert_eq!(decide("return key .. field").as_deref(), Some("kf"));
        let largest = "local most = 0
            for _, one in ipairs(siblings) do most = math.max(most, tonumber(one.value)) end
            return most";
        assert_eq!(decide(largest).as_deref(), Some("7"));
    }

    #[test]
    fn nondeterministic_functions_are_unavailable() {
        for name in [
            "os",
            "io",
            "pairs",
            "next",
            "math.random",
            "load",
            "loadstring",
            "collectgarbage",
            "debug",
            "jit",
            "require",
            "setmetatable",
            "getmetatable",
            "string.dump",
            "string.gsub",
            "string.find",
            "table.foreach",
            "pcall",
            "print",
            "_G",
            "rawget",
            "newproxy",
            "math.sin",
        ] {
            assert_eq!(decide(&format!("return type({name})")).as_deref(), Some("nil"), "{name}");
        }
        assert_eq!(decide("return tostring({})"), None);
        assert_eq!(decide("return string.format('%s', siblings)"), None);
        assert_eq!(decide("n = (n or 0) + 1 return n").as_deref(), Some("1"), "nothing is kept");
        assert_eq!(decide("return ('x'):rep(3)").as_deref(), Some("xxx"));
        assert_eq!(decide("return ('%d%% of %s'):format(5, 'x')").as_deref(), Some("5% of x"));
        for format in ["%p", "%5p", "%%%p", "%-08.3p"] {
            assert_eq!(decide(&format!("return string.format('{format}', 'x')")), None, "{format}");
        }
    }

    #[test]
    fn a_handler_that_fails_or_exceeds_its_limits_decides_nothing() {
        for source in [
            "error('no')",
            "return",
            "return {}",
            "while true do end",
            "local t = 'x' while true do t = t .. t end",
            "return nothing.at.all",
            "for i = 1, 1e9 do end",
        ] {
            assert_eq!(decide(source), None, "{source}");
        }
        assert!(check(b"return 1").is_ok());
        assert!(check(b"return return").is_err_and(|why| why.contains("handler:1")));
        assert!(check(b"\x1bLJ\x02").is_err(), "no compiled code");
    }
}
