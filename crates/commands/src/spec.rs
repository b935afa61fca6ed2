//! Command metadata: arity, flags, key positions and documentation.

use std::ops::{BitOr, Range};

use trefoil_clock::FeatureLevel;
use trefoil_wire::Args;

use crate::WriteKind;
use crate::Writes;
use crate::numbers::parse_i64;
use crate::properties::{AclExemption, Availability, ChannelUse, Conditional, RouteClass, Traits};

/// A command's declaration and handler. `H` is the handler's type.
pub struct Command<H: 'static> {
    /// The declaration.
    pub spec: Spec,
    /// The handler.
    pub run: H,
    /// The subcommands, which the first argument selects (`CONFIG GET`). Most commands have none.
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
    /// The name in lower case. For a subcommand, it excludes the container's name.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative value, -n, means at least n.
    pub arity: i16,
    /// The command's properties, and the contexts in which it is allowed.
    pub flags: Flags,
    /// The positions of the keys among the arguments.
    pub keys: &'static [KeySpec],
    /// The command's group in COMMAND DOCS and in the manual.
    pub group: Group,
    /// The Redis release that introduced the command.
    pub since: &'static str,
    /// The feature level that the cluster must have reached before the command runs, or an ACL rule
    /// names it. A command that the previous release lacks sets [`FeatureLevel::CURRENT`].
    pub level: FeatureLevel,
    /// A one-line description.
    pub summary: &'static str,
    /// The time complexity, for COMMAND DOCS.
    pub complexity: &'static str,
    /// The syntax of the arguments, for COMMAND DOCS.
    pub args: &'static [Arg],
    /// Hints for clients and proxies that COMMAND INFO passes on.
    pub tips: &'static [&'static str],
    /// The keyspace notification event for all of the command's changes. See [`Events`].
    pub event: &'static str,
    /// Overrides `event` if the event depends on the arguments, or differs between changes and
    /// removals.
    pub events: Option<fn(Args<'_>) -> Events>,
    /// How the command accesses keys whose positions cannot be derived from the arguments.
    pub unknown_keys: &'static [Access],
    /// Variants of the command that do less than `flags` declares, the most restricted first.
    pub forms: &'static [Form],
    /// Whether the argument at an index is a secret, which SLOWLOG and MONITOR must not show.
    pub is_secret: fn(Args<'_>, usize) -> bool,
    /// The properties that the node acts on, and that COMMAND INFO does not report.
    pub traits: Traits,
    /// The traits that every subcommand of this container has. The container itself does not.
    pub subcommand_traits: Traits,
    /// How the command is routed.
    pub route: RouteClass,
    /// Which calls test or take a value.
    pub conditional: Conditional,
    /// The kind of the other calls, if the command writes.
    pub writes: Writes,
    /// How the command uses channels.
    pub channels: ChannelUse,
    /// The connections on which the command needs no ACL rule.
    pub acl_exemption: AclExemption,
    /// Whether a proxy runs this local command. By default, it runs those of the connection,
    /// pub/sub and scripting groups.
    pub on_proxy: Availability,
    /// Whether the command exists on the Sentinel port. By default, it does not.
    pub on_sentinel_port: Availability,
}

/// The keyspace notification events of a call. An empty name selects the default event for the
/// change (`set`, `sadd`, `del`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Events {
    /// The event for a created or changed value. A name that ends in `_` gets `from` or `to`
    /// appended.
    pub change: &'static str,
    /// The event for removed elements. If the collection becomes empty, the log record contains
    /// only a delete, so this name is needed to report the cause.
    pub removal: &'static str,
}

impl Events {
    /// Uses the default events for changes, and `removal` for removals.
    pub(crate) const fn removing(removal: &'static str) -> Events {
        Events { change: "", removal }
    }
}

/// Returns the argument after the keys that `numkeys` at `at` counts, or an empty slice if there is
/// none.
pub(crate) fn arg_after_keys(args: Args<'_>, at: usize) -> &[u8] {
    let mut words = args.iter().skip(at);
    let count = words.next().and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
    count.and_then(|count| words.nth(count)).unwrap_or_default()
}

/// A variant of a command that omits certain options, and therefore needs weaker flags.
#[derive(Clone, Copy, Debug)]
pub struct Form {
    /// A call has this form if none of these words appears among its arguments from index 2 on.
    pub without: &'static [&'static str],
    /// The flags that replace those of the command.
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
        level: FeatureLevel::PREVIOUS,
        summary: "",
        complexity: "O(1)",
        args: &[],
        tips: &[],
        event: "",
        events: None,
        unknown_keys: &[],
        forms: &[],
        is_secret: |_, _| false,
        traits: Traits::NONE,
        subcommand_traits: Traits::NONE,
        route: RouteClass::ByFlags,
        conditional: Conditional::Never,
        writes: Writes::MERGING,
        channels: ChannelUse::None,
        acl_exemption: AclExemption::Never,
        on_proxy: Availability::Default,
        on_sentinel_port: Availability::Default,
    };

    /// Whether `len` arguments, including the name, satisfy the arity.
    #[inline]
    #[must_use]
    pub fn takes(&self, len: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity >= 0 { len == arity } else { len >= arity }
    }

    /// Whether the command writes keys that it names.
    #[inline]
    #[must_use]
    pub fn writes_keys(&self) -> bool {
        self.flags.has(Flags::WRITE) && !self.keys.is_empty()
    }

    /// The kind of a call of a command that writes.
    #[inline]
    #[must_use]
    pub fn kind_of(&self, args: Args<'_>) -> WriteKind {
        self.writes.kind_of(self.conditional, args)
    }

    /// Returns the keyspace notification events for a call.
    #[must_use]
    pub fn events(&self, args: Args<'_>) -> Events {
        let overwrites = self.keys.first().is_some_and(|keys| keys.access == Access::Overwrite);
        match self.events {
            Some(events) => events(args),
            None if overwrites => Events { change: self.event, removal: "" },
            None => Events { change: self.event, removal: self.event },
        }
    }

    /// Returns the index of the first form that matches a call, or `None` if the full flags apply.
    #[must_use]
    pub fn form(&self, args: Args<'_>) -> Option<usize> {
        let has =
            |word: &&str| args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        self.forms.iter().position(|form| !form.without.iter().any(has))
    }

    /// Returns the declaration that applies to calls of the given form.
    #[must_use]
    pub fn of_form(&self, form: usize) -> Spec {
        Spec { flags: self.forms[form].flags, forms: &[], ..*self }
    }

    /// Returns a subcommand's declaration with the properties that it inherits from `container`.
    #[must_use]
    pub fn inheriting_from(&self, container: &Spec) -> Spec {
        Spec {
            traits: self.traits.with(container.subcommand_traits),
            on_proxy: self.on_proxy.or(container.on_proxy),
            on_sentinel_port: self.on_sentinel_port.or(container.on_sentinel_port),
            ..*self
        }
    }

    /// Whether a command that concerns only the connection or the node makes sense on a proxy.
    #[must_use]
    pub fn is_available_on_proxy(&self) -> bool {
        match self.on_proxy {
            Availability::Yes => true,
            Availability::No => false,
            Availability::Default => {
                matches!(self.group, Group::Connection | Group::Pubsub | Group::Scripting)
            }
        }
    }
}

/// A set of properties of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flags(u32);

impl Flags {
    /// The empty set.
    pub const NONE: Flags = Flags(0);
    /// The command may change data.
    pub const WRITE: Flags = Flags(1);
    /// The command reads data and changes none.
    pub const READONLY: Flags = Flags(1 << 1);
    /// The command may need more memory, so it is refused when `maxmemory` is reached.
    pub const DENYOOM: Flags = Flags(1 << 2);
    /// An administrative command.
    pub const ADMIN: Flags = Flags(1 << 3);
    /// A pub/sub command.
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
    /// Not a write, but may be refused where writes are refused (PUBLISH).
    pub const MAY_REPLICATE: Flags = Flags(1 << 12);
    /// Not allowed within MULTI.
    pub const NO_MULTI: Flags = Flags(1 << 13);
    /// The command may block its connection.
    pub const BLOCKING: Flags = Flags(1 << 14);
    /// The keys are not at fixed positions among the arguments.
    pub const MOVABLE_KEYS: Flags = Flags(1 << 15);
    /// Allowed while a script runs for too long.
    pub const ALLOW_BUSY: Flags = Flags(1 << 16);
    /// Not allowed while a follower loads its leader's data and still serves its own.
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 17);
    /// A call may have no keys at all.
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 18);
    /// Not reported: the arguments from index 2 on are another command, as in ONCE.
    pub const WRAPS: Flags = Flags(1 << 22);
    /// Not reported: the command changes the replicated catalog, so followers forward it.
    pub const CATALOG: Flags = Flags(1 << 23);
    /// Trefoil only, not reported: the command scans keys that it does not name, one stripe at a
    /// time.
    pub const WALKS: Flags = Flags(1 << 24);
    /// Trefoil only, not reported: the command needs exclusive access to the keyspace.
    pub const EXCLUSIVE: Flags = Flags(1 << 25);
    /// Trefoil only: listed in the ACL category `dangerous`.
    pub const DANGEROUS: Flags = Flags(1 << 26);
    /// Trefoil only: executed immediately within MULTI instead of being queued (EXEC, DISCARD,
    /// ...).
    pub const NOT_QUEUED: Flags = Flags(1 << 27);
    /// Trefoil only: listed in the ACL categories `admin` and `dangerous`, although the command
    /// only reports information.
    pub const REVEALS: Flags = Flags(1 << 28);
    /// Trefoil only: listed in the ACL category `connection`, regardless of the command's group.
    pub const CONNECTION: Flags = Flags(1 << 29);
    /// Trefoil only: listed in the ACL categories `list`, `set` and `sortedset` instead of the
    /// category of the command's group.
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

    /// Returns the union of two sets. Unlike `|`, this works in constants.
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

/// A command's group in COMMAND DOCS and in the manual.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// Keys of any type.
    Generic,
    /// Strings and counters.
    String,
    /// Bit operations on strings.
    Bitmap,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Hashes.
    Hash,
    /// Sorted sets.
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
    /// Connection management.
    Connection,
    /// Server management.
    Server,
    /// Publish and subscribe.
    Pubsub,
    /// MULTI and related commands.
    Transactions,
    /// Scripts and functions.
    Scripting,
    /// Cluster management.
    Cluster,
    /// Commands for Sentinel clients.
    Sentinel,
}

impl Group {
    /// Returns the group's name in COMMAND DOCS.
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

/// How a command accesses a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Reads the value: `RO ACCESS`.
    Read,
    /// Reads only the key's metadata: `RO`.
    Inspect,
    /// Overwrites without reading: `OW UPDATE`.
    Overwrite,
    /// Writes a key that may be new, without reading: `OW INSERT`.
    Insert,
    /// Reads and changes: `RW ACCESS UPDATE`.
    ReadUpdate,
    /// Changes the value without returning it: `RW UPDATE`.
    Update,
    /// Adds to the value, which may already exist: `RW INSERT`.
    Extend,
    /// May read and change, depending on the options: `RW ACCESS UPDATE VARIABLE_FLAGS`.
    Variable,
    /// Returns and deletes data: `RW ACCESS DELETE`.
    ReadDelete,
    /// Removes part of the value: `RW DELETE`.
    Remove,
    /// Changes one part of the value and removes another: `RW UPDATE DELETE`.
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
    /// The argument is a channel, which maps to a slot like a key: `not_key`.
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
    /// The argument before the first key gives the number of keys, and `last` is ignored.
    pub counted: bool,
    /// Index of the last key. A negative index counts from the end, so -1 is the last argument.
    pub last: i8,
    /// Distance between keys.
    pub step: u8,
    /// How the command accesses these keys.
    pub access: Access,
    /// For COMMAND INFO: the keys follow this word, which clients search for from this index.
    pub keyword: Option<(&'static str, i8)>,
    /// Overrides `first` and `last` for keys whose positions depend on options.
    pub locate: Option<LocateKeys>,
    /// The access of one call, if `access` only covers all that the options allow.
    pub access_of: Option<fn(Args<'_>) -> Access>,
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
            access_of: None,
        }
    }

    /// Every `step`-th argument from `first` to the end.
    #[must_use]
    pub const fn to_end(first: u8, step: u8, access: Access) -> KeySpec {
        KeySpec { last: -1, step, ..KeySpec::one(first, access) }
    }

    /// A `numkeys` argument at index `at`, followed by that many keys.
    #[must_use]
    pub const fn counted(at: u8, access: Access) -> KeySpec {
        KeySpec { counted: true, last: 0, ..KeySpec::one(at + 1, access) }
    }

    /// Like `counted`, but a value follows each key.
    #[must_use]
    pub const fn counted_pairs(at: u8, access: Access) -> KeySpec {
        KeySpec { step: 2, ..KeySpec::counted(at, access) }
    }

    /// The keys from index `first` to the `from_end`-th argument from the end, where 1 is the last.
    #[must_use]
    pub const fn up_to(first: u8, from_end: i8, access: Access) -> KeySpec {
        KeySpec { last: -from_end, ..KeySpec::one(first, access) }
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

    /// Returns the indexes of the keys in a call. If `numkeys` is invalid or exceeds the number of
    /// arguments, there are no keys, and the handler reports the error.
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
    /// The argument's name.
    pub name: &'static str,
    /// The argument's type.
    pub kind: ArgKind,
    /// The keyword that precedes or replaces the value, or an empty string.
    pub token: &'static str,
    /// Whether the argument may be omitted.
    pub optional: bool,
    /// Whether the argument may be repeated.
    pub multiple: bool,
}

impl Arg {
    /// A required argument.
    #[must_use]
    pub const fn required(name: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token: "", optional: false, multiple: false }
    }

    /// An optional argument after a keyword (or, with [`ArgKind::PureToken`], the keyword itself).
    #[must_use]
    pub const fn optional(name: &'static str, token: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token, optional: true, multiple: false }
    }

    /// A required value after a keyword, as one of several choices or within a block.
    #[must_use]
    pub const fn with_token(name: &'static str, token: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token, optional: false, multiple: false }
    }

    /// A keyword without a value, as one of several choices.
    #[must_use]
    pub const fn word(name: &'static str, token: &'static str) -> Arg {
        Arg::with_token(name, token, ArgKind::PureToken)
    }

    /// A required argument that may be repeated.
    #[must_use]
    pub const fn several(name: &'static str, kind: ArgKind) -> Arg {
        Arg { name, kind, token: "", optional: false, multiple: true }
    }
}

/// The kind of an argument.
#[derive(Clone, Copy, Debug)]
pub enum ArgKind {
    /// A key. Holds the index of its key spec.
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
    /// A keyword without a value.
    PureToken,
    /// Exactly one of these arguments.
    OneOf(&'static [Arg]),
    /// All of these arguments, in order.
    Block(&'static [Arg]),
}
