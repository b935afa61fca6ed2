//! Binds the HTTP listener.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::PoisonError;

use anyhow::{Context as _, Result, anyhow};
use trefoil_config::settings::Settings;

/// Binds the address in the `http` parameter. Returns `None` if the parameter is `off`, or if it
/// was not set and the default port is in use, so that a second node on the same host can still
/// start.
pub(super) fn bind(settings: &Settings) -> Result<Option<TcpListener>> {
    let bytes = settings.http.read().unwrap_or_else(PoisonError::into_inner).clone();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let asked = if settings.is_given("http") { Asked::For } else { Asked::ByDefault };
    bind_to(&text, asked)
}

/// Whether the address was configured explicitly or is the default.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    For,
    ByDefault,
}

fn bind_to(text: &str, asked: Asked) -> Result<Option<TcpListener>> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    match resolve(text)?.as_slice() {
        [] => Err(anyhow!("--http {text}: the host name does not resolve")),
        addresses => match TcpListener::bind(addresses) {
            Ok(listener) => Ok(Some(listener)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && asked == Asked::ByDefault => {
                tracing::warn!(
                    "{text} is in use, so HTTP (/metrics, /healthz) is disabled; choose \
                     another address with --http"
                );
                Ok(None)
            }
            Err(error) => {
                let advice = "choose another address with --http HOST:PORT, or --http off";
                Err(error).with_context(|| format!("cannot listen for HTTP on {text}; {advice}"))
            }
        },
    }
}

pub(super) fn resolve(text: &str) -> Result<Vec<SocketAddr>> {
    crate::dns::listen_addresses(text).with_context(|| format!("--http {text}: invalid address"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_gives_way_if_it_is_taken() {
        let first =
            bind_to("127.0.0.1:0", Asked::For).expect("a free port").expect("it is not off");
        let taken = first.local_addr().expect("it is bound").to_string();
        assert!(bind_to(&taken, Asked::ByDefault).expect("a default port may be in use").is_none());
        let error = bind_to(&taken, Asked::For).expect_err("it was asked for");
        assert!(error.to_string().contains("--http"), "{error}");
    }

    #[test]
    fn off_binds_nothing_and_an_invalid_address_is_reported() {
        assert!(bind_to("off", Asked::For).expect("nothing to do").is_none());
        assert!(bind_to("no port", Asked::ByDefault).is_err());
    }
}
