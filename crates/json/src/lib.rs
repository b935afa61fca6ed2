//! JSON without a tree: values are read in place from canonical text.
//!
//! [`Text`] parses a client's JSON into that form, and [`Packed`] indexes it. Paths and formatting
//! work on any [`Value`], such as the store's text with edits laid over it.

mod name;
mod number;
mod packed;
mod scan;
mod text;
mod value;

pub use name::Name;
pub use number::Number;
pub use packed::{Packed, Span};
pub use text::{DEPTH_MAX, ParseError, Text};
pub use value::{Kind, Step, Value};
