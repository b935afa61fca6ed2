//! Parameters of the server process.

use super::{Parameter, Place, Shape, YES_NO, parameter};

pub(super) const PROCESS: &[Parameter] = &[
    parameter(
        "daemonize",
        YES_NO,
        Place::Flag(|s| &s.process.daemonize),
        "no",
        "Move to the background once the node is ready. Ignored under `supervised`.",
    )
    .at_start(),
    parameter(
        "supervised",
        Shape::Word(&["no", "auto", "systemd"]),
        Place::Word(|s| &s.process.supervised),
        "no",
        "Report readiness and shutdown to systemd, for `Type=notify` units.",
    )
    .at_start(),
    parameter(
        "pidfile",
        Shape::Text,
        Place::Text(|s| &s.process.pidfile),
        "",
        "File to write the process ID to, besides `trefoil.pid` in the data directory.",
    )
    .at_start(),
    parameter(
        "unixsocket",
        Shape::Text,
        Place::Text(|s| &s.process.unixsocket),
        "",
        "Path of a Unix socket for clients. With `port 0`, it replaces the TCP port.",
    )
    .at_start(),
    parameter(
        "unixsocketperm",
        Shape::Mode,
        Place::Number(|s| &s.process.unixsocketperm),
        "0",
        "Mode of the Unix socket in octal; 0 leaves it to the umask.",
    )
    .at_start(),
    parameter(
        "sentinel-port",
        Shape::Integer(0, 65_535),
        Place::Number(|s| &s.process.sentinel_port),
        "0",
        "TCP port on which the node acts only as a Sentinel; 0 disables it.",
    )
    .at_start(),
    parameter(
        "enable-debug-command",
        Shape::Word(&["yes", "local", "no"]),
        Place::Word(|s| &s.process.enable_debug_command),
        "yes",
        "Whether all clients, only local ones or none may run DEBUG.",
    )
    .at_start(),
];
