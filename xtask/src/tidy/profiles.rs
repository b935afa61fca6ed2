//! The `dist` profile optimizes every crate, although it inherits the exceptions of `release`.
//!
//! The `dev` profile optimizes every dependency of `trefoil-node`. Our crates would otherwise reuse
//! that dependency's unoptimized generic code, which slows all tests down.

use anyhow::Result;
use toml::{Table, Value};

use super::Violation;

/// Checks the text of the workspace's manifest. Each dependency is a line of `cargo tree`.
pub(super) fn check<'a>(
    manifest: &str,
    node_dependencies: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<Violation>> {
    let manifest: Table = manifest.parse()?;
    let packages = |profile: &str| manifest.get("profile")?.get(profile)?.get("package");
    let require = |profile: &str, name: &str, level: u8| {
        let message = format!("add `{name}.opt-level = {level}` to [profile.{profile}.package]");
        let entry = packages(profile).and_then(|packages| packages.get(name));
        entry.is_none().then(|| Violation::new("Cargo.toml", 1, message))
    };
    let exceptions =
        packages("release").and_then(Value::as_table).into_iter().flat_map(Table::keys);
    let dist = exceptions.filter_map(|name| require("dist", name, 3));
    let dev =
        node_dependencies.into_iter().filter_map(|it| require("dev", it.split(' ').next()?, 1));
    Ok(dist.chain(dev).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_exception_that_dist_would_inherit_is_reported() {
        let manifest = "[profile.release.package]\na.opt-level = 0\nb.opt-level = 1\n\
                        [profile.dist.package]\na.opt-level = 3";
        let violations = super::check(manifest, []).unwrap();
        assert!(matches!(&violations[..], [only] if only.message.contains("`b.opt-level")));
    }

    #[test]
    fn an_unoptimized_dependency_of_the_node_is_reported() {
        let manifest = "[profile.dev.package]\na.opt-level = 1";
        let violations = super::check(manifest, ["a v1 []", "b v1 [std]"]).unwrap();
        assert!(matches!(&violations[..], [only] if only.message.contains("`b.opt-level = 1")));
    }
}
