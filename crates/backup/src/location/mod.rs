//! A folder or a bucket prefix that holds backups, behind one synchronous interface.

mod client;
mod cloud;
mod conditional;
mod environment;
mod folder;
pub(crate) mod profile;
mod redact;
mod transport;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io, thread};

use object_store::UpdateVersion;
use trefoil_clock::Position;

use crate::envelope;
use crate::error::{Error, Result};
use crate::keys::Keys;
use crate::layout::{self, Segment};

/// Files that are downloaded and decompressed ahead of the reader.
const READ_AHEAD: usize = 4;

/// How often a conditional write is tried again because another process was faster.
pub(crate) const ATTEMPTS_MAX: usize = 20;

/// The consequence and the remedy if a location cannot compare and write atomically.
const UNFENCED: &str = "two copies of a node that upload at the same moment may go undetected. \
                        Never start a copy with the same backup-to";

/// An entry of a listing.
#[derive(Clone, Debug)]
pub(crate) struct File {
    /// The path below the location, separated by slashes.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) modified_ms: u64,
}

impl File {
    /// The name within the backup's or the stream's folder.
    pub(crate) fn file_name(&self) -> &str {
        layout::split(&self.name).map_or(&self.name, |(_, file_name)| file_name)
    }
}

/// A file as it was read, which a conditional write can refer to.
pub(crate) struct Version {
    file: Vec<u8>,
    /// None in a folder, where the bytes are compared.
    tag: Option<UpdateVersion>,
}

/// A store of whole files. A missing file is [`io::ErrorKind::NotFound`].
trait Backend: Send + Sync {
    /// The files below `path`, which may be empty.
    fn subfolder(&self, path: &str) -> Box<dyn Backend>;
    /// Finds out how `put_if` has to write, unless that is known.
    fn probe(&self) -> io::Result<()> {
        Ok(())
    }
    fn warning(&self) -> Option<String>;
    fn unused_setting(&self) -> Option<String> {
        None
    }
    fn keeps_versions(&self) -> bool {
        false
    }
    /// Called after any operation has failed.
    fn on_failure(&self) {}
    /// Creates or replaces a file atomically and durably.
    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()>;
    /// Like `put`, if the file is still `expected`, or absent for None. Returns whether it was.
    fn put_if(&self, name: &str, bytes: Vec<u8>, expected: Option<&Version>) -> io::Result<bool>;
    fn get(&self, name: &str) -> io::Result<Version>;
    /// The names of the folders in a top-level folder, which need not exist.
    fn folders(&self, parent: &str) -> io::Result<Vec<String>>;
    /// Streams the files of a folder whose own names sort after `after`, in any order.
    fn list<'b>(
        &'b self,
        folder: &'b str,
        after: &'b str,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<File>> + 'b>>;
    fn delete(&self, name: &str) -> io::Result<()>;
}

/// A folder, or a prefix in an S3, Google Cloud Storage or Azure bucket.
pub struct Location {
    text: String,
    backend: Box<dyn Backend>,
    key_file: Option<PathBuf>,
    keys: Mutex<Arc<Keys>>,
}

impl Location {
    /// Parses a path or URL, and reads the key file and the environment. Sends no request.
    ///
    /// # Errors
    /// The URL, the settings or the key file are invalid.
    pub fn open(text: &str, key_file: Option<&Path>) -> Result<Location> {
        let backend = match text.split_once("://") {
            // A mistyped URL must not put the backups on the local disk.
            None if ["s3:", "gs:", "az:", "azure:"].iter().any(|it| text.starts_with(it)) => {
                Err(io::Error::other("a URL needs two slashes, as in s3://BUCKET/PREFIX"))
            }
            None => folder::open(text),
            Some(("file", path)) => folder::open(path),
            Some((_, path)) if redact::has_credentials(path) => Err(io::Error::other(
                "the URL must not contain credentials or parameters; set them in the environment, \
                 as in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            )),
            Some((scheme, path)) => cloud::open(scheme, path),
        };
        let backend = backend.map_err(|cause| access_error(redact::refused_url(text), &cause))?;
        let key_file = key_file.map(PathBuf::from);
        let location = Location { text: text.into(), backend, key_file, keys: Mutex::default() };
        location.reload_keys().map(|()| location)
    }

    /// The location in a folder below this one, with the same keys. An empty path means this one.
    pub(crate) fn subfolder(&self, path: &str) -> Location {
        let text = match path {
            "" => self.text.clone(),
            _ => format!("{}/{path}", self.text.trim_end_matches('/')),
        };
        // The key file may be a pipe, which can be read only once.
        let (key_file, keys) = (self.key_file.clone(), Mutex::new(self.keys()));
        Location { text, backend: self.backend.subfolder(path), key_file, keys }
    }

    /// Tests the store's conditional writes now, instead of before the first one.
    pub(crate) fn probe(&self) -> Result<()> {
        self.backend.probe().map_err(|cause| self.error(cause))
    }

    /// A fault that has been found here or in a subfolder and does not stop backups, with its
    /// remedy. Sends no request.
    pub fn warning(&self) -> Option<String> {
        self.backend.warning()
    }

    /// Describes a setting in the environment that another one overrides.
    pub fn unused_setting(&self) -> Option<String> {
        self.backend.unused_setting()
    }

    /// Whether the reads so far show that the bucket keeps deleted and replaced files as old
    /// versions, as any with Object Lock does.
    pub fn keeps_versions(&self) -> bool {
        self.backend.keeps_versions()
    }

    /// Logs [`Location::unused_setting`] for a server.
    pub(crate) fn log_unused_setting(&self) {
        if let Some(text) = self.unused_setting() {
            tracing::warn!("{text}");
        }
    }

    /// Reads the key file again, if there is one. On failure, the previous keys stay.
    pub(crate) fn reload_keys(&self) -> Result<()> {
        if let Some(path) = &self.key_file {
            let keys = Arc::new(Keys::load(path)?);
            *self.keys.lock().unwrap_or_else(PoisonError::into_inner) = keys;
        }
        Ok(())
    }

    /// The keys with which files are read and written.
    pub fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.keys.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stores a file and returns its compressed size.
    pub(crate) fn write(&self, name: &str, content: &[u8]) -> Result<u64> {
        let file = envelope::seal(&self.keys(), name, content);
        let bytes = file.len() as u64;
        self.backend.put(name, file).map_err(|cause| self.error(cause))?;
        Ok(bytes)
    }

    /// Stores a file if it is still `expected`, or absent for None. Returns whether it did.
    pub(crate) fn write_if(
        &self,
        name: &str,
        content: &[u8],
        expected: Option<&Version>,
    ) -> Result<bool> {
        let file = envelope::seal(&self.keys(), name, content);
        self.backend.put_if(name, file, expected).map_err(|cause| self.error(cause))
    }

    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>> {
        let version = self.read_version(name)?.ok_or_else(|| Error::Missing(name.into()))?;
        envelope::open(&self.keys(), name, version.file)
    }

    /// Downloads a file that need not exist.
    pub(crate) fn read_version(&self, name: &str) -> Result<Option<Version>> {
        match self.backend.get(name) {
            Err(cause) if is_missing(&cause) => Ok(None),
            other => other.map(Some).map_err(|cause| self.error(cause)),
        }
    }

    pub(crate) fn open_version(&self, name: &str, version: &Version) -> Result<Vec<u8>> {
        envelope::open(&self.keys(), name, version.file.clone())
    }

    /// Checks a file, and encrypts it with the current key unless it is. Returns whether it did.
    pub(crate) fn reencrypt(&self, name: &str) -> Result<bool> {
        for _ in 0..ATTEMPTS_MAX {
            let version = self.read_version(name)?.ok_or_else(|| Error::Missing(name.into()))?;
            let content = self.open_version(name, &version)?;
            if envelope::has_current_key(&self.keys(), &version.file) {
                return Ok(false);
            }
            // A large file is no marker, so its content never changes. It may need several
            // requests.
            if version.file.len() > layout::FILE_BYTES {
                return self.write(name, &content).map(|_| true);
            } else if self.write_if(name, &content, Some(&version))? {
                return Ok(true);
            }
        }
        Err(Error::Contended(name.into()))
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

    /// The names of the backups' or the streams' folders.
    pub(crate) fn folders(&self, parent: &str) -> Result<Vec<String>> {
        self.backend.folders(parent).map_err(|cause| self.error(cause))
    }

    /// Visits the files of a backup's or a stream's folder, in any order and in constant memory.
    pub(crate) fn each_file(
        &self,
        folder: &str,
        visit: &mut dyn FnMut(File) -> Result<()>,
    ) -> Result<()> {
        self.each_file_after(folder, "", visit)
    }

    /// Visits a stream's segments with their stored size, except those that start before `from`.
    pub(crate) fn each_segment(
        &self,
        stream: &str,
        from: Option<Position>,
        visit: &mut dyn FnMut(Segment, u64) -> Result<()>,
    ) -> Result<()> {
        let after = from.map(Segment::name_prefix).unwrap_or_default();
        self.each_file_after(&layout::log(stream), &after, &mut |file| {
            Segment::parse(file.file_name()).map_or(Ok(()), |segment| visit(segment, file.bytes))
        })
    }

    fn each_file_after(
        &self,
        folder: &str,
        after: &str,
        visit: &mut dyn FnMut(File) -> Result<()>,
    ) -> Result<()> {
        let mut files = self.backend.list(folder, after).map_err(|cause| self.error(cause))?;
        files.try_for_each(|file| visit(file.map_err(|cause| self.error(cause))?))
    }

    /// Deletes a file if it exists.
    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        match self.backend.delete(name) {
            Err(cause) if !is_missing(&cause) => Err(self.error(cause)),
            _ => Ok(()),
        }
    }

    fn error(&self, cause: io::Error) -> Error {
        self.backend.on_failure();
        access_error(self.text.clone(), &cause)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn access_error(location: String, cause: &io::Error) -> Error {
    let cause = io::Error::new(cause.kind(), redact::message(&cause.to_string()));
    Error::Access { location, cause }
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}
