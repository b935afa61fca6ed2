//! Handles to compiled scripts and functions.

use crate::source::shebang::ScriptFlags;

/// A compiled script or function. It is valid in its engine until [`crate::Engine::release`].
#[derive(Clone, Copy, Debug)]
pub struct Function {
    pub(crate) slot: i32,
    /// Library functions take keys and arguments as parameters instead of `KEYS` and `ARGV`.
    pub(crate) is_in_library: bool,
}

/// A function that a library registered.
pub struct LibraryFunction {
    /// The name that FCALL uses.
    pub name: String,
    /// The text that FUNCTION LIST shows.
    pub description: Option<Vec<u8>>,
    /// The declared flags.
    pub flags: ScriptFlags,
    /// The callback.
    pub function: Function,
}
