//! Parameters for Lua scripts and functions.

use super::{ANY, Parameter, Place, Shape, parameter};

pub(super) const SCRIPTING: &[Parameter] = &[
    parameter(
        "lua-time-limit",
        Shape::Integer(0, ANY),
        Place::Number(|s| &s.busy_reply_threshold_ms),
        "5000",
        "Milliseconds that a script may run before other clients get BUSY; 0 means never.",
    )
    .also(&["busy-reply-threshold"]),
    parameter(
        "lua-memory-limit",
        Shape::Memory(1 << 20, 1 << 40),
        Place::Number(|s| &s.lua_memory_limit),
        "536870912",
        "Maximum size of each worker's Lua heap, in bytes. A script that exceeds it fails.",
    ),
];
