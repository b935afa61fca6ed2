//! The `dist` profile optimizes every crate, although it inherits the exceptions of `release`.

use anyhow::Result;
use toml::{Table, Value};

use super::Violation;

/// Checks the text of the workspace's manifest.
pub(super) fn check(manifest: &str) -> Result<Vec<Violation>> {
    let manifest: Table = manifest.parse()?;
    let packages = |profile: &str| manifest.get("profile")?.get(profile)?.get("package");
    let require = |name: &String| {
        let message = format!("add `{name}.opt-level = 3` to [profile.dist.package]");
        let entry = packages("dist").and_then(|packages| packages.get(name));
        entry.is_none().then(|| Violation::new("Cargo.toml", 1, message))
    };
    let exceptions =
        packages("release").and_then(Value::as_table).into_iter().flat_map(Table::keys);
    Ok(exceptions.filter_map(require).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_exception_that_dist_would_inherit_is_reported() {
        let manifest = "[profile.release.package]\na.opt-level = 0\nb.opt-level = 1\n\
                        [profile.dist.package]\na.opt-level = 3";
        let violations = super::check(manifest).unwrap();
        assert!(matches!(&violations[..], [only] if only.message.contains("`b.opt-level")));
    }
}
