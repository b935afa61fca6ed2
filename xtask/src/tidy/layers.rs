//! The top-level modules of a crate form layers: no import cycle connects them. Tests are exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::source::Source;

/// For each module, the modules that it imports, with the file and line of one import.
type Graph<'s> = BTreeMap<&'s str, BTreeMap<&'s str, (&'s str, usize)>>;

/// Reports every import that is part of a cycle.
pub(super) fn check(sources: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for files in sources.chunk_by(|a, b| a.package() == b.package()) {
        let graph = imports(files);
        for (from, targets) in &graph {
            for (to, (path, line)) in targets {
                if to != from && reaches(&graph, to, from, &mut BTreeSet::new()) {
                    let message = format!("`{from}` imports `{to}`, which depends on `{from}`");
                    violations.push(Violation::new(path, *line, message));
                }
            }
        }
    }
    violations
}

fn imports(files: &[Source]) -> Graph<'_> {
    // An item that lib.rs re-exports stands for the module that defines it.
    let mut origins = BTreeMap::new();
    for root in files.iter().filter(|file| file.inner_path() == "src/lib.rs") {
        for export in root.text.split("\npub use ").skip(1).filter_map(|it| it.split(';').next()) {
            let (module, items) = export.split_once("::").unwrap_or_default();
            origins.extend(words(items).map(|item| (item, module)));
        }
    }
    let mut graph = Graph::new();
    for file in files {
        let Some(path) = file.inner_path().strip_prefix("src/") else { continue };
        let targets = graph.entry(words(path).next().unwrap_or_default()).or_default();
        let is_top = !path.trim_end_matches("/mod.rs").contains('/');
        for (line, code) in file.code_outside_tests() {
            let siblings = code.split("super::").skip(1).filter(|_| is_top);
            for rest in code.split("crate::").skip(1).chain(siblings) {
                for name in words(rest).take(if rest.starts_with('{') { usize::MAX } else { 1 }) {
                    let module = origins.get(name).copied().unwrap_or(name);
                    targets.entry(module).or_insert((file.path.as_str(), line));
                }
            }
        }
    }
    graph
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn reaches<'s>(graph: &Graph<'s>, from: &'s str, to: &str, seen: &mut BTreeSet<&'s str>) -> bool {
    let mut next = graph.get(from).into_iter().flat_map(BTreeMap::keys);
    from == to || (seen.insert(from) && next.any(|module| reaches(graph, module, to, seen)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_is_reported_unless_only_a_test_closes_it() {
        let cases =
            [("use crate::a::A;", 3), ("use super::A;", 3), ("#[cfg(test)]\nuse crate::a;", 0)];
        for (closing, expected) in cases {
            let sources = [
                Source::new("crates/node/src/lib.rs", "mod a;\npub use a::A;"),
                Source::new("crates/node/src/a/inner.rs", "use crate::{a, b};"),
                Source::new("crates/node/src/b.rs", "fn f() { crate::c::g() }"),
                Source::new("crates/node/src/c.rs", closing),
            ];
            assert_eq!(check(&sources).len(), expected, "{closing}");
        }
    }
}
