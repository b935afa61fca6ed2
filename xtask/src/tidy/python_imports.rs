//! No Python file under tests/ imports from a test file. Shared code belongs in the harness.
//!
//! Ruff cannot check this: its banned imports take no pattern, and it skips some files.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};

use super::{Violation, source};

pub(super) fn check(root: &Path) -> Result<Vec<Violation>> {
    let mut paths = BTreeSet::new();
    source::collect(root, &root.join("tests"), "py", &mut paths)?;
    let mut violations = Vec::new();
    for path in paths {
        let text = std::fs::read_to_string(root.join(&path))
            .with_context(|| format!("cannot read {path}"))?;
        violations.extend(check_file(&path, &text));
    }
    Ok(violations)
}

fn check_file(path: &str, text: &str) -> Vec<Violation> {
    let violation = |(at, line)| {
        let name = imported_test(line)?;
        let message = format!("imports {name}: move the shared code to tests/clients/harness");
        Some(Violation::new(path, at + 1, message))
    };
    text.lines().enumerate().filter_map(violation).collect()
}

/// The first name in an import statement that starts with `test_`.
fn imported_test(line: &str) -> Option<&str> {
    let code = line.split('#').next()?.trim_start();
    let is_import =
        code.starts_with("import ") || (code.starts_with("from ") && code.contains(" import "));
    code.split([' ', '.', ',', '(', ')']).find(|name| is_import && name.starts_with("test_"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_form_of_import_from_a_test_file_is_reported() {
        let text = [
            "from test_proxy import Proxy",
            "import os, test_proxy as other",
            "    from proxy.test_proxy import (",
            "from . import test_proxy",
            "from harness.clusters.proxies import Proxy  # as in test_proxy",
            "import pytest_asyncio",
            "from test_proxy.py, in a docstring",
            "def test_import(): pass",
        ];
        let violations = super::check_file("tests/clients/test_a.py", &text.join("\n"));
        assert_eq!(Vec::from_iter(violations.iter().map(|it| it.line)), [1, 2, 3, 4]);
        assert!(violations.iter().all(|it| it.message.starts_with("imports test_proxy:")));
    }
}
