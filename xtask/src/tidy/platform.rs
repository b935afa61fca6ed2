//! Only `crates/platform` uses Linux-only interfaces or asks which system it is built for.
//!
//! Tests are exempt. The development tools must compile everywhere but run only on Linux, so they
//! may name its files. The release check's type check for macOS finds calls that are not listed.

use super::Violation;
use super::source::{Source, has_word};

const NAMES: &str = "libc linux target_os target_vendor Boottime DIRECT UCLEAN accept4 epoll \
    eventfd fadvise fallocate inotify memfd_create move_into_link_name_space pidfd_open prlimit \
    sched_getaffinity sched_setaffinity set_parent_process_death_signal set_tcp_user_timeout \
    timerfd_create";
/// The starts of string literals.
const PATHS: [&str; 5] = ["\"/proc/", "\"/proc\"", "\"proc/", "\"/sys/", "\"/dev/shm"];
const TOOLS: [&str; 2] = ["crates/lab", "xtask"];

/// Reports each line that belongs in the platform crate.
pub(super) fn check(source: &Source) -> Vec<Violation> {
    if source.package() == "crates/platform" {
        return Vec::new();
    }
    let (names, texts) = (Vec::from_iter(NAMES.split(' ')), Vec::from_iter(source.text.lines()));
    let paths = if TOOLS.contains(&source.package()) { &[][..] } else { &PATHS };
    let message = "this depends on the operating system: move it to crates/platform";
    source
        .code_outside_tests()
        .filter(|(line, code)| {
            has_word(code, &names) || paths.iter().any(|path| texts[line - 1].contains(path))
        })
        .map(|(line, _)| Violation::new(&source.path, line, message))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linux_interfaces_are_reported_outside_the_platform_crate_and_tests() {
        let text =
            "use std::os::linux::net;\nread(\"/proc/stat\");\nf(\"libc\"); // epoll, /proc/1";
        for (folder, expected) in
            [("log/src", 2), ("lab/src", 1), ("log/tests", 0), ("platform/src", 0)]
        {
            let source = Source::new(&format!("crates/{folder}/a.rs"), text);
            assert_eq!(check(&source).len(), expected, "{folder}");
        }
    }
}
