//! Reads from a Linux executable which glibc it needs, so that its packages are labelled correctly.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::target::OLDEST_GLIBC;
use crate::workspace::output_of;

/// The libraries that a manylinux wheel may expect, and that Debian's libc6 provides or depends on.
const SYSTEM_LIBRARIES: [&str; 8] =
    ["ld-linux", "libc.", "libdl.", "libgcc_s.", "libm.", "libpthread.", "librt.", "libutil."];

/// The minor version of glibc 2 that an executable needs, and at least [`OLDEST_GLIBC`].
pub(super) fn needed_by(binary: &Path) -> Result<u32> {
    let mut readelf = Command::new("readelf");
    readelf.args(["--dynamic", "--version-info", "--wide"]).arg(binary).env("LC_ALL", "C");
    parse(&output_of(&mut readelf)?).with_context(|| format!("cannot package {}", binary.display()))
}

fn parse(listing: &str) -> Result<u32> {
    let words_after =
        |label| listing.split(label).skip(1).filter_map(|rest| rest.split([' ', ']']).next());
    for library in words_after("Shared library: [") {
        let is_system = SYSTEM_LIBRARIES.iter().any(|name| library.starts_with(name));
        ensure!(is_system, "it needs {library}, which not every system has");
    }
    words_after("Name: GLIBC_").try_fold(OLDEST_GLIBC, |newest, version| {
        let minor = version.strip_prefix("2.").and_then(|it| it.split('.').next()?.parse().ok());
        Ok(newest.max(minor.with_context(|| format!("it needs GLIBC_{version}, of unknown age"))?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needed(library: &str, versions: &[&str]) -> Option<u32> {
        let mut lines = vec![format!(" 0x01 (NEEDED)  Shared library: [{library}]")];
        lines.extend(versions.iter().map(|it| format!("  0x70:   Name: {it}  Flags: none")));
        parse(&lines.join("\n")).ok()
    }

    #[test]
    fn the_newest_symbol_version_counts() {
        assert_eq!(needed("libc.so.6", &["GLIBC_2.2.5", "GLIBC_2.9", "GCC_4.2.0"]), Some(28));
        assert_eq!(needed("libm.so.6", &["GLIBC_2.34", "GLIBC_2.4", "GLIBC_2.29"]), Some(34));
    }

    #[test]
    fn other_libraries_and_unknown_versions_are_refused() {
        assert_eq!(needed("libcrypto.so.3", &[]), None);
        assert_eq!(needed("libc.so.6", &["GLIBC_PRIVATE"]), None);
    }
}
