//! What a caller can do wrong, and the one place that turns it into Redis's own words.

use trefoil_store::txn::{OverBudget, RecordTooLong, WrongType};
use trefoil_wire::resp::ReplyTooLong;

/// A mistake of the caller. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandError {
    /// The key holds another type.
    WrongType,
    /// Options that do not exist or do not go together.
    Syntax,
    /// Not a decimal integer of 64 bits.
    NotInteger,
    /// Not a floating point number.
    NotFloat,
    /// An integer that is not in the range the command allows.
    OutOfRange,
    /// The smallest integer where its magnitude counts.
    NotNegatable,
    /// INCR and DECR would leave 64 bits.
    Overflow,
    /// DECRBY by the smallest integer.
    DecrementOverflow,
    /// INCRBYFLOAT would yield NaN or infinity.
    NotFinite,
    /// A deadline that is not positive or does not fit; the command's name.
    InvalidExpire(&'static str),
    /// The key must be there.
    NoSuchKey,
    /// SETRANGE before the start, GETRANGE and BIT commands likewise.
    OffsetOutOfRange,
    /// A string longer than `proto-max-bulk-len`.
    TooLong,
    /// SELECT and others.
    DbOutOfRange,
    /// A number of arguments that the command's own syntax forbids; its name.
    WrongArity(&'static str),
    /// Source and destination are the same.
    SameObject,
    /// It would write more than a record of the log takes.
    RecordTooLong,
    /// The reply is longer than the client may leave unread. The client is closed; what a command that writes had to do
    /// is done.
    ReplyTooLong,
    /// No mistake: it would go through so many elements, about, which takes too long where it was run. See
    /// [`crate::Hold`].
    TakesLong(u64),
    /// Not a mistake: MIGRATE asks the node to perform its transfer. It is an error only where the client cannot be parked.
    NeedsTransfer,
    /// Not a mistake: MC.GET has to write in order to hand out a recache token, so the node runs it again as MC.CLAIM.
    NeedsRecacheToken,
    /// Anything that only one command says. The text starts with the code (`ERR ...`).
    Other(&'static str),
    /// The same with details.
    Detailed(String),
}

impl CommandError {
    /// Whether the command was refused for lack of memory.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        self.text().starts_with("OOM ")
    }

    /// The refusal of a ONCE or XADD IDMP whose earlier attempt has an unknown outcome.
    pub const IN_DOUBT: CommandError = CommandError::Other(
        "TRYAGAIN a former primary may have run this request; its outcome is known once every \
         replica of the key is reachable or removed. Retry with the same id, until that id expires",
    );

    /// The line of the reply, code first, without the leading `-`.
    #[must_use]
    pub fn text(&self) -> std::borrow::Cow<'_, str> {
        let text = match self {
            CommandError::WrongType => {
                "WRONGTYPE Operation against a key holding the wrong kind of value"
            }
            CommandError::Syntax => "ERR syntax error",
            CommandError::NotInteger => "ERR value is not an integer or out of range",
            CommandError::NotFloat => "ERR value is not a valid float",
            CommandError::OutOfRange => "ERR value is out of range",
            CommandError::NotNegatable => {
                "ERR value is out of range, value must between -9223372036854775807 and \
                 9223372036854775807"
            }
            CommandError::Overflow => "ERR increment or decrement would overflow",
            CommandError::DecrementOverflow => "ERR decrement would overflow",
            CommandError::NotFinite => "ERR increment would produce NaN or Infinity",
            CommandError::InvalidExpire(command) => {
                return format!("ERR invalid expire time in '{command}' command").into();
            }
            CommandError::NoSuchKey => "ERR no such key",
            CommandError::OffsetOutOfRange => "ERR offset is out of range",
            CommandError::TooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            CommandError::DbOutOfRange => "ERR DB index is out of range",
            CommandError::WrongArity(command) => {
                return format!("ERR wrong number of arguments for '{command}' command").into();
            }
            CommandError::SameObject => "ERR source and destination objects are the same",
            CommandError::RecordTooLong => {
                "ERR the command's writes exceed the maximum size of a log record"
            }
            CommandError::ReplyTooLong => "ERR the reply exceeds client-output-buffer-limit",
            CommandError::TakesLong(_) => "ERR the command is too slow to run in this context",
            CommandError::NeedsTransfer => {
                "ERR MIGRATE is not allowed inside a transaction or a script; send it on its own"
            }
            CommandError::NeedsRecacheToken => "ERR this MC.GET has to write; use MC.CLAIM",
            CommandError::Other(text) => text,
            CommandError::Detailed(text) => text,
        };
        text.into()
    }
}

impl From<RecordTooLong> for CommandError {
    fn from(_: RecordTooLong) -> CommandError {
        CommandError::RecordTooLong
    }
}

impl From<OverBudget> for CommandError {
    fn from(OverBudget { available }: OverBudget) -> CommandError {
        CommandError::Detailed(format!(
            "OOM writing this value at once needs more than the {available} bytes that are left \
             below the memory limit. Write it in parts, or raise the limit."
        ))
    }
}

impl From<ReplyTooLong> for CommandError {
    fn from(_: ReplyTooLong) -> CommandError {
        CommandError::ReplyTooLong
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> CommandError {
        CommandError::WrongType
    }
}
