//! Posts one batch to the URL of `--webhook`. Errors omit the URL and the headers, which often
//! hold secrets.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode, Url};
use tokio::runtime::{Builder, Runtime};

/// An idle connection is not polled, so it is dropped before a server is likely to close it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A refusal with the header `Retry-After`.
#[derive(Debug, thiserror::Error)]
#[error("the webhook answered {status}")]
pub(super) struct RetryAfter {
    pub(super) status: StatusCode,
    pub(super) pause: Duration,
}

/// An HTTP client for one URL.
pub(super) struct Webhook {
    url: Url,
    client: Client,
    runtime: Runtime,
}

impl Webhook {
    /// `headers` are the values of `--header`.
    pub(super) fn new(url: &str, headers: &[String]) -> Result<Webhook> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.context("--webhook needs a valid URL that starts with http:// or https://")?;
        // This fails only if the provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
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
        Ok(Webhook { url, client, runtime: Builder::new_current_thread().enable_all().build()? })
    }

    /// Succeeds if a complete response with a 2xx status arrives in time.
    pub(super) fn post(&self, lines: &str, cursor: &str, timeout: Duration) -> Result<()> {
        let (events, cursor) = (lines.trim_end().replace('\n', ","), serde_json::json!(cursor));
        let body = format!(r#"{{"events":[{events}],"cursor":{cursor}}}"#);
        let request = self.client.post(self.url.clone()).timeout(timeout).body(body);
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

fn check(response: &Response) -> Result<()> {
    let seconds = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
    match (response.status(), seconds.map(Duration::from_secs)) {
        (status, _) if status.is_success() => Ok(()),
        (status, Some(pause)) => Err(RetryAfter { status, pause }.into()),
        (status, _) if status.is_redirection() => {
            bail!("the webhook answered {status} (redirects are not followed: pass the final URL)")
        }
        (status @ StatusCode::PAYLOAD_TOO_LARGE, _) => {
            bail!("the webhook answered {status} (raise its limit, or lower --batch-size)")
        }
        (status, _) => bail!("the webhook answered {status}"),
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
