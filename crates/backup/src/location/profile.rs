//! The profile that `AWS_PROFILE` names in the shared files of the AWS tools, which the library
//! does not read.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use reqwest::Url;

/// Settings with which a profile gets its keys from elsewhere.
const KEY_SOURCES: [&str; 4] =
    ["sso_session", "sso_start_url", "login_session", "credential_process"];

/// Names and values, of which the last counts. A nested name has the form `s3.endpoint_url`.
pub struct Section(Vec<(String, String)>);

impl Section {
    /// Collects the sections of a file whose title consists of these words.
    #[must_use]
    pub fn parse(text: &str, title: &[&str]) -> Section {
        let (mut entries, mut is_inside) = (Vec::new(), false);
        // The name and indentation of a setting without a value, under which others can be nested.
        let mut parent: Option<(String, usize)> = None;
        for indented in text.trim_start_matches('\u{feff}').lines() {
            let line = indented.trim_start();
            let indent = indented.len() - line.len();
            if let Some((found, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
                let wanted = title.iter().flat_map(|it| it.split_whitespace());
                is_inside =
                    found.split_whitespace().map(|it| it.trim_matches(['"', '\''])).eq(wanted);
                parent = None;
            } else if let Some((name, value)) = line.split_once(['=', ':'])
                && is_inside
                && !line.starts_with(['#', ';'])
            {
                parent.take_if(|(_, outer)| indent <= *outer);
                let name = name.trim().to_ascii_lowercase();
                // No value that is used has spaces, so any further words are a comment.
                match (&parent, value.split_whitespace().next().map(String::from)) {
                    (Some((outer, _)), Some(value)) => {
                        entries.push((format!("{outer}.{name}"), value));
                    }
                    (None, Some(value)) => entries.push((name, value)),
                    (_, None) => parent = parent.or(Some((name, indent))),
                }
            }
        }
        Section(entries)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }
}

/// The value of `AWS_PROFILE`, unless that is unset or empty.
pub(super) fn name() -> Option<String> {
    env::var_os("AWS_PROFILE").filter(|it| !it.is_empty()).map(|it| it.to_string_lossy().into())
}

/// The config file and the credentials file.
pub(super) fn files() -> [PathBuf; 2] {
    let home = env::home_dir().unwrap_or_else(|| "/".into());
    [("AWS_CONFIG_FILE", "~/.aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")]
        .map(|(variable, default)| PathBuf::from(env::var_os(variable).unwrap_or(default.into())))
        .map(|path| path.strip_prefix("~").map_or_else(|_| path.clone(), |rest| home.join(rest)))
}

/// Adds a profile's keys, and its region and endpoint unless the environment has set those.
pub(super) fn apply(name: &str, mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    let [config_file, keys_file] = files();
    let config = read(&config_file)?;
    let mut profile = Section::parse(&config, &["profile", name]);
    if name == "default" && profile.0.is_empty() {
        profile = Section::parse(&config, &[name]);
    }
    let keys = Section::parse(&read(&keys_file)?, &[name]);
    let credential = credential(&keys).or_else(|| credential(&profile));
    profile.0.extend(keys.0);
    // The keys beside a role serve only to assume it.
    let mut sources = KEY_SOURCES.into_iter().filter(|_| credential.is_none()).chain(["role_arn"]);
    if let Some(source) = sources.find(|it| profile.get(it).is_some()) {
        return Err(format!(
            "it has {source} but only static keys are supported. Set AWS_REGION and the variables \
             that `aws configure export-credentials --format env` prints; or unset AWS_PROFILE to \
             use the machine's role"
        ));
    }
    let credential = credential.ok_or_else(|| {
        format!(
            "neither {} nor {} has its aws_access_key_id and aws_secret_access_key. Add them; or \
             set AWS_SHARED_CREDENTIALS_FILE; or unset AWS_PROFILE to use the machine's role",
            keys_file.display(),
            config_file.display()
        )
    })?;
    if let (None, Some(region)) = (builder.get_config_value(&Key::Region), profile.get("region")) {
        if !region.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it)) {
            return Err("its region must be a name such as eu-west-1 without quotes".into());
        }
        builder = builder.with_region(region);
    }
    if [Key::Endpoint, Key::S3Endpoint].iter().all(|key| builder.get_config_value(key).is_none())
        && let Some(url) = endpoint(&profile, &config)?
    {
        if url.scheme() == "http" && env::var_os("AWS_ALLOW_HTTP").is_none() {
            builder = builder.with_allow_http(true);
        }
        builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
    }
    Ok(builder.with_credentials(Arc::new(StaticCredentialProvider::new(credential))))
}

fn credential(section: &Section) -> Option<AwsCredential> {
    // The library panics on a value that is invalid in a header.
    let is_valid = |value: &&str| value.bytes().all(|it| it.is_ascii_graphic());
    let get = |name| section.get(name).filter(is_valid).map(String::from);
    let (key_id, secret_key) = (get("aws_access_key_id")?, get("aws_secret_access_key")?);
    Some(AwsCredential { key_id, secret_key, token: get("aws_session_token") })
}

fn endpoint(profile: &Section, config: &str) -> Result<Option<Url>, String> {
    let ignores = env::var("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS").ok();
    let ignores = ignores.as_deref().or(profile.get("ignore_configured_endpoint_urls"));
    if ignores.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Ok(None);
    }
    let services = profile.get("services").map(|name| Section::parse(config, &["services", name]));
    if services.as_ref().is_some_and(|it| it.0.is_empty()) {
        return Err("the config file lacks the [services] section that it names".into());
    }
    let of_s3 = services.iter().chain([profile]).find_map(|it| it.get("s3.endpoint_url"));
    let Some(text) = of_s3.or(profile.get("endpoint_url")) else { return Ok(None) };
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(Some).ok_or_else(|| "its endpoint_url must start with http:// or https://".into())
}

/// Either file may be missing.
fn read(path: &Path) -> Result<String, String> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        other => other.map_err(|error| {
            format!(
                "cannot read {}: {error}. Name readable files in AWS_CONFIG_FILE and \
                 AWS_SHARED_CREDENTIALS_FILE",
                path.display()
            )
        }),
    }
}
