//! Calls the handler of a data command. Every execution path does that here, on any thread and in
//! any transaction.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Call, CommandError, Flags, Hold, Traits, Wait};
use trefoil_config::settings::Settings;
use trefoil_store::Key;
use trefoil_store::txn::{OverBudget, Txn};
use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use crate::table::{Entry, Run};

const PANICKED: CommandError = CommandError::Other(
    "ERR internal error; any changes that the command had already made are kept",
);

/// A shorter request is exempt from the memory limit in every mode, so it is not estimated.
const LARGE_REQUEST_BYTES: u64 = 64 << 10;

/// One call of a data command.
pub(crate) struct Invocation<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) args: Args<'a>,
    pub(crate) db: u8,
    pub(crate) string_len_max: usize,
    /// Whether the handler may ask to run again on detached keys.
    pub(crate) hold: Hold,
    /// The command's only key, if it has been hashed already.
    pub(crate) first_key: Option<Key<'a>>,
    pub(crate) is_in_script: bool,
}

impl<'a> Invocation<'a> {
    /// A call that keeps its locks however long it takes.
    #[inline]
    pub(crate) fn new(entry: &'a Entry, args: Args<'a>, db: u8, settings: &Settings) -> Self {
        let string_len_max = string_len_max(settings);
        Invocation {
            entry,
            args,
            db,
            string_len_max,
            hold: Hold::Long,
            first_key: None,
            is_in_script: false,
        }
    }

    /// Runs the handler, and turns a panic into an error. Returns what the command would wait for,
    /// if it found nothing and has written the reply of its non-blocking form.
    #[inline(always)]
    pub(crate) fn run(
        self,
        txn: &mut Txn<'_>,
        Reply { buf, protocol }: Reply<'_>,
    ) -> Result<Option<Wait>, CommandError> {
        let Invocation { entry, args, db, string_len_max, hold, first_key, is_in_script } = self;
        let Run::Data(handler, _) = entry.run else {
            unreachable!("server commands do not run in a transaction")
        };
        // Only a command that changes nothing can still be refused while it replies.
        if !entry.spec.flags.has(Flags::WRITE) {
            // A script copies the reply to its heap.
            buf.begin_memory_limit(txn.available_memory() >> u8::from(is_in_script));
        } else if takes_memory(entry) {
            reserve_request(txn, args, is_in_script, hold)?;
        }
        let result = catch_unwind(AssertUnwindSafe(|| {
            assert!(!is_planted(Defect::HandlerPanics) || entry.spec.name != "hset", "planted");
            if first_key.is_some() {
                check_words(hold, entry, args)?;
            }
            let mut call = Call {
                args,
                txn,
                out: Reply::new(buf, protocol),
                db,
                string_len_max,
                hold,
                first_key,
                is_in_script,
                wait: None,
            };
            handler(&mut call).map(|()| call.wait)
        }));
        if buf.end_memory_limit() {
            return Err(OverBudget::Process(txn.available_memory()).into());
        }
        result.unwrap_or(Err(PANICKED))
    }
}

/// Whether a command stores its arguments. A feed slot fits its own batches to the limit.
#[inline]
pub(crate) fn takes_memory(entry: &Entry) -> bool {
    entry.spec.flags.has(Flags::DENYOOM) && !entry.has(Traits::APPENDS_CHANGES)
}

/// Reserves the memory for storing and logging a write's arguments. Its handler reserves any more.
#[inline]
fn reserve_request(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    is_in_script: bool,
    hold: Hold,
) -> Result<(), OverBudget> {
    match args.payload_len() {
        len if is_in_script => txn.reserve_call(len),
        ..LARGE_REQUEST_BYTES => Ok(()),
        len if hold == Hold::Long => txn.reserve(txn.request_budget(len, 1)),
        // The command may run again on detached keys, and must not reserve twice.
        len => txn.request_budget(len, 1).check(),
    }
}

/// The longest string that a command may create, in bytes.
#[inline]
pub(crate) fn string_len_max(settings: &Settings) -> usize {
    settings.proto_max_bulk_len.load(Relaxed) as usize
}

/// Estimates from the argument count whether the command is short enough to run under its key's
/// lock. A read visits one element per argument, and a write one per two.
#[inline]
fn check_words(hold: Hold, entry: &Entry, args: Args<'_>) -> Result<(), CommandError> {
    let words = args.len() as u64;
    if entry.spec.flags.has(Flags::WRITE) { hold.writes(words / 2) } else { hold.reads(words) }
}
