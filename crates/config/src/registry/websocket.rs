//! Parameters of the WebSocket listener.

use super::{Parameter, Place, Shape, parameter};
use crate::settings::WebSocketSettings;

pub(super) const WEBSOCKET: &[Parameter] = &[
    parameter(
        "websocket",
        Shape::Text,
        Place::Text(|s| &s.websocket.addresses),
        "off",
        "Addresses for Yjs editors, as HOST:PORT or as a port on 127.0.0.1; or `off`.",
    )
    .at_start(),
    parameter(
        "websocket-tls",
        Shape::Switch("no", "auto"),
        Place::Flag(|s| &s.websocket.follows_tls),
        "auto",
        "With `auto`, editors must use TLS (wss://) if `tls-port` is set.",
    )
    .at_start(),
    parameter(
        "websocket-secret",
        Shape::Checked(WebSocketSettings::check_secrets),
        Place::Text(|s| &s.websocket.secrets),
        "",
        "If set, editors need a token signed with this secret of at least 16 bytes. To rotate it, \
         list several, separated by spaces: the first signs, and all verify.",
    ),
    parameter(
        "websocket-secret-file",
        Shape::Text,
        Place::Text(|s| &s.websocket.secret_file),
        "",
        "File that contains `websocket-secret`. If neither is set, `TREFOIL_WEBSOCKET_SECRET` is used.",
    )
    .at_start(),
    parameter(
        "websocket-origins",
        Shape::Checked(origins),
        Place::Text(|s| &s.websocket.origins),
        "loopback",
        "The origins whose pages may connect, separated by spaces, such as `https://app.example`. \
         `loopback` stands for pages from localhost, and `*` for any.",
    ),
    parameter(
        "websocket-max-message-size",
        Shape::Memory(1 << 10, 17 << 20),
        Place::Number(|s| &s.websocket.message_bytes_max),
        "17825792",
        "The largest message that an editor may send. The default has room for a whole document.",
    ),
    parameter(
        "websocket-rate-limit",
        Shape::Integer(0, 1_000_000),
        Place::Number(|s| &s.websocket.rate_max),
        "1000",
        "Messages per second that are read from one connection; every 4 KiB counts as one more. \
         0 is no limit.",
    ),
    parameter(
        "websocket-output-limit",
        Shape::Memory(64 << 10, 1 << 30),
        Place::Number(|s| &s.websocket.output_bytes_max),
        "8388608",
        "An editor that leaves this much output unread is disconnected.",
    ),
];

fn origins(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    let is_origin = |word: &[u8]| match str::from_utf8(word).unwrap_or_default() {
        "" | "*" | "loopback" | "null" => true,
        word => word.split_once("://").is_some_and(|(_, host)| {
            !host.is_empty() && !host.trim_end_matches('/').contains(['/', '*', ','])
        }),
    };
    let wrong = "argument must list origins such as https://app.example, `loopback` or `*`";
    text.split(u8::is_ascii_whitespace).all(is_origin).then(|| text.to_vec()).ok_or(wrong)
}
