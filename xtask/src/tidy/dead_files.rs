//! Checks that every `.rs` file is compiled: another file declares it, or it is a target's root.

use super::Violation;
use super::source::{Source, declared_module, is_root_folder, module_folder};

/// Reports the files that are never compiled.
pub(super) fn check(sources: &[Source]) -> Vec<Violation> {
    let lines =
        sources.iter().flat_map(|source| source.text.lines().map(move |line| (source, line)));
    let inclusions: Vec<(&Source, &str)> =
        lines.filter(|(_, line)| line.contains("#[path") || line.contains("include!")).collect();
    let is_included = |file: &Source| {
        let name = file.path.rsplit('/').next().unwrap_or(&file.path);
        inclusions.iter().any(|(source, line)| source.path != file.path && line.contains(name))
    };
    sources
        .iter()
        .filter(|file| !is_included(file))
        .filter(|file| !is_root(file) && !sources.iter().any(|other| declares(other, &file.path)))
        .map(|file| Violation::new(&file.path, 1, "unused file: declare or delete it"))
        .collect()
}

fn is_root(source: &Source) -> bool {
    let inner = source.inner_path();
    let (folder, file) = source.path.rsplit_once('/').unwrap_or(("", &source.path));
    matches!(inner, "src/lib.rs" | "src/main.rs" | "build.rs")
        || is_root_folder(folder)
        || file == "main.rs" && folder.rsplit_once('/').is_some_and(|(up, _)| is_root_folder(up))
}

fn declares(parent: &Source, path: &str) -> bool {
    let folder = module_folder(&parent.path);
    let Some(inside) = path.strip_prefix(&format!("{folder}/")) else { return false };
    let name = inside.strip_suffix("/mod.rs").or_else(|| inside.strip_suffix(".rs"));
    let Some(name) = name.filter(|name| !name.contains('/')) else { return false };
    parent.code.iter().any(|line| declared_module(line) == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dead(files: &[(&str, &str)]) -> Vec<String> {
        let sources: Vec<Source> =
            files.iter().map(|(path, text)| Source::new(path, text)).collect();
        check(&sources).into_iter().map(|violation| violation.path).collect()
    }

    #[test]
    fn an_undeclared_file_is_dead() {
        let files = [
            ("crates/wire/src/lib.rs", "mod resp;\n"),
            ("crates/wire/src/resp/mod.rs", "mod parse;\n"),
            ("crates/wire/src/resp/parse.rs", ""),
            ("crates/wire/src/resp/left.rs", ""),
        ];
        assert_eq!(dead(&files), ["crates/wire/src/resp/left.rs"]);
    }

    #[test]
    fn a_namesake_elsewhere_does_not_keep_a_file_alive() {
        let files = [
            ("crates/wire/src/lib.rs", "mod a;\n"),
            ("crates/wire/src/a.rs", "mod b;\n"),
            ("crates/wire/src/b.rs", ""),
            ("crates/wire/src/a/b.rs", ""),
        ];
        assert_eq!(dead(&files), ["crates/wire/src/b.rs"]);
    }

    #[test]
    fn target_roots_and_their_modules_are_alive() {
        let files = [
            ("crates/wire/src/main.rs", ""),
            ("crates/wire/src/bin/tool.rs", ""),
            ("crates/wire/tests/resp_errors.rs", "mod golden;\n"),
            ("crates/wire/tests/golden/mod.rs", ""),
            ("crates/wire/tests/crash/main.rs", "mod rounds;\n"),
            ("crates/wire/tests/crash/rounds.rs", ""),
            ("crates/wire/benches/decode.rs", "#[path = \"../src/odd.rs\"]\nmod odd;\n"),
            ("crates/wire/src/odd.rs", ""),
        ];
        assert_eq!(dead(&files), Vec::<String>::new());
    }
}
