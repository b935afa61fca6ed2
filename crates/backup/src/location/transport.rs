//! The HTTP client under `object_store`. It corrects which failures the library repeats, and adds
//! their causes to its messages.

use std::error::Error;
use std::pin::Pin;
use std::{io, iter};

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use reqwest::{Method, StatusCode};

/// The message for the status 501, which the library would repeat like an outage.
pub(super) const NOT_IMPLEMENTED: &str = "the store replied 501 Not Implemented";

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Transport(HttpClient);

impl HttpService for Transport {
    fn call<'s: 'f, 'f>(
        &'s self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'f>> {
        Box::pin(async move {
            let is_put = request.method() == Method::PUT;
            let response = self.0.execute(request).await.map_err(|it| classify(&it, is_put))?;
            match response.status() {
                StatusCode::NOT_IMPLEMENTED => Err(permanent(NOT_IMPLEMENTED)),
                _ => Ok(response),
            }
        })
    }
}

fn classify(error: &HttpError, is_put: bool) -> HttpError {
    let cause = root_cause(error);
    if cause.contains("invalid peer certificate") {
        return permanent(&format!(
            "{cause}; check the store's certificate and set SSL_CERT_FILE to a bundle with its CA"
        ));
    }
    if cause.contains("URL scheme is not allowed") {
        return permanent(
            "the endpoint has no TLS; use https://, or set AWS_ALLOW_HTTP=true (for the other \
             stores AZURE_ALLOW_HTTP or GOOGLE_ALLOW_HTTP)",
        );
    }
    let kind = match error.kind() {
        // A conditional write can be repeated too, because a refused one is read back.
        HttpErrorKind::Interrupted | HttpErrorKind::Timeout if is_put => HttpErrorKind::Request,
        kind => kind,
    };
    HttpError::new(kind, io::Error::other(cause))
}

fn permanent(text: &str) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(text))
}

/// The outer errors of the HTTP client say only "error sending request" or "builder error".
pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
}
