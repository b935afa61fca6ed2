//! Backups in S3, Google Cloud Storage or Azure. The only module that uses async code.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use super::{Backend, File};

/// A failed request is repeated for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

struct Cloud {
    store: Box<dyn ObjectStore>,
    /// Empty, or a path that ends with a slash.
    prefix: String,
    runtime: Runtime,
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
    let store: Box<dyn ObjectStore> = match scheme {
        "s3" => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
            Box::new(builder.with_retry(retry).build()?)
        }
        "gs" => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket);
            Box::new(builder.with_retry(retry).build()?)
        }
        "az" | "azure" => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket);
            Box::new(builder.with_retry(retry).build()?)
        }
        _ => return Err(io::Error::other("use a folder, or an s3://, gs:// or az:// URL")),
    };
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(Box::new(Cloud { store, prefix, runtime }))
}

impl Cloud {
    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)
    }
}

impl Backend for Cloud {
    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        self.runtime.block_on(self.store.put(&self.path(name)?, bytes.into()))?;
        Ok(())
    }

    fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        let response = self.runtime.block_on(self.store.get(&self.path(name)?))?;
        Ok(self.runtime.block_on(response.bytes())?.into())
    }

    fn list(&self, folder: &str) -> io::Result<Vec<File>> {
        let mut listing = self.store.list(Some(&self.path(folder)?));
        let mut files = Vec::new();
        while let Some(object) = self.runtime.block_on(poll_fn(|cx| listing.as_mut().poll_next(cx)))
        {
            let object = object?;
            if let Some(name) = object.location.as_ref().strip_prefix(&self.prefix) {
                let modified_ms = object.last_modified.timestamp_millis().max(0) as u64;
                files.push(File { name: name.into(), bytes: object.size, modified_ms });
            }
        }
        Ok(files)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        Ok(self.runtime.block_on(self.store.delete(&self.path(name)?))?)
    }
}
