//! What is declared of a command.

use std::ops::{BitOr, Range};

use trefoil_clock::FeatureLevel;
use trefoil_wire::Args;

use crate::numbers::parse_i64;

/// A command: its declaration and its code. `H` is the kind of handler.
pub struct Command<H: 'static> {
    /// The declaration.
    pub spec: Spec,
    /// The code.
    pub run: H,
    /// Commands that are its first argument (`CONFIG GET`); empty for most.
    pub subcommands: &'static [Command<H>],
}

impl<H> Command<H> {
    /// A command without subcommands.
    pub const fn new(spec: Spec, run: H) -> Command<H> {
        Command { spec, run, subcommands: &[] }
    }
}

/// The declaration of a command, in the terms of COMMAND INFO and COMMAND DOCS.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Lower case; a subcommand's own name without its container's.
    pub name: &'static str,
    /// Arguments with the name: exactly n, or at least -n.
    pub arity: i16,
    /// What it does and where it is allowed.
    pub flags: Flags,
    /// Where its keys are.
    pub keys: &'static [KeySpec],
    /// The chapter of the manual.
    pub group: Group,
    /// The release of Redis that had it first.
    pub since: &'static str,
    /// The feature level that the cluster must have reached, because of what the command writes.
    pub level: FeatureLevel,
    /// One line.
    pub summary: &'static str,
    /// In the terms of COMMAND DOCS.
    pub complexity: &'static str,
    /// For COMMAND DOCS.
    pub args: &'static [Arg],
    /// Hints for clients and proxies that COMMAND INFO passes on.
    pub tips: &'static [&'static str],
    /// What keyspace notifications call all that it does, see [`Events`].
    pub event: &'static str,
    /// The same where it depends on the arguments, or is not one thing.
    pub events: Option<fn(Args<'_>) -> Events>,
    /// Keys whose places the arguments do not tell: what is done with them.
    pub unknown_keys: &'static [Access],
    /// Calls that do less than the flags say, what does least first.
    pub forms: &'static [Form],
    /// Whether the argument of a call at an index is a secret, which SLOWLOG and MONITOR do not show.
    pub is_secret: fn(Args<'_>, usize) -> bool,
}

/// What keyspace notifications call what a call has done. Empty: as it is called by itself (`set`, `sadd`, `del`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Events {
    /// A value was made or changed. One that ends in `_` gets `from` or `to` behind it.
    pub change: &'static str,
    /// Elements were taken out. If none is left the record tells of a delete only, so this says how it came to that.
    pub removal: &'static str,
}

impl Events {
    /// Changes that are called by themselves, and a removal that is called this.
    pub(crate) const fn removing(removal: &'static str) -> Events {
        Events { change: "", removal }
    }
}

/// The word behind the keys that the argument at `at` counts; empty: there is none.
pub(crate) fn behind_keys(args: Args<'_>, at: usize) -> &[u8] {
    let mut words = args.iter().skip(at);
    let count = words.next().and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
    count.and_then(|count| words.nth(count)).unwrap_or_default()
}

/// A call of a command that does without some of its options, and so needs less than others.
#[derive(Clone, Copy, Debug)]
pub struct Form {
    /// A call has this form if none of these words is among its arguments behind the first.
    pub without: &'static [&'static str],
    /// Its flags.
    pub flags: Flags,
}

impl Spec {
    /// A declaration to start from with `..Spec::BASE`.
    pub const BASE: Spec = Spec {
        name: "",
        arity: -1,
        flags: Flags::NONE,
        keys: &[],
        group: Group::Generic,
        since: "1.0.0",
        level: FeatureLevel::BASE,
        summary: "",
        complexity: "O(1)",
        args: &[],
        tips: &[],
        event: "",
        events: None,
        unknown_keys: &[],
        forms: &[],
        is_secret: |_, _| false,
    };

    /// Whether a call with this many arguments (the name included) fits.
    #[inline]
    #[must_use]
    pub fn takes(&self, len: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity >= 0 { len == arity } else { len >= arity }
    }

    /// What a call has done, in the words of keyspace notifications.
    #[must_use]
    pub fn events(&self, args: Args<'_>) -> Events {
        let overwrites = self.keys.first().is_some_and(|keys| keys.access == Access::Overwrite);
        match self.events {
            Some(events) => events(args),
            None if overwrites => Events { change: self.event, removal: "" },
            None => Events { change: self.event, removal: self.event },
        }
    }

    /// Which of its forms a call has. None: it may do all that is declared.
    #[must_use]
    pub fn form(&self, args: Args<'_>) -> Option<usize> {
        let has =
            |word: &&str| args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        self.forms.iter().position(|form| !form.without.iter().any(has))
    }

    /// The declaration of calls of that form.
    #[must_use]
    pub fn of_form(&self, form: usize) -> Spec {
        Spec { flags: self.forms[form].flags, forms: &[], ..*self }
    }
}

/// A set of properties of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flags(u32);

impl Flags {
    /// None.
    pub const NONE: Flags = Flags(0);
    /// It may change data.
    pub const WRITE: Flags = Flags(1);
    /// It reads data and changes none.
    pub const READONLY: Flags = Flags(1 << 1);
    /// It may need more memory: refused when `maxmemory` is reached.
    pub const DENYOOM: Flags = Flags(1 << 2);
    /// It is about the server itself.
    pub const ADMIN: Flags = Flags(1 << 3);
    /// It is about channels.
    pub const PUBSUB: Flags = Flags(1 << 4);
    /// Not allowed in scripts.
    pub const NOSCRIPT: Flags = Flags(1 << 5);
    /// Allowed while data is loaded.
    pub const LOADING: Flags = Flags(1 << 6);
    /// Allowed on a follower that has lost its leader.
    pub const STALE: Flags = Flags(1 << 7);
    /// Not shown by MONITOR.
    pub const SKIP_MONITOR: Flags = Flags(1 << 8);
    /// Not kept by SLOWLOG.
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 9);
    /// Constant or logarithmic time.
    pub const FAST: Flags = Flags(1 << 10);
    /// Allowed before AUTH.
    pub const NO_AUTH: Flags = Flags(1 << 11);
    /// It may be refused where writes are refused, though it is none (PUBLISH).
    pub const MAY_REPLICATE: Flags = Flags(1 << 12);
    /// Not allowed within MULTI.
    pub const NO_MULTI: Flags = Flags(1 << 13);
    /// It may park its connection.
    pub const BLOCKING: Flags = Flags(1 << 14);
    /// Its keys can't be told from its arguments alone.
    pub const MOVABLE_KEYS: Flags = Flags(1 << 15);
    /// Allowed while a script runs for too long.
    pub const ALLOW_BUSY: Flags = Flags(1 << 16);
    /// Not allowed while a follower loads its leader's data and still serves its own.
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 17);
    /// A call may have no keys at all.
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 18);
    /// Not shown: its arguments from index 2 on are another command, as in ONCE.
    pub const WRAPS: Flags = Flags(1 << 22);
    /// Not shown: the command changes the replicated catalog, so followers forward it.
    pub const CATALOG: Flags = Flags(1 << 23);
    /// Ours, not shown: it walks over keys that it does not name, a stripe at a time.
    pub const WALKS: Flags = Flags(1 << 24);
    /// Ours, not shown: it needs the exclusive gate.
    pub const EXCLUSIVE: Flags = Flags(1 << 25);
    /// Ours: shown in the ACL category `dangerous`.
    pub const DANGEROUS: Flags = Flags(1 << 26);
    /// Ours: executed at once within MULTI instead of being queued (EXEC, DISCARD, ...).
    pub const NOT_QUEUED: Flags = Flags(1 << 27);
    /// Ours: shown in the ACL categories `admin` and `dangerous`, though it only tells.
    pub const REVEALS: Flags = Flags(1 << 28);
    /// Ours: shown in the ACL category `connection`, whatever its chapter.
    pub const CONNECTION: Flags = Flags(1 << 29);
    /// Ours: shown in the ACL categories `list`, `set` and `sortedset` instead of its chapter's.
    pub const ELEMENTS: Flags = Flags(1 << 30);

    /// Whether all of `other` are set.
    #[inline]
    #[must_use]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether any of `other` is set.
    #[inline]
    #[must_use]
    pub const fn has_any(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }

    /// Both sets together, in constants.
    #[must_use]
    pub const fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// The names that COMMAND INFO shows, in its order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        const NAMES: [(Flags, &str); 19] = [
            (Flags::WRITE, "write"),
            (Flags::READONLY, "readonly"),
            (Flags::DENYOOM, "denyoom"),
            (Flags::ADMIN, "admin"),
            (Flags::PUBSUB, "pubsub"),
            (Flags::NOSCRIPT, "noscript"),
            (Flags::BLOCKING, "blocking"),
            (Flags::LOADING, "loading"),
            (Flags::STALE, "stale"),
            (Flags::SKIP_MONITOR, "skip_monitor"),
            (Flags::SKIP_SLOWLOG, "skip_slowlog"),
            (Flags::FAST, "fast"),
            (Flags::NO_AUTH, "no_auth"),
            (Flags::MAY_REPLICATE, "may_replicate"),
            (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
            (Flags::NO_ASYNC_LOADING, "no_async_loading"),
            (Flags::NO_MULTI, "no_multi"),
            (Flags::MOVABLE_KEYS, "movablekeys"),
            (Flags::ALLOW_BUSY, "allow_busy"),
        ];
        NAMES.into_iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

impl BitOr for Flags {
    type Output = Flags;

    fn bitor(self, other: Flags) -> Flags {
        self.with(other)
    }
}

/// The chapter of the manual a command stands in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// Keys of any type.
    Generic,
    /// Strings and counters.
    String,
    /// Strings as rows of bits.
    Bitmap,
    /// Values in order.
    List,
    /// Members, each once.
    Set,
    /// Fields with values.
    Hash,
    /// Members in the order of their scores.
    SortedSet,
    /// Streams and consumer groups.
    Stream,
    /// Collaborative documents.
    Document,
    /// JSON documents.
    Json,
    /// Cardinality estimates.
    HyperLogLog,
    /// Geospatial indexes.
    Geo,
    /// The connection itself.
    Connection,
    /// The server.
    Server,
    /// Channels.
    Pubsub,
    /// MULTI and what belongs to it.
    Transactions,
    /// Scripts and functions.
    Scripting,
    /// The cluster that a node belongs to.
    Cluster,
    /// What clients of Sentinel ask.
    Sentinel,
}

impl Group {
    /// As COMMAND DOCS spells it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::Bitmap => "bitmap",
            Group::List => "list",
            Group::Set => "set",
            Group::Hash => "hash",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::Document => "document",
            Group::Json => "json",
            Group::HyperLogLog => "hyperloglog",
            Group::Geo => "geo",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Pubsub => "pubsub",
            Group::Transactions => "transactions",
            Group::Scripting => "scripting",
            Group::Cluster => "cluster",
            Group::Sentinel => "sentinel",
        }
    }
}

/// What a command does with a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Reads the value: `RO ACCESS`.
    Read,
    /// Reads only what is known about the key: `RO`.
    Inspect,
    /// Overwrites without reading: `OW UPDATE`.
    Overwrite,
    /// Overwrites what may be new: `OW INSERT`.
    Insert,
    /// Reads and changes: `RW ACCESS UPDATE`.
    ReadUpdate,
    /// Changes without showing: `RW UPDATE`.
    Update,
    /// Adds to what may be there: `RW INSERT`.
    Extend,
    /// Reads and changes, or less, as the options say: `RW ACCESS UPDATE VARIABLE_FLAGS`.
    Variable,
    /// Shows and deletes: `RW ACCESS DELETE`.
    ReadDelete,
    /// Takes a part out: `RW DELETE`.
    Remove,
    /// Changes one part and takes another out: `RW UPDATE DELETE`.
    UpdateRemove,
    /// Deletes, after a comparison if the options say so: `RW DELETE VARIABLE_FLAGS`.
    VariableDelete,
    /// Deletes: `RM DELETE`.
    Delete,
    /// Reads a value in which Redis, but not Trefoil, caches the result: `RW ACCESS`.
    ReadCaching,
    /// Reads and adds: `RW ACCESS INSERT`.
    ReadExtend,
    /// Overwrites if an option says so: `OW UPDATE VARIABLE_FLAGS`.
    OptionalOverwrite,
    /// Reads and deletes keys that a keyword search may miss: `RW ACCESS DELETE INCOMPLETE`.
    ReadDeleteListed,
    /// It is no key but a channel, which has a slot like one: `not_key`.
    Channel,
}

impl Access {
    /// The flags that COMMAND INFO shows for such a key.
    #[must_use]
    pub fn names(self) -> &'static [&'static str] {
        match self {
            Access::Read => &["RO", "access"],
            Access::Inspect => &["RO"],
            Access::Overwrite => &["OW", "update"],
            Access::Insert => &["OW", "insert"],
            Access::ReadUpdate => &["RW", "access", "update"],
            Access::Update => &["RW", "update"],
            Access::Extend => &["RW", "insert"],
            Access::Variable => &["RW", "access", "update", "variable_flags"],
            Access::ReadDelete => &["RW", "access", "delete"],
            Access::Remove => &["RW", "delete"],
            Access::UpdateRemove => &["RW", "update", "delete"],
            Access::VariableDelete => &["RW", "delete", "variable_flags"],
            Access::Delete => &["RM", "delete"],
            Access::ReadCaching => &["RW", "access"],
            Access::ReadExtend => &["RW", "access", "insert"],
            Access::OptionalOverwrite => &["OW", "update", "variable_flags"],
            Access::ReadDeleteListed => &["RW", "access", "delete", "incomplete"],
            Access::Channel => &["not_key"],
        }
    }
}

/// A run of keys among the arguments.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Index of the first key; the name is 0.
    pub first: u8,
    /// The argument before the first key says how many there are; `last` means nothing then.
    pub counted: bool,
    /// Index of the last one; negative counts from the end, -1 is the last argument.
    pub last: i8,
    /// Distance between keys.
    pub step: u8,
    /// What is done with them.
    pub access: Access,
    /// For COMMAND INFO: the keys follow this word, which clients search for from this index.
    pub keyword: Option<(&'static str, i8)>,
    /// Overrides `first` and `last` for keys whose positions depend on options.
    pub locate: Option<LocateKeys>,
}

/// Returns the indexes of keys in a call. It must agree with the command's own parser.
pub type LocateKeys = fn(Args<'_>) -> Range<usize>;

impl KeySpec {
    /// One key at an index.
    #[must_use]
    pub const fn one(at: u8, access: Access) -> KeySpec {
        KeySpec {
            first: at,
            counted: false,
            last: at as i8,
            step: 1,
            access,
            keyword: None,
            locate: None,
        }
    }

    /// Every `step`-th argument from `first` to the end.
    #[must_use]
    pub const fn to_end(first: u8, step: u8, access: Access) -> KeySpec {
        KeySpec { first, counted: false, last: -1, step, access, keyword: None, locate: None }
    }

    /// As many keys as the argument at an index says, right behind it.
    #[must_use]
    pub const fn counted(at: u8, access: Access) -> KeySpec {
        KeySpec {
            first: at + 1,
            counted: true,
            last: 0,
            step: 1,
            access,
            keyword: None,
            locate: None,
        }
    }

    /// The same where a value follows each key.
    #[must_use]
    pub const fn counted_pairs(at: u8, access: Access) -> KeySpec {
        KeySpec { step: 2, ..KeySpec::counted(at, access) }
    }

    /// From an index to so many arguments before the end, 1 for the last one.
    #[must_use]
    pub const fn up_to(first: u8, from_end: i8, access: Access) -> KeySpec {
        KeySpec {
            first,
            counted: false,
            last: -from_end,
            step: 1,
            access,
            keyword: None,
            locate: None,
        }
    }

    /// A key that follows a keyword.
    #[must_use]
    pub const fn after_keyword(
        word: &'static str,
        search_from: i8,
        access: Access,
        locate: LocateKeys,
    ) -> KeySpec {
        KeySpec {
            keyword: Some((word, search_from)),
            locate: Some(locate),
            ..KeySpec::one(0, access)
        }
    }

    /// The indexes of the keys in a call. A number of keys that is none, or more than there are arguments, means none:
    /// the command will say so.
    pub fn indexes(self, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        if let Some(locate) = self.locate {
            return locate(args).step_by(usize::from(self.step));
        }
        let (first, len) = (usize::from(self.first), args.len());
        let last = match self.last {
            _ if self.counted => {
                let count = args.iter().nth(first - 1).and_then(parse_i64);
                let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
                match count.checked_sub(1) {
                    Some(others) => others.saturating_mul(self.step.into()).saturating_add(first),
                    None => first - 1,
                }
            }
            last if last < 0 => len.saturating_sub(usize::from(last.unsigned_abs())),
            last => usize::from(last.unsigned_abs()).min(len.saturating_sub(1)),
        };
        let end = if last < len { last + 1 } else { 0 };
        (first..end).step_by(usize::from(self.step))
    }
}

/// An argument, for COMMAND DOCS.
#[derive(Clone, Copy, Debug)]
pub struct Arg {
    /// Its name.
    pub name: &'static str,
    /// What it is.
    pub kind: ArgKind,
    /// The word before or instead of the value; empty for none.
    pub token: &'static str,
    /// May be left out.
    pub optional: bool,
    /// May be given several times.
    pub multiple: bool,
}

impl Arg {
    /// A required argument.
    #[must_use]
    pub const fn required(name: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token: "", optional: false, multiple: false }
    }

    /// An optional argument, behind a word (or, with [`ArgKind::PureToken`], the word itself).
    #[must_use]
    pub const fn optional(name: &'static str, token: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token, optional: true, multiple: false }
    }

    /// A required value behind a word, as a choice or within a block.
    #[must_use]
    pub const fn behind(name: &'static str, token: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token, optional: false, multiple: false }
    }

    /// A word that stands for itself, as a choice.
    #[must_use]
    pub const fn word(name: &'static str, token: &'static str) -> Arg {
        Arg::behind(name, token, ArgKind::PureToken)
    }

    /// One or more.
    #[must_use]
    pub const fn several(name: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token: "", optional: false, multiple: true }
    }
}

/// The kind of an argument.
#[derive(Clone, Copy, Debug)]
pub enum ArgKind {
    /// A key; the index of its key spec.
    Key(u8),
    /// Any bytes.
    String,
    /// A signed integer.
    Integer,
    /// A floating point number.
    Double,
    /// Seconds or milliseconds since 1970.
    UnixTime,
    /// A glob pattern.
    Pattern,
    /// The word alone.
    PureToken,
    /// One of these.
    OneOf(&'static [Arg]),
    /// All of these, together.
    Block(&'static [Arg]),
}
