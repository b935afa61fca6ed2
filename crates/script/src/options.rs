//! Settings that a script can change while it runs.

use trefoil_wire::resp::Protocol;

/// Settings that a script can change. They are reset before every run.
#[derive(Clone, Copy, Default)]
pub(crate) struct RunOptions {
    /// The protocol chosen by `redis.setresp`.
    pub(crate) protocol: Protocol,
    pub(crate) json: JsonOptions,
}

/// The default nesting limit. It also caps the configured one, because the codecs recurse.
pub(crate) const JSON_DEPTH_MAX: usize = 1_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Switch {
    Off,
    On,
    /// Encode NaN and infinity as `null`.
    Null,
}

/// The settings of `cjson`.
#[derive(Clone, Copy)]
pub(crate) struct JsonOptions {
    pub(crate) encode_depth: usize,
    pub(crate) decode_depth: usize,
    pub(crate) precision: usize,
    pub(crate) sparse_convert: Switch,
    pub(crate) sparse_ratio: usize,
    pub(crate) sparse_safe: usize,
    pub(crate) encode_invalid: Switch,
    pub(crate) decode_invalid: Switch,
    pub(crate) keep_buffer: Switch,
}

impl Default for JsonOptions {
    fn default() -> JsonOptions {
        JsonOptions {
            encode_depth: JSON_DEPTH_MAX,
            decode_depth: JSON_DEPTH_MAX,
            precision: 14,
            sparse_convert: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_invalid: Switch::Off,
            decode_invalid: Switch::On,
            keep_buffer: Switch::On,
        }
    }
}
