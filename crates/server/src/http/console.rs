//! The web console's files, which are part of the binary.
//!
//! `crates/server/console` holds plain HTML, CSS and JavaScript modules; list a new file here.
//! Build elements with `dom.js`, never from HTML strings. `cargo xtask test --only lint` runs
//! eslint and checks the JSDoc types with `tsc`. `vendor/` holds unmodified files from the npm
//! package `uplot` 1.6.32, with its MIT license.

use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY};

use super::message::{Response, response, with_header};

/// The page can load only these files, and can't turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!(concat!("../../console/", $name)))),*]
    };
}

/// The paths below `/console/`, and their contents.
const FILES: &[(&str, &[u8])] = files![
    "index.html",
    "console.css",
    "console.js",
    "api.js",
    "conflicts.js",
    "details.js",
    "dom.js",
    "events.js",
    "format.js",
    "history.js",
    "icon.svg",
    "keys.js",
    "load.js",
    "manual.js",
    "node.js",
    "overview.js",
    "pages.js",
    "plots.js",
    "top.js",
    "topology.js",
    "views.js",
    "vendor/uPlot.iife.min.js",
    "vendor/uPlot.min.css",
];

/// The page of the manual that has an entry for every incident.
const MANUAL: (&str, &[u8]) =
    ("troubleshooting.md", include_bytes!("../../../../docs/troubleshooting.md"));

/// The file at this path below `/console/`. The empty path is the page.
pub(super) fn file(path: &str) -> Option<Response> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, content) = FILES.iter().chain([&MANUAL]).find(|(name, _)| *name == path)?;
    let kind = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "md" => "text/plain; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "application/octet-stream",
    };
    let file =
        with_header(response(StatusCode::OK, kind, *content), CONTENT_SECURITY_POLICY, POLICY);
    Some(with_header(file, REFERRER_POLICY, "no-referrer"))
}
