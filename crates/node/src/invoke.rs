//! Calls the handler of a data command. Every execution path does that here, on any thread and in
//! any transaction.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Call, CommandError, Flags, Hold, Wait};
use trefoil_config::settings::Settings;
use trefoil_store::Key;
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

use crate::table::{Entry, Run};

const PANICKED: CommandError = CommandError::Other(
    "ERR internal error; any changes that the command had already made are kept",
);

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
        out: Reply<'_>,
    ) -> Result<Option<Wait>, CommandError> {
        let Invocation { entry, args, db, string_len_max, hold, first_key, is_in_script } = self;
        let Run::Data(handler, _) = entry.run else {
            unreachable!("server commands do not run in a transaction")
        };
        catch_unwind(AssertUnwindSafe(|| {
            assert!(!is_planted(Defect::HandlerPanics) || entry.spec.name != "hset", "planted");
            if first_key.is_some() {
                check_words(hold, entry, args)?;
            }
            let mut call = Call {
                args,
                txn,
                out,
                db,
                string_len_max,
                hold,
                first_key,
                is_in_script,
                wait: None,
            };
            handler(&mut call).map(|()| call.wait)
        }))
        .unwrap_or(Err(PANICKED))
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
