//! A folder or a bucket prefix that holds backups, behind one synchronous interface.

mod cloud;
mod folder;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::{fmt, io, thread};

use crate::envelope;
use crate::error::{Error, Result};

/// Files that are downloaded and decompressed ahead of the reader.
const READ_AHEAD: usize = 4;

/// An entry of a listing.
#[derive(Clone, Debug)]
pub(crate) struct File {
    /// The path below the location, separated by slashes.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) modified_ms: u64,
}

/// A store of whole files. A missing file is [`io::ErrorKind::NotFound`].
trait Backend: Send + Sync {
    /// Creates or replaces a file atomically and durably.
    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()>;
    fn get(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Lists the files below a top-level folder, which need not exist.
    fn list(&self, folder: &str) -> io::Result<Vec<File>>;
    fn delete(&self, name: &str) -> io::Result<()>;
}

/// A folder, or a prefix in an S3, Google Cloud Storage or Azure bucket.
pub struct Location {
    text: String,
    backend: Box<dyn Backend>,
}

impl Location {
    /// Parses a path or URL and reads the credential settings from the environment. Sends no request.
    ///
    /// # Errors
    /// The URL or the settings are invalid.
    pub fn open(text: &str) -> Result<Location> {
        let backend = match text.split_once("://") {
            // A mistyped URL must not put the backups on the local disk.
            None if ["s3:", "gs:", "az:", "azure:"].iter().any(|it| text.starts_with(it)) => {
                Err(io::Error::other("a URL needs two slashes, as in s3://BUCKET/PREFIX"))
            }
            None => folder::open(text),
            Some(("file", path)) => folder::open(path),
            Some((scheme, path)) => cloud::open(scheme, path),
        };
        let backend = backend.map_err(|cause| Error::Access { location: text.into(), cause })?;
        Ok(Location { text: text.into(), backend })
    }

    /// Stores a file and returns its compressed size.
    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<u64> {
        let file = envelope::seal(name, content);
        let bytes = file.len() as u64;
        self.backend.put(name, file).map_err(|cause| self.error(cause))?;
        Ok(bytes)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>> {
        match self.backend.get(name) {
            Ok(file) => envelope::open(name, &file),
            Err(cause) if is_missing(&cause) => Err(Error::Missing(name.into())),
            Err(cause) => Err(self.error(cause)),
        }
    }

    /// Reads a one-line file that need not exist.
    pub(crate) fn read_marker<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let content = match self.read(name) {
            Err(Error::Missing(_)) => return Ok(None),
            other => other?,
        };
        let value = str::from_utf8(&content).ok().and_then(parse);
        value.map(Some).ok_or_else(|| Error::Damaged(name.into()))
    }

    /// Reads files concurrently and visits them in order, with their index in `names`.
    pub(crate) fn read_each(
        &self,
        names: &[String],
        visit: &mut dyn FnMut(usize, Result<Vec<u8>>) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        thread::scope(|scope| {
            let mut reads = names.iter().map(|name| scope.spawn(move || self.read(name)));
            let mut running: VecDeque<_> = reads.by_ref().take(READ_AHEAD).collect();
            let mut index = 0;
            while let Some(read) = running.pop_front() {
                let content = read.join().expect("reading a file does not panic");
                running.extend(reads.next());
                if visit(index, content)?.is_break() {
                    break;
                }
                index += 1;
            }
            Ok(())
        })
    }

    pub(crate) fn list(&self, folder: &str) -> Result<Vec<File>> {
        self.backend.list(folder).map_err(|cause| self.error(cause))
    }

    /// Deletes a file if it exists.
    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        match self.backend.delete(name) {
            Err(cause) if !is_missing(&cause) => Err(self.error(cause)),
            _ => Ok(()),
        }
    }

    fn error(&self, cause: io::Error) -> Error {
        Error::Access { location: self.text.clone(), cause }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}
