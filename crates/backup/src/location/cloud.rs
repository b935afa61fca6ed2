//! Backups in S3, Google Cloud Storage or Azure. The only module that uses async code.
//!
//! No time limit covers a whole large file: uploads go in parts, and downloads only must not stall.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientConfigKey, Error as StoreError, MultipartUpload, ObjectStore,
    ObjectStoreExt as _, PutMode, RetryConfig, UpdateVersion,
};
use tokio::runtime::{Builder, Runtime};

use super::{Backend, File, Version};

/// A failed request is repeated for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long the store may be silent. It exceeds the retries, whose error says more.
const STALL_TIMEOUT: Duration = Duration::from_secs(40);
/// The slowest upload that is waited for, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 32 << 10;
/// Replaces the library's limit of 30 s for a whole request.
const REQUEST_TIMEOUT: &str = "1day";
/// The smallest part that S3 accepts. Larger files are uploaded in parts of this size.
const PART_BYTES: usize = 5 << 20;

struct Cloud {
    store: Box<dyn ObjectStore>,
    /// Empty, or a path that ends with a slash.
    prefix: String,
    runtime: Runtime,
    /// The store has refused a conditional write as not implemented.
    lacks_conditions: AtomicBool,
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
    // This fails only if the provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 300, retry_timeout: RETRY_TIMEOUT };
    let timeout = ClientConfigKey::Timeout;
    let store: Box<dyn ObjectStore> = match scheme {
        "s3" => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
            let builder = builder.with_config(AmazonS3ConfigKey::Client(timeout), REQUEST_TIMEOUT);
            Box::new(builder.with_retry(retry).build()?)
        }
        "gs" => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket);
            let builder = builder.with_config(GoogleConfigKey::Client(timeout), REQUEST_TIMEOUT);
            Box::new(builder.with_retry(retry).build()?)
        }
        "az" | "azure" => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket);
            let builder = builder.with_config(AzureConfigKey::Client(timeout), REQUEST_TIMEOUT);
            Box::new(builder.with_retry(retry).build()?)
        }
        _ => return Err(io::Error::other("use a folder, or an s3://, gs:// or az:// URL")),
    };
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(Box::new(Cloud { store, prefix, runtime, lacks_conditions: AtomicBool::new(false) }))
}

impl Cloud {
    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)
    }

    /// Waits for one step of a request that uploads `bytes`.
    fn wait<T>(&self, bytes: usize, step: impl Future<Output = T>) -> io::Result<T> {
        let limit = STALL_TIMEOUT + Duration::from_secs(bytes as u64 / UPLOAD_RATE_MIN);
        self.runtime.block_on(async { tokio::time::timeout(limit, step).await }).map_err(|_| {
            let text = format!("the store did not respond within {} s", limit.as_secs());
            io::Error::new(io::ErrorKind::TimedOut, text)
        })
    }

    fn put_parts(&self, upload: &mut dyn MultipartUpload, mut rest: Bytes) -> io::Result<()> {
        while !rest.is_empty() {
            let part = rest.split_to(rest.len().min(PART_BYTES));
            self.wait(part.len(), upload.put_part(part.into()))??;
        }
        self.wait(PART_BYTES, upload.complete())??;
        Ok(())
    }
}

impl Backend for Cloud {
    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let path = self.path(name)?;
        if bytes.len() <= PART_BYTES {
            self.wait(bytes.len(), self.store.put(&path, bytes.into()))??;
            return Ok(());
        }
        let mut upload = self.wait(0, self.store.put_multipart(&path))??;
        self.put_parts(&mut *upload, bytes.into())
            .inspect_err(|_| drop(self.wait(0, upload.abort())))
    }

    fn put_if(&self, name: &str, bytes: Vec<u8>, expected: Option<&Version>) -> io::Result<bool> {
        if self.lacks_conditions.load(Relaxed) {
            return self.put(name, bytes).map(|()| true);
        }
        let mode = expected.and_then(|it| it.tag.clone()).map_or(PutMode::Create, PutMode::Update);
        let (path, payload) = (self.path(name)?, bytes.clone().into());
        match self.wait(bytes.len(), self.store.put_opts(&path, payload, mode.into()))? {
            Ok(_) => Ok(true),
            Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(false),
            Err(error) if is_unimplemented(&error) => {
                tracing::warn!(
                    "the backup store has no conditional writes; two copies of a node that upload \
                     at the same moment may go undetected"
                );
                self.lacks_conditions.store(true, Relaxed);
                self.put_if(name, bytes, expected)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn get(&self, name: &str) -> io::Result<Version> {
        let response = self.wait(0, self.store.get(&self.path(name)?))??;
        let (e_tag, version) = (response.meta.e_tag.clone(), response.meta.version.clone());
        let mut file = Vec::new();
        file.try_reserve_exact(response.meta.size as usize).map_err(io::Error::other)?;
        let mut body = response.into_stream();
        while let Some(bytes) = self.wait(0, poll_fn(|cx| body.as_mut().poll_next(cx)))? {
            file.extend_from_slice(&bytes?);
        }
        Ok(Version { file, tag: Some(UpdateVersion { e_tag, version }) })
    }

    fn folders(&self, parent: &str) -> io::Result<Vec<String>> {
        let listing = self.wait(0, self.store.list_with_delimiter(Some(&self.path(parent)?)))??;
        Ok(listing.common_prefixes.iter().filter_map(Path::filename).map(String::from).collect())
    }

    fn list<'b>(
        &'b self,
        folder: &'b str,
        after: &'b str,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<File>> + 'b>> {
        let path = self.path(folder)?;
        let mut listing = match after {
            "" => self.store.list(Some(&path)),
            _ => {
                self.store.list_with_offset(Some(&path), &self.path(&format!("{folder}/{after}"))?)
            }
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
        Ok(self.wait(0, self.store.delete(&self.path(name)?))??)
    }
}

/// The library has no error kind for the status 501, with which some S3 servers refuse a condition.
fn is_unimplemented(error: &StoreError) -> bool {
    matches!(error, StoreError::NotImplemented { .. })
        || error.to_string().contains("501 Not Implemented")
}
