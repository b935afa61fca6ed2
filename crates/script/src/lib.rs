//! The Lua sandbox for scripts, functions and conflict handlers.
//!
//! An [`Engine`] is one LuaJIT interpreter with the Redis scripting API. It has no access to keys,
//! clocks or sockets: commands go through the [`Host`] that the caller supplies for each run.
//! [`conflict`] runs conflict handlers in the same kind of VM, with deterministic limits.

mod budget;
pub mod conflict;
mod context;
mod convert;
mod engine;
mod function;
mod host;
mod library;
mod libs;
mod options;
mod portable;
mod source;
mod stack;
mod vm;

pub use engine::{Engine, Invocation};
pub use function::{Function, LibraryFunction};
pub use host::{Abort, Host, LogLevel};
pub use library::Library;
pub use source::analysis::{Analysis, Argument};
pub use source::shebang::{ScriptFlags, library_name};
pub use source::{Script, Sha, check_len, sha1_hex};
