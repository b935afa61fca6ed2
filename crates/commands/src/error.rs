//! Command errors, and their conversion to the error messages that Redis uses.

use trefoil_store::txn::{OverBudget, RecordTooLong, WrongType};
use trefoil_wire::refusal::{Code, ErrorReply, Refusal};
use trefoil_wire::resp::ReplyTooLong;

/// The reason why a command failed. Unless a variant says otherwise, no data was changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandError {
    /// The key holds another type.
    WrongType,
    /// An option is unknown, or options conflict.
    Syntax,
    /// Not a decimal integer of 64 bits.
    NotInteger,
    /// Not a floating point number.
    NotFloat,
    /// An integer that is not in the range the command allows.
    OutOfRange,
    /// The argument is `i64::MIN`, but the command needs its absolute value.
    NotNegatable,
    /// INCR or DECR would overflow a 64-bit integer.
    Overflow,
    /// The argument of DECRBY is `i64::MIN`.
    DecrementOverflow,
    /// INCRBYFLOAT would yield NaN or infinity.
    NotFinite,
    /// The expiry time is not positive, or overflows. Holds the command's name.
    InvalidExpire(&'static str),
    /// The command requires an existing key.
    NoSuchKey,
    /// The offset of SETRANGE is negative.
    OffsetOutOfRange,
    /// A string longer than `proto-max-bulk-len`.
    TooLong,
    /// The database index of SELECT or another command is out of range.
    DbOutOfRange,
    /// The command's syntax does not allow this number of arguments. Holds the command's name.
    WrongArity(&'static str),
    /// Source and destination are the same.
    SameObject,
    /// The command's writes would exceed the maximum size of a log record.
    RecordTooLong,
    /// The reply exceeds the client's output buffer limit, so the connection is closed. The
    /// command's writes, if any, have taken effect.
    ReplyTooLong,
    /// Not a mistake: the command would process about this many elements, which takes too long in
    /// the context where it was run. See [`crate::Hold`].
    TakesLong(u64),
    /// Not a mistake: MIGRATE asks the node to perform its transfer. It is an error only where the
    /// client cannot be parked.
    NeedsTransfer,
    /// Not a mistake: MC.GET has to write in order to hand out a recache token, so the node runs it
    /// again as MC.CLAIM.
    NeedsRecacheToken,
    /// A refusal that has no details.
    Refused(Refusal),
    /// An error that is specific to one command. The text starts with the code (`ERR ...`).
    Other(&'static str),
    /// Like `Other`, with a text that is built at run time.
    Detailed(String),
}

impl CommandError {
    /// Whether the command was refused for lack of memory.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        Code::OutOfMemory.begins(&self.text())
    }

    /// The refusal of a ONCE or XADD IDMP whose earlier attempt has an unknown outcome.
    pub const IN_DOUBT: CommandError = CommandError::Refused(Refusal::EarlierAttemptInDoubt);

    /// Returns the text of the error reply, starting with the code and without the leading `-`.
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
            CommandError::Refused(refusal) => refusal.text(),
            CommandError::Other(text) => text,
            CommandError::Detailed(text) => text,
        };
        text.into()
    }
}

impl From<Refusal> for CommandError {
    fn from(refusal: Refusal) -> CommandError {
        CommandError::Refused(refusal)
    }
}

/// Keeps only the text, which is all that a command's reply needs.
impl From<ErrorReply> for CommandError {
    fn from(reply: ErrorReply) -> CommandError {
        CommandError::Detailed(reply.into())
    }
}

impl From<CommandError> for ErrorReply {
    fn from(error: CommandError) -> ErrorReply {
        match error {
            CommandError::Refused(refusal) => refusal.into(),
            other => other.text().into_owned().into(),
        }
    }
}

impl From<RecordTooLong> for CommandError {
    fn from(_: RecordTooLong) -> CommandError {
        CommandError::RecordTooLong
    }
}

impl From<OverBudget> for CommandError {
    fn from(excess: OverBudget) -> CommandError {
        CommandError::Detailed(match excess {
            OverBudget::Process(available) => format!(
                "OOM the command needs more than the {available} bytes that are left below the \
                 memory limit. Work on smaller parts, or raise the limit."
            ),
            OverBudget::Data(room) => format!(
                "OOM the command would add more than the {room} bytes that 'maxmemory' has room \
                 for. Write a smaller value, delete keys, or raise maxmemory."
            ),
        })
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
