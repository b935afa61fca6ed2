//! CONFIG REWRITE: writes the current values into the configuration file.
//!
//! A rewrite preserves comments, blank lines and order, and replaces the file atomically.

use std::fs;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::loader::Loader;
use crate::place::Place;
use crate::registry::{Parameter, all, find};
use crate::settings::Settings;
use crate::syntax::{lines, parse_line, quote};

/// Why CONFIG REWRITE failed. The old file is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The server was started without a configuration file.
    #[error("The server is running without a config file")]
    NoFile,
    /// The file cannot be read or written.
    #[error("Rewriting config file: {0}: {1}")]
    Io(PathBuf, #[source] std::io::Error),
}

/// Writes the current configuration to the file that the server was started with.
pub fn rewrite(
    settings: &Settings,
    before_commit: &dyn Fn() -> io::Result<()>,
) -> Result<(), RewriteError> {
    let path = settings.config_file().ok_or(RewriteError::NoFile)?;
    replace(&path, settings, before_commit).map_err(|error| RewriteError::Io(path, error))
}

fn replace(
    path: &Path,
    settings: &Settings,
    before_commit: &dyn Fn() -> io::Result<()>,
) -> std::io::Result<()> {
    let old = match fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        other => other?,
    };
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".part");
    let unfinished = PathBuf::from(unfinished);
    let mut file =
        trefoil_log::private_file().write(true).create(true).truncate(true).open(&unfinished)?;
    if let Ok(known) = fs::metadata(path) {
        file.set_permissions(known.permissions())?;
    }
    file.write_all(&rewritten(&old, settings))?;
    file.sync_all()?;
    before_commit()?;
    fs::rename(&unfinished, path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    trefoil_log::sync_directory(dir)
}

const MARK: &str = "# Added by CONFIG REWRITE";

/// Returns the old text with the current values. Each parameter replaces its last line, or is
/// appended if it has none or an included file would override that line. A shorthand gives way to
/// the parameters that it stands for, which may have changed since.
fn rewritten(old: &[u8], settings: &Settings) -> Vec<u8> {
    // The values that apply without this file's own lines.
    let included = Settings::default();
    let (mut loader, mut last_include) = (Loader::new(&included), 0);
    let mut parsed = Vec::new();
    for (at, text) in lines(old).enumerate() {
        let line = parse_line(text).ok().flatten();
        if let Some(include) = line.as_ref().filter(|line| line.name == "include") {
            // The next start reports a file that has become unreadable.
            let _ = loader.include(&include.words[0]);
            last_include = at;
        }
        let name = String::from_utf8_lossy(text.trim_ascii()).to_ascii_lowercase();
        let name = line.map_or_else(|| name.split(' ').take(1).collect(), |line| line.name);
        let parameter = find(name.as_bytes()).filter(|it| !matches!(it.place, Place::Fixed(_)));
        parsed.push((text, name, parameter));
    }
    let is_stored = |parameter: &Parameter| !matches!(parameter.place, Place::Shorthand { .. });
    let place_of = |parameter: &Parameter| {
        let at = parsed.iter().rposition(|line| line.2.is_some_and(|it| it.name == parameter.name));
        at.filter(|&at| at > last_include || !included.is_given(parameter.name))
    };
    let line_of = |name: &str, parameter: &Parameter| {
        let reset = if name == "save" && included.is_given(name) { "save \"\"\n" } else { "" };
        let text = parameter.shape.show(&parameter.saved_value(settings));
        let value = quote(&text, parameter.takes_several_words());
        format!("{reset}{name} {value}\n").into_bytes()
    };
    let mut new = Vec::new();
    for (at, (text, name, parameter)) in parsed.iter().enumerate() {
        match parameter {
            None => new.extend([text, &b"\n"[..]].concat()),
            Some(parameter) if is_stored(parameter) && place_of(parameter) == Some(at) => {
                new.extend(line_of(name, parameter));
            }
            Some(_) => {}
        }
    }
    let mut is_marked = lines(old).any(|line| line == MARK.as_bytes());
    for parameter in
        all().filter(|it| is_stored(it) && !settings.network.is_external_secret(it.name))
    {
        let differs = parameter.saved_value(settings) != parameter.value(&included);
        let is_needed = match parameter.name {
            "maxmemory" if !settings.is_given("maxmemory") => false,
            "maxmemory" if !included.is_given("maxmemory") => {
                differs || settings.needs_explicit_maxmemory()
            }
            _ => differs,
        };
        if place_of(parameter).is_none() && is_needed {
            if !std::mem::replace(&mut is_marked, true) {
                new.extend(format!("{MARK}\n").bytes());
            }
            new.extend(line_of(parameter.name, parameter));
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::put;

    #[test]
    fn a_rewrite_keeps_comments_and_order_and_adds_changed_parameters() {
        let settings = Settings::default();
        let pairs: [(&[u8], &[u8]); 3] =
            [(b"maxmemory", b"1mb"), (b"appendfsync", b"always"), (b"timeout", b"7")];
        put(&settings, &pairs).expect("good values");
        let old =
            "# mine\n\nmaxmemory 5\nappendfsync no\nunknown thing\nmaxmemory 6 # not a comment\n";
        let new = rewritten(old.as_bytes(), &settings);
        assert_eq!(
            String::from_utf8_lossy(&new),
            "# mine\n\nappendfsync always\nunknown thing\nmaxmemory 1048576\n\
             # Added by CONFIG REWRITE\ntimeout 7\n"
        );
        assert_eq!(rewritten(&new, &settings), new);
    }

    #[test]
    fn the_file_is_replaced_in_one_step() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("trefoil.conf");
        fs::write(&path, "hz 20\n").expect("a file");
        let settings = Settings::default();
        assert!(matches!(rewrite(&settings, &|| Ok(())), Err(RewriteError::NoFile)));
        settings.set_config_file(path.clone());
        rewrite(&settings, &|| Ok(())).expect("it can be written");
        assert_eq!(fs::read_to_string(&path).expect("a file"), "hz 10\n");
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }
}
