//! The client side of RESP: encodes commands and decodes replies.
//!
//! Scripts, tests, the load generator and tools use it. Commands are always arrays of bulk strings.
//! Replies may be RESP2 or RESP3. Streamed types (`$?`) are not supported, because Redis never
//! sends them.

mod blocking;
mod decoder;
mod encode;
mod head;
mod skip;
mod value;

pub use blocking::{Client, ClientError};
pub use decoder::ReplyDecoder;
pub use encode::encode_command;
pub use head::{Head, ReplyError, ReplyKind, read_head};
pub use skip::reply_len;
pub use value::{DEPTH_MAX, Value, decode};
