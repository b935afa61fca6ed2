//! The context that a command handler receives, and helpers to parse its arguments.

use std::ops::Range;

use trefoil_store::Key;
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use crate::error::CommandError;
use crate::hold::Hold;
use crate::wait::Wait;

/// The handler of a command that operates on data.
pub type DataHandler = fn(&mut Call<'_, '_>) -> Result<(), CommandError>;

/// One invocation of a command. If the handler returns an error, its partial reply is discarded,
/// and it must not have changed any data. The exception is [`CommandError::ReplyTooLong`], which
/// may follow a write.
pub struct Call<'c, 't> {
    /// The arguments, the command's name first.
    pub args: Args<'c>,
    /// The transaction, holding the stripes of the declared keys.
    pub txn: &'c mut Txn<'t>,
    /// The writer for the reply.
    pub out: Reply<'c>,
    /// The database that the connection has selected.
    pub db: u8,
    /// The maximum length of a string, in bytes (`proto-max-bulk-len`).
    pub string_len_max: usize,
    /// Limits the work that the command may do while it holds its keys.
    pub hold: Hold,
    /// The key at index 1, if it has been computed already.
    pub first_key: Option<Key<'c>>,
    /// A script has made the call.
    pub is_in_script: bool,
    /// Set by a blocking command that found no data, to say what it would wait for. The reply that
    /// it has written is for clients that cannot block.
    pub wait: Option<Wait>,
}

impl<'c> Call<'c, '_> {
    /// The key at an argument's index.
    #[inline]
    #[must_use]
    pub fn key(&self, at: usize) -> Key<'c> {
        match self.first_key {
            Some(key) if at == 1 => key,
            _ => self.txn.key(self.args.get(at)),
        }
    }

    /// The argument at an index.
    #[inline]
    #[must_use]
    pub fn arg(&self, at: usize) -> &'c [u8] {
        self.args.get(at)
    }

    /// The number of arguments, including the command's name.
    #[must_use]
    pub fn len(&self) -> usize {
        self.args.len()
    }

    /// Always false, because the arguments include the command's name.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.args.len() == 0
    }

    /// Parses the argument at an index as an integer, as strictly as Redis does.
    pub fn integer(&self, at: usize) -> Result<i64, CommandError> {
        crate::numbers::parse_i64(self.arg(at)).ok_or(CommandError::NotInteger)
    }

    /// Parses an integer whose sign selects a direction. Rejects `i64::MIN`, which has no negation.
    pub(crate) fn negatable(&self, at: usize) -> Result<i64, CommandError> {
        Some(self.integer(at)?).filter(|&n| n != i64::MIN).ok_or(CommandError::NotNegatable)
    }

    /// Parses `numkeys` at `at` and returns the indexes of the keys that follow it. At least one
    /// more argument must follow the keys.
    pub(crate) fn counted_keys(&self, at: usize) -> Result<Range<usize>, CommandError> {
        let count = crate::numbers::parse_i64(self.arg(at)).filter(|&count| count > 0);
        let count = count.ok_or(CommandError::Other("ERR numkeys should be greater than 0"))?;
        let end = usize::try_from(count).ok().and_then(|count| (at + 1).checked_add(count));
        end.filter(|&end| end < self.len()).map(|end| at + 1..end).ok_or(CommandError::Syntax)
    }

    /// Parses the argument at `at` as a count of elements to remove. Zero is allowed.
    pub(crate) fn unsigned(&self, at: usize) -> Result<u64, CommandError> {
        crate::numbers::parse_i64(self.arg(at))
            .and_then(|number| u64::try_from(number).ok())
            .ok_or(CommandError::Other("ERR value is out of range, must be positive"))
    }

    /// Parses an optional `COUNT n` at `at`, which must be the last option. The default is 1.
    pub(crate) fn pop_count(&self, at: usize) -> Result<u64, CommandError> {
        if at == self.len() {
            return Ok(1);
        }
        if !self.is(at, "COUNT") || at + 1 == self.len() {
            return Err(CommandError::Syntax);
        }
        let count = crate::numbers::parse_i64(self.arg(at + 1)).filter(|&count| count > 0);
        let count = count.ok_or(CommandError::Other("ERR count should be greater than 0"))?;
        if at + 2 == self.len() { Ok(count.unsigned_abs()) } else { Err(CommandError::Syntax) }
    }

    /// Whether the argument at an index equals `word`, ignoring ASCII case.
    #[must_use]
    pub fn is(&self, at: usize, word: &str) -> bool {
        self.arg(at).eq_ignore_ascii_case(word.as_bytes())
    }
}
