//! Backups in a local or mounted folder. Files are synced, and readable only by their owner.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::{Backend, File, is_missing};
use crate::layout::TEMPORARY;

struct Folder(PathBuf);

pub(super) fn open(path: &str) -> io::Result<Box<dyn Backend>> {
    Ok(Box::new(Folder(std::path::absolute(path)?)))
}

impl Backend for Folder {
    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let path = self.0.join(name);
        let parent = path.parent().unwrap_or(&self.0);
        create_durably(parent)?;
        let mut file = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(parent)?;
        file.write_all(&bytes)?;
        file.as_file().sync_data()?;
        file.persist(&path)?;
        sync(parent)
    }

    fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.0.join(name))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<File>> {
        let mut files = Vec::new();
        for (group, _) in self.entries(folder)?.into_iter().filter(|(_, entry)| entry.is_dir()) {
            for (name, entry) in self.entries(&group)? {
                let modified = entry.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                let modified_ms = modified.as_millis() as u64;
                files.push(File { name, bytes: entry.len(), modified_ms });
            }
        }
        Ok(files)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        fs::remove_file(&path)?;
        // This fails unless the file was the last one in its folder.
        let _ = path.parent().map(fs::remove_dir);
        Ok(())
    }
}

impl Folder {
    /// Lists a folder, skipping whatever another process deletes meanwhile.
    fn entries(&self, folder: &str) -> io::Result<Vec<(String, fs::Metadata)>> {
        let entries = match fs::read_dir(self.0.join(folder)) {
            Err(error) if is_missing(&error) => return Ok(Vec::new()),
            other => other?,
        };
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            Ok((format!("{folder}/{}", entry.file_name().display()), fs::metadata(entry.path())?))
        };
        entries.map(describe).filter(|entry| !entry.as_ref().is_err_and(is_missing)).collect()
    }
}

fn create_durably(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else { return Ok(()) };
    create_durably(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    sync(parent)
}

fn sync(folder: &Path) -> io::Result<()> {
    fs::File::open(folder)?.sync_all()
}
