//! Replies of commands that have subcommands.

use crate::call::Call;
use crate::error::CommandError;

/// Returns the error for a container command whose subcommand is missing or unknown.
pub(crate) fn unknown_subcommand(call: &Call<'_, '_>, container: &str) -> CommandError {
    /// The maximum number of bytes of the unknown subcommand that the error quotes.
    const SHOWN_LEN_MAX: usize = 128;
    if call.len() < 2 {
        return CommandError::Detailed(format!(
            "ERR wrong number of arguments for '{}' command",
            container.to_ascii_lowercase()
        ));
    }
    let word = call.arg(1);
    let word = String::from_utf8_lossy(&word[..word.len().min(SHOWN_LEN_MAX)]);
    CommandError::Detailed(format!("ERR unknown subcommand '{word}'. Try {container} HELP."))
}

/// Replies with an array of help lines.
pub(crate) fn reply_help(call: &mut Call<'_, '_>, lines: &[&str]) {
    call.out.array(lines.len());
    for line in lines {
        call.out.simple(line);
    }
}
