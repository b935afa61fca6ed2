//! RESP, the Redis protocol, versions 2 and 3.
//!
//! [`Parser`] parses requests, and [`Reply`] writes replies into a [`ReplyBuf`]. [`client`] is the
//! client side, for tests and tools.

pub mod client;
mod count;
mod double;
mod error;
mod inline;
mod limits;
mod parser;
mod piece;
mod reply;
mod reply_buf;

pub use double::format_double;
pub use error::ProtocolError;
pub use inline::{Unbalanced, read_word};
pub use limits::{Limits, Trust};
pub use parser::{Parsed, Parser};
pub use piece::{Piece, SharedBytes};
pub use reply::{Aggregate, Protocol, Reply};
pub use reply_buf::{ReplyBuf, ReplyTooLong};
