//! A node starts its threads with `trefoil_replica::threads`, so that none can die unnoticed.
//!
//! Tests are exempt, and so is the builder of a scoped thread.

use super::Violation;
use super::source::Source;

const CRATES: [&str; 7] = ["admin", "backup", "migrate", "server", "sql", "transport", "websocket"];

/// Reports each line that starts a thread in another way.
pub(super) fn check(source: &Source) -> Vec<Violation> {
    if !source.package().strip_prefix("crates/").is_some_and(|name| CRATES.contains(&name)) {
        return Vec::new();
    }
    let is_scoped = source.text.contains("spawn_scoped");
    let message = "this thread could die unnoticed: use trefoil_replica::threads::spawn";
    source
        .code_outside_tests()
        .filter(|(_, code)| {
            code.contains("thread::spawn") || code.contains("thread::Builder") && !is_scoped
        })
        .map(|(line, _)| Violation::new(&source.path, line, message))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unguarded_threads_are_reported_in_the_crates_of_a_node() {
        let text = "thread::spawn(a);\nthread::Builder::new().spawn(a);\nthreads::spawn(n, a);";
        for (folder, expected) in [("server/src", 2), ("server/tests", 0), ("cli/src", 0)] {
            let source = Source::new(&format!("crates/{folder}/a.rs"), text);
            assert_eq!(check(&source).len(), expected, "{folder}");
        }
    }
}
