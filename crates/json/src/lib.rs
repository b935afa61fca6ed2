//! JSON without a tree: values are read in place from canonical text.
//!
//! [`Text`] parses a client's JSON into that form, and [`Packed`] indexes it. Paths and formatting
//! work on any [`Value`], such as the store's text with edits laid over it.

mod budget;
mod compare;
mod digest;
mod name;
mod number;
mod packed;
mod path;
mod scan;
mod style;
mod text;
mod value;

pub use budget::{Budget, OverBudget};
pub use compare::{Numbers, is_equal};
pub use name::Name;
pub use number::Number;
pub use packed::{Packed, Span};
pub use path::{Location, Path, PathError};
pub use style::Style;
pub use text::{DEPTH_MAX, ParseError, Text};
pub use value::{Kind, Step, Value};
