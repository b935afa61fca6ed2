//! Size limits for requests.

/// Whether the client has authenticated. It selects the error message for an exceeded limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The client has authenticated, or does not need to.
    Authenticated,
    /// The client must still authenticate, and may send only small requests.
    Unauthenticated,
}

/// The limits for one request. They are passed to each call of the parser, so that the first
/// command after AUTH already gets the higher limits. The caller must therefore run AUTH before it
/// parses further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest argument, in bytes (`proto-max-bulk-len`).
    pub bulk_len_max: u32,
    /// The most arguments in one command.
    pub multibulk_len_max: u32,
    /// The longest inline command or length line, in bytes.
    pub inline_len_max: u32,
    /// Selects the error message for an exceeded limit.
    pub trust: Trust,
}

impl Limits {
    /// Redis's default for `proto-max-bulk-len`: 512 MiB.
    pub const BULK_LEN_MAX: u32 = 512 * 1024 * 1024;
    /// Redis's limit on the number of arguments.
    pub const MULTIBULK_LEN_MAX: u32 = i32::MAX as u32;
    /// Redis's limit on the length of a line: 64 KiB.
    pub const INLINE_LEN_MAX: u32 = 64 * 1024;

    /// The limits for a client that must still authenticate: 10 arguments of 16 KiB each.
    pub const fn unauthenticated() -> Self {
        Self {
            bulk_len_max: 16 * 1024,
            multibulk_len_max: 10,
            inline_len_max: Self::INLINE_LEN_MAX,
            trust: Trust::Unauthenticated,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bulk_len_max: Self::BULK_LEN_MAX,
            multibulk_len_max: Self::MULTIBULK_LEN_MAX,
            inline_len_max: Self::INLINE_LEN_MAX,
            trust: Trust::Authenticated,
        }
    }
}
