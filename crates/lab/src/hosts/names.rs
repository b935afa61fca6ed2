//! Names network namespaces after the process that owns them, and finds the stale ones.

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context, Result};

/// The directory in which `ip netns` keeps named namespaces.
pub(super) const FOLDER: &str = "/run/netns";
const PREFIX: &str = "trefoil-";

/// The names of one process's namespaces.
#[derive(Clone, Copy)]
pub(super) struct Names {
    pid: u32,
}

impl Names {
    pub(super) fn ours() -> Names {
        Names { pid: std::process::id() }
    }

    pub(super) fn router(&self) -> String {
        format!("{PREFIX}{}-router", self.pid)
    }

    pub(super) fn host(&self, host: usize) -> String {
        format!("{PREFIX}{}-{host}", self.pid)
    }
}

/// Lists all named namespaces.
pub(super) fn existing() -> Result<Vec<String>> {
    let entries = match fs::read_dir(FOLDER) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot list {FOLDER}"))?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Returns the namespaces of earlier runs that died without removing them. A name with this
/// process's own id comes from an earlier process that had the same id.
pub(super) fn left_behind(names: &[String], is_alive: impl Fn(u32) -> bool) -> Vec<String> {
    let is_stale = |name: &&String| {
        let rest = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
        let pid = rest.and_then(|(pid, _)| pid.parse().ok());
        pid.is_some_and(|pid| pid == std::process::id() || !is_alive(pid))
    };
    names.iter().filter(is_stale).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resources_of_our_dead_runs_count_as_stale() {
        let names = ["trefoil-7-router", "trefoil-7-0", "trefoil-8-0", "other-7-0", "trefoil-x"];
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(left_behind(&names, |pid| pid == 8), ["trefoil-7-router", "trefoil-7-0"]);
        let ours = [Names::ours().host(3)];
        assert_eq!(left_behind(&ours, |_| true), ours);
    }
}
