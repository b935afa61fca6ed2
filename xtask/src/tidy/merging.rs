//! The state of the merging modes stays inside the `merging` folders.
//!
//! The compiler keeps private fields in. This rule keeps the fields of `Merging` private, and keeps
//! its lock-free view of the quorums to the code of those modes. Everything else uses operations
//! that also work in single-leader mode. Tests and the simulator are exempt.

use super::Violation;
use super::source::{Source, has_word, item_end};

const STATE: &str = "crates/replica/src/merging/state/mod.rs";

/// Reports each field that is visible outside the folder, and each use of the view outside one.
pub(super) fn check(source: &Source) -> Vec<Violation> {
    if source.path == STATE {
        return visible_fields(source);
    }
    if source.path.contains("/merging/") || source.package() == "crates/sim" {
        return Vec::new();
    }
    let message =
        "this reads the merging state: move it to a `merging` folder, or use an operation";
    source
        .code_outside_tests()
        .filter(|(_, code)| has_word(code, &["quorum_marks"]))
        .map(|(line, _)| Violation::new(&source.path, line, message))
        .collect()
}

fn visible_fields(source: &Source) -> Vec<Violation> {
    let Some(start) = source.code.iter().position(|it| it == "pub struct Merging {") else {
        return vec![Violation::new(STATE, 1, "`Merging` has moved: update tidy's rule for it")];
    };
    let is_visible = |field: &str| field.starts_with("pub") && !field.starts_with("pub(super) ");
    (start + 1..item_end(&source.code, start))
        .filter(|at| is_visible(source.code[*at].trim_start()))
        .map(|at| Violation::new(STATE, at + 1, "a field of `Merging` is at most `pub(super)`"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quorums_are_read_only_in_merging_folders() {
        let text =
            "let served = replica.merging.quorum_marks().served();\nreplica.merging.served();";
        for (folder, expected) in [("node/src", 1), ("node/src/merging", 0), ("sim/src", 0)] {
            let source = Source::new(&format!("crates/{folder}/a.rs"), text);
            assert_eq!(check(&source).len(), expected, "{folder}");
        }
    }

    #[test]
    fn a_field_that_is_visible_outside_the_folder_is_reported() {
        let text = "pub struct Merging {\n    a: A,\n    pub(super) b: B,\n    pub(crate) c: C,\n    \
            pub d: D,\n}\npub struct Endpoint {\n    pub port: u16,\n}";
        let lines = check(&Source::new(STATE, text)).into_iter().map(|it| it.line);
        assert_eq!(Vec::from_iter(lines), [4, 5]);
    }
}
