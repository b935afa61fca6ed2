//! The modules of a crate form layers: no import cycle connects them. Tests are exempt.
//!
//! A layer is a top-level module. In a crate that is divided into areas, it is a module of an area.
//! A feature there has state that the crate's central type holds, and a driver that takes that
//! type, so its `state` module is a layer of its own.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::source::Source;

/// The crate whose top-level folders are areas, and the one folder that holds its central type.
const DIVIDED: (&str, &str) = ("crates/replica", "replica");

/// For each layer, the layers that it imports, with the file and line of one import.
type Graph<'s> = BTreeMap<String, BTreeMap<String, (&'s str, usize)>>;

/// Reports every import that is part of a cycle.
pub(super) fn check(sources: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for files in sources.chunk_by(|a, b| a.package() == b.package()) {
        let graph = Layers::of(files).imports(files);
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

/// Maps the paths within one crate to its layers.
#[derive(Default)]
struct Layers<'s> {
    areas: BTreeSet<&'s str>,
    /// The module that defines each item which lib.rs or an area re-exports, by the item's path.
    origins: BTreeMap<Vec<&'s str>, &'s str>,
}

impl<'s> Layers<'s> {
    fn of(files: &'s [Source]) -> Layers<'s> {
        let mut layers = Layers::default();
        for file in files {
            let module = module_of(file);
            match module[..] {
                [] if file.inner_path() == "src/lib.rs" => {}
                [area] if is_area(file, area) => _ = layers.areas.insert(area),
                _ => continue,
            }
            let exports = file.text.split("\npub").filter_map(|it| it.split(';').next());
            for export in exports.map(|it| it.trim_start_matches("(crate)")) {
                let export = export.strip_prefix(" use ").and_then(|it| it.split_once("::"));
                let Some((origin, items)) = export else { continue };
                let paths = words(items).map(|item| [&module[..], &[item]].concat());
                layers.origins.extend(paths.map(|path| (path, origin)));
            }
        }
        layers
    }

    /// The layer that a path from the crate's root leads into.
    fn layer(&self, path: &[&'s str]) -> String {
        let step = |depth| self.origins.get(&path[..=depth]).copied().unwrap_or(path[depth]);
        match path {
            [] => String::new(),
            [area, feature, "state", ..] if self.areas.contains(area) => {
                format!("{area}::{feature}::state")
            }
            [area, _, ..] if self.areas.contains(area) => format!("{area}::{}", step(1)),
            _ => step(0).to_owned(),
        }
    }

    fn imports(&self, files: &'s [Source]) -> Graph<'s> {
        let mut graph = Graph::new();
        for file in files.iter().filter(|file| file.inner_path().starts_with("src/")) {
            let module = module_of(file);
            let Some((_, parent)) = module.split_last() else { continue };
            let targets = graph.entry(self.layer(&module)).or_default();
            for (line, code) in file.code_outside_tests() {
                for (keyword, base) in [("crate::", &[][..]), ("super::", parent)] {
                    for path in code.split(keyword).skip(1).flat_map(paths) {
                        let layer = self.layer(&[base, &path[..]].concat());
                        targets.entry(layer).or_insert((file.path.as_str(), line));
                    }
                }
            }
        }
        graph
    }
}

fn is_area(file: &Source, name: &str) -> bool {
    let (package, center) = DIVIDED;
    file.package() == package && name != center && file.path.ends_with("/mod.rs")
}

/// The path of a file's module, from the crate's root.
fn module_of(file: &Source) -> Vec<&str> {
    let path = file.inner_path().trim_start_matches("src/").trim_end_matches(".rs");
    path.split('/').filter(|name| !matches!(*name, "lib" | "mod")).collect()
}

/// The path that `text` starts with. One that ends in a group stands for a path to each member.
fn paths(text: &str) -> Vec<Vec<&str>> {
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let (head, rest) = text.split_at(text.find(|c| !is_in_path(c)).unwrap_or(text.len()));
    let head: Vec<&str> = words(head).collect();
    let Some(group) = rest.strip_prefix('{') else { return vec![head] };
    group.split(',').map(|member| head.iter().copied().chain(words(member)).collect()).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn reaches<'g>(
    graph: &'g Graph<'_>,
    from: &'g str,
    to: &str,
    seen: &mut BTreeSet<&'g str>,
) -> bool {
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

    #[test]
    fn the_modules_of_an_area_and_the_state_of_a_feature_are_layers() {
        let cases = [
            ("repair/scrub/state.rs", "use crate::health::Cause;", 0),
            ("repair/scrub/state.rs", "use crate::Replica;", 2),
            ("repair/scrub/state.rs", "use super::Scrubber;", 3),
            ("health/readiness.rs", "use crate::repair::{rejoin, scrub};", 0),
            ("health/cause.rs", "use crate::repair::{rejoin, scrub};", 3),
        ];
        for (file, text, expected) in cases {
            let files = [
                ("lib.rs", "mod replica;\npub use replica::Replica;"),
                ("replica/mod.rs", "use crate::repair::scrub::state::Status;"),
                ("replica/commit.rs", "use crate::health::Cause;"),
                ("health/mod.rs", "mod cause;\npub use cause::Cause;"),
                ("repair/mod.rs", "pub mod scrub;"),
                ("repair/scrub/mod.rs", "use crate::replica::Replica;"),
                (file, text),
            ];
            let sources =
                files.map(|(path, text)| Source::new(&format!("crates/replica/src/{path}"), text));
            assert_eq!(check(&sources).len(), expected, "{file}: {text}");
        }
    }
}
