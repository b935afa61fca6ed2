//! The profile that `AWS_PROFILE` names in the shared files of the AWS tools, which the library
//! does not read.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use configparser::ini::Ini;
use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use reqwest::Url;

use super::environment;

/// Settings with which a profile gets its keys from elsewhere.
const KEY_SOURCES: [&str; 4] =
    ["sso_session", "sso_start_url", "login_session", "credential_process"];

/// Settings by their lower-case names. Nested settings are the value of their parent.
pub struct Section(HashMap<String, String>);

impl Section {
    /// Reads a file's section whose title consists of these words. It is empty if there is none.
    ///
    /// # Errors
    /// The text is not in INI syntax. The error names a line, and quotes nothing.
    pub fn parse(text: &str, title: &[&str]) -> Result<Section, String> {
        let mut ini = Ini::new_cs();
        ini.set_default_section("");
        ini.set_multiline(true);
        // A secret key may contain `#` or `;`.
        ini.set_inline_comment_symbols(Some(&[]));
        let sections = ini.read(text.trim_start_matches('\u{feff}').into())?;
        let is_wanted = |found: &str| {
            let words = found.split_whitespace().map(|it| it.trim_matches(['"', '\'']));
            words.eq(title.iter().flat_map(|it| it.split_whitespace()))
        };
        let settings = sections.into_iter().filter(|it| is_wanted(&it.0)).flat_map(|it| it.1);
        let with_value = |(name, value): (String, Option<String>)| {
            Some((name.to_ascii_lowercase(), value.filter(|it| !it.is_empty())?))
        };
        Ok(Section(settings.filter_map(with_value).collect()))
    }

    /// No value that is used has spaces, so any further words are a comment.
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.split_whitespace().next()
    }

    /// The settings that are indented below `name =`.
    fn nested(&self, name: &str) -> Result<Section, String> {
        Section::parse(self.0.get(name).map_or("", String::as_str), &[])
            .map_err(|error| format!("its `{name} =` block is invalid: {error}"))
    }
}

/// The value of `AWS_PROFILE`, unless that is unset or empty.
pub(super) fn name() -> Option<String> {
    environment::get("AWS_PROFILE").map(|it| it.to_string_lossy().into())
}

/// The config file and the credentials file.
pub(super) fn files() -> [PathBuf; 2] {
    let home = env::home_dir().unwrap_or_else(|| "/".into());
    [("AWS_CONFIG_FILE", "~/.aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")]
        .map(|(variable, default)| {
            PathBuf::from(environment::get(variable).unwrap_or(default.into()))
        })
        .map(|path| path.strip_prefix("~").map_or_else(|_| path.clone(), |rest| home.join(rest)))
}

/// Adds a profile's keys, and its region and endpoint unless the environment has set those.
pub(super) fn apply(name: &str, mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    let [config_file, keys_file] = files();
    let invalid = |path: &Path, error| format!("{} is invalid: {error}", path.display());
    let config = read(&config_file)?;
    let mut profile =
        Section::parse(&config, &["profile", name]).map_err(|it| invalid(&config_file, it))?;
    if name == "default" && profile.0.is_empty() {
        profile = Section::parse(&config, &[name])?;
    }
    let keys = Section::parse(&read(&keys_file)?, &[name]).map_err(|it| invalid(&keys_file, it))?;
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
        if url.scheme() == "http" && environment::get("AWS_ALLOW_HTTP").is_none() {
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
    let ignores = environment::get("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
    let ignores = ignores
        .as_ref()
        .and_then(|it| it.to_str())
        .or(profile.get("ignore_configured_endpoint_urls"));
    if ignores.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Ok(None);
    }
    let services = profile.get("services").map(|name| Section::parse(config, &["services", name]));
    let services = services.transpose()?;
    if services.as_ref().is_some_and(|it| it.0.is_empty()) {
        return Err("the config file lacks the [services] section that it names".into());
    }
    let of_services = services.map(|it| it.nested("s3")).transpose()?;
    let of_profile = profile.nested("s3")?;
    let mut sections = of_services.iter().chain([&of_profile, profile]);
    let Some(text) = sections.find_map(|it| it.get("endpoint_url")) else { return Ok(None) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_the_aws_tools_read_them() {
        let text = "\u{feff}[profile  \"a b\"] # why\r\n  Region: eu ; why\n  key = x#y;z=\n  s3 =\n    \
                    endpoint_url = http://s3\n  sts =\n    endpoint_url = no\n[other]\nregion = no";
        let profile = Section::parse(text, &["profile", "a b"]).expect("valid");
        let values = ["region", "key", "endpoint_url"].map(|name| profile.get(name));
        assert_eq!(values, [Some("eu"), Some("x#y;z="), None]);
        assert_eq!(profile.nested("s3").expect("valid").get("endpoint_url"), Some("http://s3"));
        let error = Section::parse("[a]\n[secret", &["a"]).err().expect("no closing bracket");
        assert!(error.contains("line 2") && !error.contains("secret"), "{error}");
    }
}
