//! Reads the HTTP request that opens a WebSocket, and checks its Origin.

use std::net::IpAddr;

use percent_encoding::percent_decode_str;
use tungstenite::handshake::machine::TryParse as _;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::Uri;

const REQUEST_BYTES_MAX: usize = 32 << 10;

/// An accepted request.
#[derive(Debug)]
pub struct Upgrade {
    /// The length of the request in bytes.
    pub len: usize,
    /// The decoded path without its first slash. Hocuspocus ignores it.
    pub key: Vec<u8>,
    /// The query parameter `token`, or nothing.
    pub token: String,
    /// The response to send.
    pub response: Vec<u8>,
}

/// Reads a request, or returns `None` while it is incomplete. `origins` is `websocket-origins`.
///
/// # Errors
/// The HTTP response that refuses it.
pub fn read(input: &[u8], origins: &str) -> Result<Option<Upgrade>, Vec<u8>> {
    let not_websocket =
        || refusal("400 Bad Request", "This port serves Yjs editors over WebSocket.");
    let (len, request) = match Request::try_parse(&input[..input.len().min(REQUEST_BYTES_MAX)]) {
        Ok(Some(parsed)) => parsed,
        Ok(None) if input.len() < REQUEST_BYTES_MAX => return Ok(None),
        Ok(None) => {
            let text = "A request may have at most 32 KiB.";
            return Err(refusal("431 Request Header Fields Too Large", text));
        }
        Err(_) => return Err(not_websocket()),
    };
    let accepted = create_response(&request).map_err(|_| not_websocket())?;
    let mut given = request.headers().get_all("Origin").iter();
    if !given.all(|origin| origin.to_str().is_ok_and(|it| is_allowed(it, origins))) {
        return Err(refusal("403 Forbidden", "This page's origin is not in websocket-origins."));
    }
    let mut response = Vec::new();
    write_response(&mut response, &accepted).map_err(|_| not_websocket())?;
    let path = request.uri().path();
    let key = percent_decode_str(path.strip_prefix('/').unwrap_or(path)).collect();
    let mut query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let token = query.find(|(name, _)| name == "token").unwrap_or_default().1.into_owned();
    Ok(Some(Upgrade { len, key, token, response }))
}

/// An HTTP response with a line of text, after which the connection closes.
#[must_use]
pub fn refusal(status: &str, text: &str) -> Vec<u8> {
    let len = text.len() + 1;
    let headers = format!("Content-Type: text/plain\r\nContent-Length: {len}\r\nConnection: close");
    format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{text}\n").into_bytes()
}

fn is_allowed(origin: &str, origins: &str) -> bool {
    origins.split_whitespace().any(|allowed| match allowed {
        "*" => true,
        "loopback" => is_loopback(origin),
        _ => allowed.trim_end_matches('/').eq_ignore_ascii_case(origin),
    })
}

fn is_loopback(origin: &str) -> bool {
    let Ok(uri) = origin.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_match_whole() {
        for origin in ["http://localhost:5173", "https://127.0.0.1", "http://[::1]:80"] {
            assert!(is_allowed(origin, "loopback"), "{origin}");
            assert!(!is_allowed(origin, "https://app.example"), "{origin}");
        }
        let list = "loopback https://App.example/";
        assert!(is_allowed("https://app.example", list));
        for origin in ["http://localhost.example", "null", "", "http://app.example"] {
            assert!(!is_allowed(origin, list), "{origin}");
            assert!(is_allowed(origin, "*"));
        }
    }

    #[test]
    fn the_path_is_the_key() {
        let request =
            b"GET /a%20b/c+d?x=1&token=t%2E1 HTTP/1.1\r\nHost: h\r\nUpgrade: websocket\r\n\
            Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
            Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        assert!(matches!(read(&request[..60], ""), Ok(None)));
        let upgrade = read(request, "").expect("accepted").expect("complete");
        assert_eq!((&upgrade.key[..], &upgrade.token[..]), (&b"a b/c+d"[..], "t.1"));
        assert_eq!(upgrade.len, request.len());
    }
}
