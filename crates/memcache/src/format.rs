//! What the gateway remembers of a request in order to answer it.

/// What a request does, whatever its protocol. It selects the counters and the word for success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Get,
    Touch,
    Store,
    Cas,
    TooLarge,
    Delete,
    Increment,
    Decrement,
    Flush,
    Login,
    ResetStats,
    Other,
}

/// How a reply becomes a response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    /// No response, not even for an error.
    Silent,
    /// The first of a request's two commands. An error replaces the reply to the second.
    Prelude,
    /// The context is the response line, whatever the reply.
    Fixed,
    /// A one-line response of the text protocol.
    Status,
    /// One key of a text retrieval. The context is the key.
    Value {
        with_cas: bool,
        is_last: bool,
    },
    /// The context is the request line.
    Meta,
    Stats(Report),
    /// The reply is a list of items, ready to be sent.
    Listing,
    /// The context is the key.
    Binary(Header),
    /// This status, whatever the reply.
    BinaryError(Header, Status),
}

/// The fields of a binary request that its response repeats.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) opcode: u8,
    pub(crate) opaque: [u8; 4],
}

/// The status of a binary response.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Status {
    #[default]
    Success = 0,
    NotFound = 1,
    Exists = 2,
    TooLarge = 3,
    Invalid = 4,
    NotStored = 5,
    NotNumeric = 6,
    AuthError = 0x20,
    UnknownCommand = 0x81,
    OutOfMemory = 0x82,
    InternalError = 0x84,
}

/// A group of statistics.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Report {
    General,
    Settings,
    Items,
    Slabs,
    Sizes,
    /// A group that has no meaning here.
    Empty,
}

impl Report {
    pub(crate) fn named(name: &[u8]) -> Option<Report> {
        Some(match name {
            b"" => Report::General,
            b"settings" => Report::Settings,
            b"items" => Report::Items,
            b"slabs" => Report::Slabs,
            b"sizes" => Report::Sizes,
            b"conns" | b"extstore" => Report::Empty,
            _ => return None,
        })
    }
}
