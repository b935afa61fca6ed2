//! Posts one batch to the URL of `--webhook`. Errors omit the URL and the headers, which often
//! hold secrets.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail};
use reqwest::header::{CONTENT_TYPE, DATE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode, Url};
use tokio::runtime::{Builder, Runtime};

use super::signature::Signer;

/// An idle connection is not polled, so it is dropped before a server is likely to close it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A response that does not accept the batch.
#[derive(Debug, thiserror::Error)]
#[error("the webhook answered {status}")]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    /// From the header `Retry-After`, or zero.
    pub(super) pause: Duration,
}

/// An HTTP client for one URL.
pub(super) struct Webhook {
    url: Url,
    signer: Option<Signer>,
    client: Client,
    runtime: Runtime,
}

impl Webhook {
    /// `headers` are the values of `--header`.
    pub(super) fn new(url: &str, headers: &[String], signer: Option<Signer>) -> Result<Webhook> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.context("--webhook needs a valid URL that starts with http:// or https://")?;
        // This fails only if the provider is installed already.
        let _ = trefoil_transport::crypto_provider().install_default();
        let mut client = Client::builder()
            .user_agent(concat!("trefoil/", env!("CARGO_PKG_VERSION")))
            .default_headers(parse_headers(headers)?)
            // A redirect can turn the POST into a GET, whose success would discard the batch.
            .redirect(Policy::none())
            .pool_idle_timeout(IDLE_TIMEOUT);
        if url.scheme() == "http" {
            // The machine need not have any root certificates.
            client = client.tls_certs_only([]);
        }
        let client = client.build().context("cannot set up the webhook's client")?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Webhook { url, signer, client, runtime })
    }

    /// Succeeds if a complete response with a 2xx status arrives in time.
    pub(super) fn post(&self, body: &str, timeout: Duration) -> Result<()> {
        let mut request = self.client.post(self.url.clone()).timeout(timeout).body(body.to_owned());
        let now = jiff::Timestamp::now().as_second();
        for (name, value) in self.signer.iter().flat_map(|signer| signer.headers(body, now)) {
            request = request.header(name, value);
        }
        let response: reqwest::Result<Response> = self.runtime.block_on(async {
            let mut response = request.send().await?;
            while response.status().is_success() && response.chunk().await?.is_some() {}
            Ok(response)
        });
        match response {
            Ok(response) => check(&response),
            Err(error) if error.is_timeout() => {
                bail!("the webhook did not answer within the --timeout of {timeout:?}")
            }
            Err(error) => Err(error.without_url()).context("the webhook failed"),
        }
    }
}

/// The body of the request for these JSON lines.
pub(super) fn body(lines: &str, cursor: &str) -> String {
    let (events, cursor) = (lines.trim_end().replace('\n', ","), serde_json::json!(cursor));
    format!(r#"{{"events":[{events}],"cursor":{cursor}}}"#)
}

fn check(response: &Response) -> Result<()> {
    match (response.status(), retry_after(response.headers())) {
        (status, _) if status.is_success() => Ok(()),
        (status, None) if status.is_redirection() => {
            bail!("the webhook answered {status} (redirects are not followed: pass the final URL)")
        }
        (status, pause) => Err(Refusal { status, pause: pause.unwrap_or_default() }.into()),
    }
}

/// A date counts from the response's own `Date`, if it has one, because the clocks may differ.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    match text(RETRY_AFTER)?.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            date(RETRY_AFTER)?.duration_since(date(DATE).unwrap_or_else(SystemTime::now)).ok()
        }
    }
}

fn parse_headers(arguments: &[String]) -> Result<HeaderMap> {
    let parse = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.parse().ok()?, value.trim().parse().ok()?))
    };
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for argument in arguments {
        let text = match argument.strip_prefix('@') {
            Some(path) => std::fs::read_to_string(path)
                .with_context(|| format!("cannot read the headers in {path}"))?,
            None => argument.clone(),
        };
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let (name, value) = parse(line).context("a --header must have the form NAME:VALUE")?;
            headers.insert(name, value);
        }
    }
    Ok(headers)
}
