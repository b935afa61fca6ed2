//! Collaborative documents: the DOC commands.

mod feed;
mod maintain;
mod open;
mod room;
mod spec;
mod sync;
#[cfg(test)]
mod tests;
mod text;
mod versions;
mod view;

pub(super) use spec::DocumentSpec;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{READS, STORES};
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

const COMMANDS: &[&Command<DataHandler>] = &[
    &text::GET,
    &text::LEN,
    &text::INSERT,
    &text::DELETE,
    &text::APPEND,
    &text::SET,
    &sync::APPLY,
    &sync::STATE,
    &sync::VECTOR,
    &sync::READ,
    &versions::VERSION,
    &maintain::COMPACT,
    &maintain::REBUILD,
    &maintain::INFO,
];

/// The most bytes of an update or a text argument, and the size at which a document is full.
const BYTES_MAX: usize = 16 << 20;
/// The Y.Text that commands use unless they name another.
const DEFAULT_ROOT: &str = "text";
const NAME_BYTES_MAX: usize = 256;

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const ROOT: Arg = Arg::optional("root", "TEXT", ArgKind::String);

/// The base declarations of a command that reads a document, and of one that adds to it.
const READING: Spec = Spec {
    flags: READS,
    keys: &[KeySpec::one(1, Access::Read)],
    group: Group::Document,
    since: "7.2.0",
    complexity: "O(N) in the size of the document",
    ..Spec::BASE
};
const WRITING: Spec = Spec { flags: STORES, keys: &[KeySpec::one(1, Access::Update)], ..READING };

impl From<trefoil_document::Error> for CommandError {
    fn from(error: trefoil_document::Error) -> CommandError {
        let code = if error == trefoil_document::Error::Incomplete { "INCOMPLETE" } else { "ERR" };
        CommandError::Detailed(format!("{code} {error}"))
    }
}

/// The root that the option `TEXT` at `at` names. The option ends the command.
fn root<'c>(call: &Call<'c, '_>, at: usize) -> Result<&'c str, CommandError> {
    match call.len() - at {
        0 => Ok(DEFAULT_ROOT),
        2 if call.is(at, "TEXT") => utf8(name(call.arg(at + 1))?),
        _ => Err(CommandError::Syntax),
    }
}

fn name(bytes: &[u8]) -> Result<&[u8], CommandError> {
    let is_valid = bytes.len() <= NAME_BYTES_MAX;
    is_valid.then_some(bytes).ok_or(CommandError::Other("ERR a name may have at most 256 bytes"))
}

fn utf8(bytes: &[u8]) -> Result<&str, CommandError> {
    str::from_utf8(bytes).map_err(|_| CommandError::Other("ERR the text is not valid UTF-8"))
}

/// The argument at `at` as new content.
fn content<'c>(call: &Call<'c, '_>, at: usize) -> Result<&'c [u8], CommandError> {
    let bytes = call.arg(at);
    if bytes.len() > BYTES_MAX {
        return Err(CommandError::Other("ERR an edit of a document may have at most 16 MiB"));
    }
    call.hold.reads(work(bytes.len()))?;
    Ok(bytes)
}

/// Converts the cost of decoding this many bytes into element reads.
fn work(bytes: usize) -> u64 {
    bytes as u64 / 16
}
