//! Backups in S3, Google Cloud Storage or Azure.
//!
//! No time limit covers a whole large file: uploads go in parts, and downloads only must not stall.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{
    Error as StoreError, MultipartUpload, ObjectStore, ObjectStoreExt as _, PutMode, UpdateVersion,
};
use tokio::runtime::{Builder, Runtime};
use trefoil_replica::threads::catch_panic;

use super::client::Client;
use super::conditional::{Abilities, Reply, Store};
use super::transport::{NOT_IMPLEMENTED, root_cause};
use super::{Backend, File, Version};
use crate::layout::PROBE;

/// How long the store may be silent. It exceeds the retries, whose error says more.
const STALL_TIMEOUT: Duration = Duration::from_secs(40);
/// The slowest upload that is waited for, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 32 << 10;
/// The smallest part that S3 accepts. Larger files are uploaded in parts of this size.
const PART_BYTES: usize = 5 << 20;
/// The error codes with which S3 servers reject a header.
const MALFORMED: [&str; 2] = ["<Code>InvalidArgument<", "<Code>InvalidRequest<"];

struct Cloud {
    bucket: Arc<Bucket>,
    /// Empty, or a path that ends with a slash.
    prefix: String,
}

/// The state that a location shares with its subfolders.
struct Bucket {
    client: Mutex<Client>,
    runtime: Runtime,
    /// None: the store must be probed before the next conditional write.
    abilities: Mutex<Option<Abilities>>,
    /// All probes use one name, so that they leave at most one file if deletes are denied.
    probe_name: String,
    /// A download has shown that the bucket has versioning.
    keeps_versions: AtomicBool,
}

/// Opens `scheme://path`, where the path starts with the bucket.
pub(super) fn open(scheme: &str, path: &str) -> io::Result<Box<dyn Backend>> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if bucket.is_empty() || !bucket.bytes().all(is_name) {
        return Err(io::Error::other("the URL must start with a bucket name: s3://BUCKET/PREFIX"));
    }
    // The library's error would quote the prefix.
    let invalid = |_| io::Error::other("the prefix has an empty or invalid component");
    let mut prefix = Path::parse(prefix).map_err(invalid)?.to_string();
    if !prefix.is_empty() {
        prefix.push('/');
    }
    let bucket = Bucket {
        client: Mutex::new(Client::new(scheme, bucket)?),
        runtime: Builder::new_current_thread().enable_all().build()?,
        abilities: Mutex::default(),
        keeps_versions: AtomicBool::new(false),
        probe_name: format!("{PROBE}{:016x}", rand::random::<u64>()),
    };
    Ok(Box::new(Cloud { bucket: Arc::new(bucket), prefix }))
}

impl Cloud {
    fn store(&self) -> Arc<dyn ObjectStore> {
        lock(&self.bucket.client).store()
    }

    fn abilities(&self) -> io::Result<Abilities> {
        let mut known = lock(&self.bucket.abilities);
        let abilities =
            known.map_or_else(|| Abilities::probe(self, &self.bucket.probe_name), Ok)?;
        Ok(*known.insert(abilities))
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)
    }

    /// Waits for one step of a request that uploads `bytes`.
    fn wait<T>(&self, bytes: usize, step: impl Future<Output = T>) -> io::Result<T> {
        let limit = STALL_TIMEOUT + Duration::from_secs(bytes as u64 / UPLOAD_RATE_MIN);
        let step = async { tokio::time::timeout(limit, step).await };
        // The library has panicked on URLs and headers that it cannot send.
        let result = catch_panic(|| self.bucket.runtime.block_on(step)).map_err(|error| {
            io::Error::other(format!("{error}; check the store's endpoint, region and credentials"))
        })?;
        result.map_err(|_| {
            let text = format!("the store did not respond within {} s", limit.as_secs());
            io::Error::new(io::ErrorKind::TimedOut, text)
        })
    }

    /// Runs an upload, and again with checksums if the bucket demands them.
    fn upload<T>(&self, attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match attempt() {
            Err(error) if demands_checksum(&root_cause(&error)) => {
                lock(&self.bucket.client).enable_checksums();
                attempt()
            }
            other => other,
        }
    }

    fn put_once(&self, path: &Path, bytes: Bytes) -> io::Result<()> {
        if bytes.len() <= PART_BYTES {
            self.wait(bytes.len(), self.store().put(path, bytes.into()))??;
            return Ok(());
        }
        let mut upload = self.wait(0, self.store().put_multipart(path))??;
        self.put_parts(&mut *upload, bytes).inspect_err(|_| drop(self.wait(0, upload.abort())))
    }

    fn put_parts(&self, upload: &mut dyn MultipartUpload, mut rest: Bytes) -> io::Result<()> {
        while !rest.is_empty() {
            let part = rest.split_to(rest.len().min(PART_BYTES));
            self.wait(part.len(), upload.put_part(part.into()))??;
        }
        self.wait(PART_BYTES, upload.complete())??;
        Ok(())
    }

    fn send_once(&self, name: &str, bytes: &[u8], mode: PutMode) -> io::Result<Reply> {
        let (store, path, payload) = (self.store(), self.path(name)?, bytes.to_vec().into());
        let Err(error) = self.wait(bytes.len(), store.put_opts(&path, payload, mode.into()))?
        else {
            return Ok(Reply::Written);
        };
        // The library has no error kinds for the statuses 400 and 501.
        let cause = root_cause(&error);
        match error {
            StoreError::AlreadyExists { .. } | StoreError::Precondition { .. } => {
                Ok(Reply::Refused(cause))
            }
            StoreError::NotImplemented { .. } => Ok(Reply::Unsupported),
            _ if cause == NOT_IMPLEMENTED || cause.contains("<Code>NotImplemented<") => {
                Ok(Reply::Unsupported)
            }
            _ if demands_checksum(&cause) => Err(error.into()),
            _ if MALFORMED.iter().any(|code| cause.contains(code)) => Ok(Reply::Refused(cause)),
            _ => Err(error.into()),
        }
    }
}

impl Store for Cloud {
    fn send(&self, name: &str, bytes: &[u8], mode: PutMode) -> io::Result<Reply> {
        self.upload(|| self.send_once(name, bytes, mode.clone()))
    }
}

impl Backend for Cloud {
    fn subfolder(&self, path: &str) -> Box<dyn Backend> {
        let prefix = format!("{}{path}{}", self.prefix, if path.is_empty() { "" } else { "/" });
        Box::new(Cloud { bucket: Arc::clone(&self.bucket), prefix })
    }

    fn probe(&self) -> io::Result<()> {
        self.abilities().map(drop)
    }

    fn warning(&self) -> Option<String> {
        let unfenced = lock(&self.bucket.abilities).and_then(Abilities::warning);
        lock(&self.bucket.client).reload_error().or(unfenced)
    }

    fn unused_setting(&self) -> Option<String> {
        lock(&self.bucket.client).unused_setting()
    }

    fn keeps_versions(&self) -> bool {
        self.bucket.keeps_versions.load(Relaxed)
    }

    fn on_failure(&self) {
        lock(&self.bucket.client).on_failure();
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let (path, bytes) = (self.path(name)?, Bytes::from(bytes));
        self.upload(|| self.put_once(&path, bytes.clone()))
    }

    fn put_if(&self, name: &str, bytes: Vec<u8>, expected: Option<&Version>) -> io::Result<bool> {
        self.abilities()?.put_if(self, name, bytes, expected).inspect_err(|error| {
            // An upgrade of the store can change its abilities.
            lock(&self.bucket.abilities).take_if(|_| error.kind() == io::ErrorKind::Unsupported);
        })
    }

    fn get(&self, name: &str) -> io::Result<Version> {
        let response = self.wait(0, self.store().get(&self.path(name)?))??;
        let (e_tag, version) = (response.meta.e_tag.clone(), response.meta.version.clone());
        if version.as_ref().is_some_and(|it| lock(&self.bucket.client).implies_versioning(it)) {
            self.bucket.keeps_versions.store(true, Relaxed);
        }
        let mut file = Vec::new();
        file.try_reserve_exact(response.meta.size as usize).map_err(io::Error::other)?;
        let mut body = response.into_stream();
        while let Some(bytes) = self.wait(0, poll_fn(|cx| body.as_mut().poll_next(cx)))? {
            file.extend_from_slice(&bytes?);
        }
        Ok(Version { file, tag: Some(UpdateVersion { e_tag, version }) })
    }

    fn folders(&self, parent: &str) -> io::Result<Vec<String>> {
        let listing =
            self.wait(0, self.store().list_with_delimiter(Some(&self.path(parent)?)))??;
        Ok(listing.common_prefixes.iter().filter_map(Path::filename).map(String::from).collect())
    }

    fn list<'b>(
        &'b self,
        folder: &'b str,
        after: &'b str,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<File>> + 'b>> {
        let path = self.path(folder)?;
        let mut listing = match after {
            "" => self.store().list(Some(&path)),
            _ => self
                .store()
                .list_with_offset(Some(&path), &self.path(&format!("{folder}/{after}"))?),
        };
        let next = move || self.wait(0, poll_fn(|cx| listing.as_mut().poll_next(cx))).transpose();
        Ok(Box::new(std::iter::from_fn(next).map(|object| {
            let object = object??;
            let name = object.location.as_ref();
            let name = name.strip_prefix(&self.prefix).unwrap_or(name).into();
            let modified_ms = object.last_modified.timestamp_millis().max(0) as u64;
            Ok(File { name, bytes: object.size, modified_ms })
        })))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        Ok(self.wait(0, self.store().delete(&self.path(name)?))??)
    }
}

/// Whether an error is that of a bucket with Object Lock, which has no code of its own.
fn demands_checksum(cause: &str) -> bool {
    let cause = cause.to_ascii_lowercase();
    ["content-md5", "contentmd5", "x-amz-checksum-"].iter().any(|it| cause.contains(it))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
