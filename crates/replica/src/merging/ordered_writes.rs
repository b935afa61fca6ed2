//! The settings under which the policy `ordered-writes all` works. Under others it is refused,
//! and the default, `auto`, means `conditional`.

use trefoil_replication::leaderless::majority;

/// The name of the policy.
pub const NAME: &str = "ordered-writes";

/// The default. A manifest omits it.
pub(crate) const AUTO: &str = "auto";

/// The parameters that [`check`] reads.
pub(crate) const PARAMETERS: [&str; 4] = [NAME, "r", "w", "sloppy"];

/// Checks a combination of settings. `value` returns a parameter's text in lower case, and
/// `replicas` is the number of replicas of a key, or `None` in single-leader mode.
pub(crate) fn check(replicas: Option<usize>, value: impl Fn(&str) -> String) -> Result<(), String> {
    if value(NAME) != "all" {
        return Ok(());
    }
    let Some(replicas) = replicas else {
        return Err(format!("{NAME} all needs leaderless mode; a single leader orders all writes"));
    };
    let is_enough = |name: &&str| match value(name).as_str() {
        "quorum" | "all" | "no" => true,
        text => text.parse().is_ok_and(|count: usize| count >= majority(replicas).max(2)),
    };
    match ["r", "w", "sloppy"].into_iter().find(|name| !is_enough(name)) {
        None => Ok(()),
        Some(name) => Err(format!(
            "{NAME} all needs majorities for r and w, and sloppy no, but {name} would be {:.32}; \
             set {NAME} to {AUTO}, or {name} to {}",
            value(name).escape_default().to_string(),
            if name == "sloppy" { "no" } else { "quorum" },
        )),
    }
}
