//! Reloads the certificate and secret files of this process when they change.
//!
//! Files are compared by content, which works for symbolic links that are swapped and for network
//! file systems. A group of files is loaded once two polls have found the same contents, so a file
//! that is being written is left alone. Invalid files change nothing.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use trefoil_replica::sync::lock;

use crate::pem::NamedFile;

static GROUPS: Mutex<Vec<Group>> = Mutex::new(Vec::new());
static RELOADS: AtomicU64 = AtomicU64::new(0);

/// Puts validated files into effect, and returns details to append to the log line.
pub type Commit = Box<dyn FnOnce() -> String>;

type Validate = Box<dyn Fn(&[NamedFile]) -> Result<Commit> + Send>;

/// Files that are loaded together.
struct Group {
    label: &'static str,
    validate: Validate,
    /// The contents that are in effect.
    loaded: Vec<NamedFile>,
    /// The contents at the last poll.
    seen: Vec<NamedFile>,
    error: Option<String>,
}

impl Group {
    fn poll(&mut self, is_forced: bool) {
        let files = Vec::from_iter(self.loaded.iter().map(|file| file.again(None)));
        let is_settled = files == self.seen;
        self.seen.clone_from(&files);
        if files == self.loaded && !is_forced {
            self.error = None;
        } else if is_settled || is_forced {
            // Refused files are tried at every poll, because a certificate may become valid.
            match (self.validate)(&files) {
                Ok(commit) => self.commit(files, commit),
                Err(error) => {
                    let error = format!("{error:#}; keeping the previous {}", self.label);
                    if is_forced || self.error.as_ref() != Some(&error) {
                        tracing::error!("{error}");
                    }
                    self.error = Some(error);
                }
            }
        }
    }

    fn commit(&mut self, files: Vec<NamedFile>, commit: Commit) {
        let details = commit();
        (self.loaded, self.error) = (files, None);
        RELOADS.fetch_add(1, Ordering::SeqCst);
        tracing::info!("reloaded the {}{details}", self.label);
    }
}

/// Loads the files now and whenever they change. `label` names them in the log.
pub fn watch(
    label: &'static str,
    files: Vec<NamedFile>,
    validate: impl Fn(&[NamedFile]) -> Result<Commit> + Send + 'static,
) -> Result<()> {
    validate(&files)?();
    let validate = Box::new(validate);
    lock(&GROUPS).push(Group { label, validate, seen: files.clone(), loaded: files, error: None });
    Ok(())
}

/// Loads the files that have changed. Returns a message for each group that cannot be loaded.
pub fn poll() -> Vec<String> {
    let mut groups = lock(&GROUPS);
    groups.iter_mut().for_each(|group| group.poll(false));
    groups.iter().filter_map(|group| group.error.clone()).collect()
}

/// How often changed files have been put into effect.
pub fn count() -> u64 {
    RELOADS.load(Ordering::SeqCst)
}

/// Loads all files at once, and returns whether there are any.
pub fn reload_all() -> bool {
    let mut groups = lock(&GROUPS);
    groups.iter_mut().for_each(|group| group.poll(true));
    !groups.is_empty()
}

/// Gives parameters new paths, and loads those. After an error, nothing has changed.
pub fn switch_files(paths: &[(&str, &[u8])]) -> Result<(), String> {
    let new_path = |file: &NamedFile| {
        let (_, path) = paths.iter().find(|(parameter, _)| *parameter == file.parameter)?;
        Some(PathBuf::from(String::from_utf8_lossy(path).into_owned()))
    };
    let mut groups = lock(&GROUPS);
    let mut validated = Vec::new();
    for group in groups.iter_mut().filter(|it| it.loaded.iter().any(|it| new_path(it).is_some())) {
        let files = Vec::from_iter(group.loaded.iter().map(|it| it.again(new_path(it).as_deref())));
        let commit = (group.validate)(&files)
            .map_err(|error| format!("Unable to update TLS configuration: {error:#}"))?;
        validated.push((group, files, commit));
    }
    for (group, files, commit) in validated {
        group.commit(files, commit);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_loaded_only_when_it_has_stopped_changing_and_is_valid() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("secret");
        std::fs::write(&path, "old").expect("written");
        let files = vec![NamedFile::at("secret", &path)];
        let validate: Validate = Box::new(|files| {
            anyhow::ensure!(!files[0].content()?.is_empty(), "empty");
            Ok(Box::new(String::new))
        });
        let mut group =
            Group { label: "", validate, seen: files.clone(), loaded: files, error: None };
        for (written, loaded, has_error) in [
            ("", "old", false),
            ("ne", "old", false),
            ("new", "old", false),
            ("new", "new", false),
            ("", "new", false),
            ("", "new", true),
            ("new", "new", false),
        ] {
            std::fs::write(&path, written).expect("written");
            group.poll(false);
            assert_eq!(group.loaded[0].content().expect("read"), loaded.as_bytes());
            assert_eq!(group.error.is_some(), has_error);
        }
    }
}
