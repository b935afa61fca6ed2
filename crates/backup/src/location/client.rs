//! Builds the client of a bucket from the environment, and again when its files are renewed.
//!
//! The library reads key files and CA bundles only when it builds a client. It reads the token
//! files of workload identities itself, whenever it needs new credentials.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use super::environment::{self, Variable};
use super::transport::{Connector, root_cause};
use super::{profile, redact};

/// A failed request is repeated for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Replaces the library's limit of 30 s for a whole request.
const REQUEST_TIMEOUT: &str = "1day";

/// Variables that name a file with the value of the variable without `_FILE`.
const AWS_SECRETS: &[&str] =
    &["AWS_ACCESS_KEY_ID_FILE", "AWS_SECRET_ACCESS_KEY_FILE", "AWS_SESSION_TOKEN_FILE"];
const AZURE_SECRETS: &[&str] =
    &["AZURE_STORAGE_ACCOUNT_KEY_FILE", "AZURE_STORAGE_SAS_KEY_FILE", "AZURE_CLIENT_SECRET_FILE"];
/// Names a folder with files that are named like those variables without `_FILE`, such as a mounted
/// Secret. Any of them may be missing.
const SECRETS_DIR: &str = "BACKUP_CREDENTIALS_DIR";
/// Variables that name a file which the libraries read.
const LIBRARY_FILES: &[&str] = &[
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "SERVICE_ACCOUNT",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];
/// Variables with which the library has credentials for S3 without a profile.
const AWS_IDENTITIES: &[&str] = &[
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];
/// Variables that the library reads at each request for credentials.
const GOOGLE_METADATA: &[&str] = &["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];
const SYSTEM_BUNDLES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// A file's inode, size and time of change. None: it is missing.
type Stamp = Option<(u64, u64, i64, i64)>;

pub(super) struct Client {
    scheme: String,
    bucket: String,
    store: Arc<dyn ObjectStore>,
    /// The files as they were before the last attempt to build `store`.
    stamps: Vec<Stamp>,
    /// A request has failed, perhaps because of a renewed file that `stamps` does not cover.
    has_failed: bool,
    /// Why `store` was not built from the current files.
    reload_error: Option<String>,
    /// The bucket has refused an upload without a checksum.
    needs_checksums: bool,
}

impl Client {
    pub(super) fn new(scheme: &str, bucket: &str) -> io::Result<Client> {
        let (stamps, store) = (stamps(), build(scheme, bucket, false)?);
        let (scheme, bucket) = (scheme.into(), bucket.into());
        Ok(Client {
            scheme,
            bucket,
            store,
            stamps,
            has_failed: false,
            reload_error: None,
            needs_checksums: false,
        })
    }

    /// The client for the current files, or the previous one while they are invalid.
    pub(super) fn store(&mut self) -> Arc<dyn ObjectStore> {
        let stamps = stamps();
        let has_changed = stamps != self.stamps;
        if has_changed || self.has_failed {
            (self.stamps, self.has_failed) = (stamps, false);
            let built = build(&self.scheme, &self.bucket, self.needs_checksums)
                .map(|store| self.store = store);
            self.reload_error = built.err().map(|error| {
                format!(
                    "cannot reload the backup store's credentials or CA certificates: {}. The \
                     previous ones stay in use until you fix the file",
                    redact::message(&error.to_string())
                )
            });
            if has_changed && self.reload_error.is_none() {
                tracing::info!("reloaded the backup store's credentials and CA certificates");
            }
        }
        Arc::clone(&self.store)
    }

    /// Makes all further uploads to S3 carry a checksum. That is not the default, because some
    /// S3-compatible stores refuse the header.
    pub(super) fn enable_checksums(&mut self) {
        self.has_failed |= !self.needs_checksums;
        self.needs_checksums = true;
    }

    /// Google Cloud Storage numbers the versions of an object even if it keeps only one.
    pub(super) fn implies_versioning(&self, version: &str) -> bool {
        self.scheme != "gs" && !matches!(version, "" | "null")
    }

    pub(super) fn unused_setting(&self) -> Option<String> {
        let (name, variable) =
            profile::name().filter(|_| self.scheme == "s3").zip(aws_identity())?;
        Some(format!(
            "the keys, region and endpoint of AWS_PROFILE {name:?} are not used, because \
             {variable} takes precedence; unset one of the two"
        ))
    }

    pub(super) fn on_failure(&mut self) {
        self.has_failed = true;
    }

    pub(super) fn reload_error(&self) -> Option<String> {
        self.reload_error.clone()
    }
}

fn stamps() -> Vec<Stamp> {
    let secrets = AWS_SECRETS.iter().chain(AZURE_SECRETS).filter_map(|it| secret_file(it));
    let paths = secrets
        .chain(LIBRARY_FILES.iter().filter_map(|it| environment::get(it)).map(PathBuf::from));
    let paths = paths.chain(active_profile().into_iter().flat_map(|_| profile::files()));
    let files = paths.chain(SYSTEM_BUNDLES.map(PathBuf::from)).map(|path| fs::metadata(path).ok());
    files.map(|file| file.map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()))).collect()
}

/// The file for one of the variables that end in `_FILE`.
fn secret_file(variable: &str) -> Option<PathBuf> {
    environment::get(variable).map(PathBuf::from).or_else(|| {
        let path =
            Path::new(&environment::get(SECRETS_DIR)?).join(variable.trim_end_matches("_FILE"));
        // An empty value in a Secret, such as an unused session token, is not an error.
        path.metadata().is_ok_and(|it| it.len() > 0).then_some(path)
    })
}

/// The variable that selects the credentials for S3, if there is one besides `AWS_PROFILE`.
fn aws_identity() -> Option<&'static str> {
    let is_set = |variable: &&str| environment::get(variable).is_some();
    let file =
        secret_file(AWS_SECRETS[0]).and([AWS_SECRETS[0], SECRETS_DIR].into_iter().find(is_set));
    file.or_else(|| AWS_IDENTITIES.iter().copied().find(is_set))
}

/// Other credentials override the whole profile, so that a stray one cannot redirect the backups.
fn active_profile() -> Option<String> {
    profile::name().filter(|_| aws_identity().is_none())
}

fn configure_s3(
    mut builder: AmazonS3Builder,
    needs_checksums: bool,
) -> io::Result<AmazonS3Builder> {
    // Files are deleted one at a time, and some stores lack the request for several.
    builder = builder.with_disable_bulk_delete(true);
    if needs_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let Some(name) = active_profile() else { return Ok(builder) };
    profile::apply(&name, builder)
        .map_err(|cause| io::Error::other(format!("cannot use AWS_PROFILE {name:?}: {cause}")))
}

fn build(scheme: &str, bucket: &str, needs_checksums: bool) -> io::Result<Arc<dyn ObjectStore>> {
    // This fails only if the provider is installed already.
    #[expect(deprecated, reason = "it must be the provider of `trefoil_transport`")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 300, retry_timeout: RETRY_TIMEOUT };
    // The builders have the same methods, but no common trait.
    macro_rules! finish {
        ($builder:ident, $variables:expr, $secrets:expr, $configure:expr) => {
            build_from(&$variables, |variables| {
                let builder = variables
                    .iter()
                    .fold($builder::new(), |builder, it| builder.with_config(it.key, &it.value));
                let configure: &dyn Fn($builder) -> io::Result<$builder> = &$configure;
                let mut builder =
                    configure(builder)?.with_retry(retry.clone()).with_http_connector(Connector);
                for (key, value) in settings($secrets)? {
                    builder = builder.with_config(key, value);
                }
                Ok(builder.build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>))
            })
        };
    }
    environment::check_untrimmed(&["SSL_CERT_DIR", "SSL_CERT_FILE"])?;
    match scheme {
        "s3" => finish!(AmazonS3Builder, environment::read("AWS_", &[])?, AWS_SECRETS, |it| {
            configure_s3(it.with_bucket_name(bucket), needs_checksums)
        }),
        "gs" => {
            environment::check_untrimmed(GOOGLE_METADATA)?;
            let variables = environment::read("GOOGLE_", &["SERVICE_ACCOUNT"])?;
            finish!(GoogleCloudStorageBuilder, variables, &[], |it| Ok(it.with_bucket_name(bucket)))
        }
        "az" | "azure" => {
            environment::check_untrimmed(&["IDENTITY_HEADER"])?;
            let mut variables = environment::read("AZURE_", &[])?;
            variables.extend(environment::read("IDENTITY_ENDPOINT", &[])?);
            finish!(MicrosoftAzureBuilder, variables, AZURE_SECRETS, |it| {
                Ok(it.with_container_name(bucket))
            })
        }
        _ => Err(io::Error::other("use a folder, or an s3://, gs:// or az:// URL")),
    }
}

/// Builds a store from all variables. The library's errors name no variable, so this adds those
/// whose value the error quotes, or else those without which the build succeeds.
fn build_from<K>(
    variables: &[Variable<K>],
    attempt: impl Fn(&[&Variable<K>]) -> io::Result<object_store::Result<Arc<dyn ObjectStore>>>,
) -> io::Result<Arc<dyn ObjectStore>> {
    let without =
        |name: &str| attempt(&Vec::from_iter(variables.iter().filter(|it| it.name != name)));
    without("")?.map_err(|error| {
        let (text, cause) = (error.to_string(), root_cause(&error));
        let text = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
        let quoted = variables.iter().filter(|it| text.contains(&format!("\"{}\"", it.value)));
        let mut names = Vec::from_iter(quoted.map(|it| it.name.as_str()));
        if names.is_empty() {
            let all = variables.iter().map(|it| it.name.as_str());
            names.extend(all.filter(|name| matches!(without(name), Ok(Ok(_)))));
        }
        io::Error::other(match names.is_empty() {
            true => text,
            false => format!("{text}; check {}", names.join(" and ")),
        })
    })
}

/// The settings that override those in the environment.
fn settings<K: FromStr<Err = object_store::Error>>(
    secrets: &[&str],
) -> io::Result<Vec<(K, String)>> {
    let mut settings = vec![("timeout".parse()?, REQUEST_TIMEOUT.into())];
    for variable in secrets {
        let key = variable.trim_end_matches("_FILE").to_ascii_lowercase().parse()?;
        if let Some(path) = secret_file(variable) {
            // The path is not quoted, because it may be the secret in the wrong variable.
            let invalid = |cause| io::Error::other(format!("cannot use {variable}: {cause}"));
            settings.push((key, read_secret(&path).map_err(invalid)?));
        }
    }
    Ok(settings)
}

fn read_secret(path: &Path) -> io::Result<String> {
    let secret = environment::trim(&fs::read_to_string(path)?).to_owned();
    if secret.is_empty() || secret.contains(char::is_control) {
        return Err(io::Error::other("the file must hold the value on one line"));
    }
    Ok(secret)
}
