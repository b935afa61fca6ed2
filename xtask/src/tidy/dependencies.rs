//! Checks the dependencies between crates, and that the crates below `node` use no runtime, thread
//! or wall clock.
//!
//! A crate may depend only on lower layers, which keeps I/O out of the core crates. Development
//! dependencies are exempt, so that tests can use higher layers.

use std::path::Path;

use anyhow::{Context, Result};

use super::Violation;
use super::source::{Source, has_word};

/// Each crate, and the crates that it may depend on, without the `trefoil-` prefix. `*` allows any.
/// A new crate needs a row.
const ALLOWED: &[(&str, &str)] = &[
    ("crates/check", ""),
    ("crates/clock", ""),
    ("crates/platform", ""),
    ("crates/wire", "clock"),
    ("crates/store", "clock json"),
    ("crates/log", "clock platform"),
    ("crates/replication", "clock store wire"),
    ("crates/consensus", "clock"),
    ("crates/cluster", "clock consensus replication wire"),
    ("crates/gossip", "clock"),
    ("crates/document", ""),
    ("crates/json", ""),
    ("crates/memcache", ""),
    ("crates/membership", "clock cluster consensus gossip"),
    ("crates/commands", "clock document json memcache store wire"),
    ("crates/script", "wire"),
    ("crates/config", "clock commands log replication store wire"),
    ("crates/telemetry", "commands store wire"),
    (
        "crates/replica",
        "clock cluster commands config gossip log membership platform replication script store telemetry wire",
    ),
    (
        "crates/node",
        "clock cluster commands config gossip log replica replication script status store telemetry wire",
    ),
    (
        "crates/admin",
        "clock cluster commands config gossip log membership memcache node platform replica replication script status store telemetry websocket wire",
    ),
    ("crates/websocket", "config document node replica wire"),
    ("crates/status", "clock replica replication wire"),
    ("crates/backup", "clock cluster commands config log membership replica store"),
    ("crates/migrate", "clock commands config log replica script store wire"),
    ("crates/cli", "*"),
    ("crates/sql", "clock config replica replication status transport"),
    ("crates/bench", "platform"),
    ("crates/transport", "clock cluster config memcache node platform replica wire"),
    ("crates/server", "*"),
    ("crates/sim", "*"),
    ("crates/lab", "check gossip platform"),
    ("crates/workspace-hack", ""),
    ("xtask", ""),
];

/// The deterministic crates, whose behavior depends only on their inputs.
const PURE: [&str; 14] = [
    "crates/json",
    "crates/document",
    "crates/membership",
    "crates/memcache",
    "crates/script",
    "crates/check",
    "crates/clock",
    "crates/cluster",
    "crates/gossip",
    "crates/wire",
    "crates/store",
    "crates/commands",
    "crates/log",
    "crates/replication",
];

/// Runtimes and wall clocks. A deterministic crate gets time and I/O from its caller instead.
const EFFECTS: [&str; 4] = ["tokio", "mio", "SystemTime", "Instant"];

/// A crate's Cargo.toml.
pub(super) struct Manifest {
    pub(super) folder: String,
    pub(super) text: String,
}

/// Reads the manifests of all crates.
pub(super) fn load(root: &Path) -> Result<Vec<Manifest>> {
    let mut folders = vec!["xtask".to_owned()];
    for entry in std::fs::read_dir(root.join("crates")).context("cannot list crates/")? {
        folders.push(format!("crates/{}", entry?.file_name().to_string_lossy()));
    }
    let mut manifests = Vec::new();
    for folder in folders {
        let path = root.join(&folder).join("Cargo.toml");
        if path.is_file() {
            let text = std::fs::read_to_string(&path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            manifests.push(Manifest { folder, text });
        }
    }
    Ok(manifests)
}

/// Checks each crate's dependencies against the allowed ones.
pub(super) fn check(manifests: &[Manifest]) -> Vec<Violation> {
    manifests.iter().flat_map(check_manifest).collect()
}

fn check_manifest(manifest: &Manifest) -> Vec<Violation> {
    let path = format!("{}/Cargo.toml", manifest.folder);
    let row = ALLOWED.iter().find(|(folder, _)| *folder == manifest.folder);
    let Some((folder, allowed)) = row else {
        let message = "no row for this crate in xtask/src/tidy/dependencies.rs: add one";
        return vec![Violation::new(&path, 1, message)];
    };
    let table: toml::Table = match manifest.text.parse() {
        Ok(table) => table,
        Err(error) => return vec![Violation::new(&path, 1, format!("not TOML: {error}"))],
    };
    let mut violations = Vec::new();
    for name in dependencies(&table) {
        let line = line_of(&manifest.text, &name);
        if let Some(ours) = name.strip_prefix("trefoil-")
            && ours != "workspace-hack"
            && !allowed.split(' ').any(|name| name == ours || name == "*")
        {
            let message = format!("{folder} must not depend on {name}: see tidy/dependencies.rs");
            violations.push(Violation::new(&path, line, message));
        }
        if PURE.contains(folder) && EFFECTS.contains(&name.as_str()) {
            let message = format!("{folder} is deterministic and must not use {name}");
            violations.push(Violation::new(&path, line, message));
        }
    }
    violations
}

/// Names of normal and build dependencies, for all platforms.
fn dependencies(table: &toml::Table) -> Vec<String> {
    let mut places = vec![table];
    if let Some(targets) = table.get("target").and_then(toml::Value::as_table) {
        places.extend(targets.values().filter_map(toml::Value::as_table));
    }
    let mut names = Vec::new();
    for place in places {
        for section in ["dependencies", "build-dependencies"] {
            let Some(listed) = place.get(section).and_then(toml::Value::as_table) else { continue };
            for (key, value) in listed {
                let package = value.get("package").and_then(toml::Value::as_str);
                names.push(package.unwrap_or(key).to_owned());
            }
        }
    }
    names
}

fn line_of(text: &str, name: &str) -> usize {
    text.lines().position(|line| line.contains(name)).map_or(1, |at| at + 1)
}

/// Checks that a file in a crate below `node` uses no runtime, thread or wall clock.
pub(super) fn check_effects(source: &Source) -> Vec<Violation> {
    if !PURE.contains(&source.package()) {
        return Vec::new();
    }
    let threads = |line: &str| has_word(line, &["thread"]) && line.contains("thread::");
    source
        .code_outside_tests()
        .filter(|(_, line)| {
            has_word(line, &EFFECTS) || threads(line) || line.contains("std::thread")
        })
        .map(|(line, _)| {
            let message = "a deterministic crate may not use runtimes, threads or wall clocks";
            Violation::new(&source.path, line, message)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(folder: &str, text: &str) -> Vec<Violation> {
        check(&[Manifest { folder: folder.to_owned(), text: text.to_owned() }])
    }

    #[test]
    fn a_dependency_on_a_higher_layer_is_caught() {
        let text = "[dependencies]\ntrefoil-clock.workspace = true\ntrefoil-log.workspace = true\n";
        let found = violations("crates/store", text);
        assert_eq!((found.len(), found[0].line), (1, 3));
        assert!(found[0].message.contains("trefoil-log"));
        assert_eq!(violations("crates/node", text), []);
    }

    #[test]
    fn a_renamed_or_platform_dependency_is_caught() {
        let renamed = "[dependencies]\nl = { package = \"trefoil-log\", path = \"../log\" }\n";
        assert_eq!(violations("crates/store", renamed).len(), 1);
        let platform = "[target.'cfg(unix)'.dependencies]\ntrefoil-log = \"1\"\n";
        assert_eq!(violations("crates/store", platform).len(), 1);
    }

    #[test]
    fn development_dependencies_are_free() {
        let text = "[dev-dependencies]\ntrefoil-log.workspace = true\n";
        assert_eq!(violations("crates/store", text), []);
    }

    #[test]
    fn a_crate_without_a_row_is_caught() {
        assert!(violations("crates/extra", "")[0].message.contains("no row"));
    }

    #[test]
    fn a_runtime_below_node_is_caught_in_manifest_and_code() {
        assert_eq!(violations("crates/log", "[dependencies]\nmio.workspace = true\n").len(), 1);
        for code in ["use std::thread;", "thread::sleep(a);", "Instant::now()", "tokio::spawn(a)"] {
            let source = Source::new("crates/log/src/a.rs", &format!("//! A.\n{code}\n"));
            assert_eq!(check_effects(&source).len(), 1, "{code}");
        }
        let upstairs = Source::new("crates/node/src/a.rs", "use std::time::Instant;\n");
        assert_eq!(check_effects(&upstairs), []);
        let prose = Source::new("crates/log/src/a.rs", "// Instant and tokio are not used.\n");
        assert_eq!(check_effects(&prose), []);
    }
}
