//! MIGRATE: its declaration and arguments. A handler cannot use the network, so the node performs
//! the transfer.

use std::ops::Range;

use trefoil_wire::Args;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::WRITES;
use crate::numbers::parse_i64;
use crate::properties::Traits;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};

const KEY_AT: usize = 3;
const OPTIONS_AT: usize = 6;
/// Replaces a timeout that is not positive.
const TIMEOUT_DEFAULT_MS: u64 = 1_000;

const CREDENTIALS: &[Arg] =
    &[Arg::required("username", ArgKind::String), Arg::required("password", ArgKind::String)];

pub(super) const MIGRATE: Command<DataHandler> = Command::new(
    Spec {
        name: "migrate",
        arity: -6,
        flags: WRITES.with(Flags::MOVABLE_KEYS).with(Flags::DANGEROUS),
        keys: &[
            KeySpec { locate: Some(single_key), ..KeySpec::one(KEY_AT as u8, Access::ReadDelete) },
            KeySpec {
                last: -1,
                ..KeySpec::after_keyword("KEYS", -2, Access::ReadDeleteListed, listed_keys)
            },
        ],
        since: "2.6.0",
        summary: "Moves or copies keys to another server.",
        complexity: "O(N) in the size of the values",
        args: &[
            Arg::required("host", ArgKind::String),
            Arg::required("port", ArgKind::Integer),
            Arg::required("key", ArgKind::Key(0)),
            Arg::required("destination-db", ArgKind::Integer),
            Arg::required("timeout", ArgKind::Integer),
            Arg::optional("copy", "COPY", ArgKind::PureToken),
            Arg::optional("replace", "REPLACE", ArgKind::PureToken),
            Arg::optional(
                "authentication",
                "",
                ArgKind::OneOf(&[
                    Arg::with_token("auth", "AUTH", ArgKind::String),
                    Arg::with_token("auth2", "AUTH2", ArgKind::Block(CREDENTIALS)),
                ]),
            ),
            Arg::optional("keys", "KEYS", ArgKind::Block(&[Arg::several("key", ArgKind::Key(1))])),
        ],
        tips: &["nondeterministic_output"],
        is_secret: |args, at| {
            let follows = |distance, word: &[u8]| {
                at >= OPTIONS_AT + distance && args.get(at - distance).eq_ignore_ascii_case(word)
            };
            follows(1, b"AUTH") || follows(1, b"AUTH2") || follows(2, b"AUTH2")
        },
        traits: Traits::EXTERNAL_EFFECTS,
        ..Spec::BASE
    },
    migrate,
);

fn migrate(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let keys = Migrate::parse(call.args)?.keys;
    call.txn.check_room(keys.map(|at| call.args.get(at).len()))?;
    Err(CommandError::NeedsTransfer)
}

fn single_key(args: Args<'_>) -> Range<usize> {
    Migrate::parse(args).ok().map(|it| it.keys).filter(|keys| keys.start == KEY_AT).unwrap_or(0..0)
}

fn listed_keys(args: Args<'_>) -> Range<usize> {
    Migrate::parse(args).ok().map(|it| it.keys).filter(|keys| keys.start > KEY_AT).unwrap_or(0..0)
}

/// The arguments of MIGRATE.
#[derive(Clone, Default)]
pub struct Migrate {
    /// The target's name or address.
    pub host: String,
    /// The target's port.
    pub port: u16,
    /// The database on the target.
    pub db: i64,
    /// The longest wait for any one network operation; positive.
    pub timeout_ms: u64,
    /// COPY: the source keeps its keys.
    pub copies: bool,
    /// REPLACE: keys on the target are overwritten.
    pub replaces: bool,
    /// The arguments of AUTH on the target; empty for none.
    pub credentials: Vec<Vec<u8>>,
    /// The indexes of the arguments that are keys.
    pub keys: Range<usize>,
}

impl Migrate {
    /// Parses a call, including the command's name.
    pub fn parse(args: Args<'_>) -> Result<Migrate, CommandError> {
        if args.len() < OPTIONS_AT {
            return Err(CommandError::WrongArity("migrate"));
        }
        let mut migrate = Migrate { keys: KEY_AT..KEY_AT + 1, ..Migrate::default() };
        migrate.read_options(args)?;
        let integer = |at| parse_i64(args.get(at)).ok_or(CommandError::NotInteger);
        let timeout_ms = u64::try_from(integer(5)?).ok().filter(|&ms| ms > 0);
        migrate.timeout_ms = timeout_ms.unwrap_or(TIMEOUT_DEFAULT_MS);
        migrate.db = integer(4)?;
        migrate.port = u16::try_from(integer(2)?).map_err(|_| CommandError::NotInteger)?;
        migrate.host = String::from_utf8_lossy(args.get(1)).into_owned();
        Ok(migrate)
    }

    fn read_options(&mut self, args: Args<'_>) -> Result<(), CommandError> {
        let mut at = OPTIONS_AT;
        while at < args.len() {
            let option = args.get(at);
            let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            at += 1;
            match () {
                () if is("COPY") => self.copies = true,
                () if is("REPLACE") => self.replaces = true,
                () if is("AUTH") || is("AUTH2") => {
                    let end = at + 1 + usize::from(is("AUTH2"));
                    if end > args.len() {
                        return Err(CommandError::Syntax);
                    }
                    self.credentials = (at..end).map(|at| args.get(at).to_vec()).collect();
                    at = end;
                }
                () if is("KEYS") && args.get(KEY_AT).is_empty() => {
                    self.keys = at..args.len();
                    break;
                }
                () if is("KEYS") => {
                    return Err(CommandError::Other(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                () => return Err(CommandError::Syntax),
            }
        }
        Ok(())
    }
}
