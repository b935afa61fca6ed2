//! Parameters of the server log.

use super::{Parameter, Place, Shape, parameter};
use crate::settings::LoggingSettings;

pub(super) const LOGGING: &[Parameter] = &[
    parameter(
        "loglevel",
        Shape::Word(&LoggingSettings::LEVELS),
        Place::Word(|s| &s.logging.level),
        "notice",
        "Verbosity of the server log. `warning` logs ERROR and WARN lines, `notice` adds INFO, \
         `verbose` adds DEBUG and `debug` adds TRACE.",
    ),
    parameter(
        "logfile",
        Shape::Text,
        Place::Text(|s| &s.logging.file),
        "",
        "File to append the server log to; empty means standard error. SIGHUP reopens the file \
         for log rotation.",
    )
    .at_start(),
    parameter(
        "log-format",
        Shape::Switch("text", "json"),
        Place::Flag(|s| &s.logging.json),
        "text",
        "Format of the server log: plain text, or one JSON object per line.",
    )
    .at_start(),
];
