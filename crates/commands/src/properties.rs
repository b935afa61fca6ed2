//! The properties by which a node routes, admits and authorizes a command.
//!
//! Unlike `Flags`, none of them appears in COMMAND INFO. Each is named for its reason, so
//! that a new command with the same reason needs no change in the node.

use trefoil_wire::Args;

/// A set of independent properties of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Traits(u64);

impl Traits {
    /// The empty set.
    pub const NONE: Traits = Traits(0);

    // Execution.

    /// It changes another server, so no log record covers all of its effects.
    pub const EXTERNAL_EFFECTS: Traits = Traits(1);
    /// Its IDMP options use a key that the call does not name to recognize a repetition.
    pub const IDEMPOTENCE_KEY: Traits = Traits(1 << 1);
    /// It appends changes to a slot's stream, so an eviction for it would cause further calls.
    pub const APPENDS_CHANGES: Traits = Traits(1 << 2);
    /// It updates access times even under CLIENT NO-TOUCH.
    pub const ALWAYS_TOUCHES: Traits = Traits(1 << 3);
    /// Its first argument selects the database for the commands after it.
    pub const SELECTS_DB: Traits = Traits(1 << 4);
    /// It is a server command that touches no key, so a script needs no lock for it.
    pub const NO_KEYSPACE: Traits = Traits(1 << 5);
    /// It serves the memcached gateway, so ONCE cannot wrap it.
    pub const MEMCACHED: Traits = Traits(1 << 6);
    /// If it is refused for lack of memory, its key is deleted.
    pub const DELETES_IF_REFUSED: Traits = Traits(1 << 40);
    /// It does not use up a preceding CLIENT CACHING.
    pub const KEEPS_CACHING: Traits = Traits(1 << 7);
    /// It concerns the users, which are the only part of the catalog that a proxy has.
    pub const ABOUT_USERS: Traits = Traits(1 << 8);
    /// It writes only what it has read from a key, so it can run on detached keys in every mode.
    pub const COPIES_VALUE: Traits = Traits(1 << 35);

    // Routing.

    /// It is a read that becomes a write if it ends in `W` and wins memcached's recache token.
    pub const MAY_CLAIM_TOKEN: Traits = Traits(1 << 10);
    /// Its BY and GET patterns can name keys of other slots.
    pub const KEY_PATTERNS: Traits = Traits(1 << 11);
    /// It is split by shard, although it does not advertise `request_policy:multi_shard`.
    pub const SPLITS_BY_SHARD: Traits = Traits(1 << 12);
    /// A restore from a backup sends it, so it runs on slots that are closed to other commands.
    pub const RESTORES_SLOTS: Traits = Traits(1 << 13);
    /// It works on any node, whichever slots its arguments map to.
    pub const ANY_NODE: Traits = Traits(1 << 14);
    /// It cannot be forwarded to another shard, so the client is redirected.
    pub const NEVER_FORWARDED: Traits = Traits(1 << 15);
    /// It blocks by polling, so a follower can serve it although only the leader wakes clients.
    pub const POLLS: Traits = Traits(1 << 16);
    /// A node answers it by itself, but a proxy asks the leader.
    pub const PROXY_ASKS_LEADER: Traits = Traits(1 << 17);
    /// The leader logs its reply as for a catalog change, so a follower can repeat it safely.
    pub const LOGS_REPLY: Traits = Traits(1 << 18);
    /// It acts on the session, so it cannot be part of a forwarded transaction.
    pub const ABOUT_SESSION: Traits = Traits(1 << 19);
    /// An integer after its keys names the database in which it writes its last key.
    pub const NAMES_DATABASE: Traits = Traits(1 << 32);
    /// It changes the keys of all databases.
    pub const ALL_DATABASES: Traits = Traits(1 << 33);
    /// It can extend a key's life, so on a lock it has to run where locks are granted.
    pub const RENEWS: Traits = Traits(1 << 41);

    // Admission.

    /// A subscribed RESP2 client may run it.
    pub const WHILE_SUBSCRIBED: Traits = Traits(1 << 20);
    /// It starts a pause, so unlike other connection commands it waits for the current one.
    pub const STARTS_PAUSE: Traits = Traits(1 << 21);
    /// It is refused unless `enable-debug-command` allows it.
    pub const DEBUG_ONLY: Traits = Traits(1 << 22);
    /// It is refused unless the client sees an emulated Redis Cluster.
    pub const CLUSTER_EMULATION: Traits = Traits(1 << 23);
    /// It is refused unless the client sees an emulated Sentinel.
    pub const SENTINEL_EMULATION: Traits = Traits(1 << 24);
    /// It waits for a thread that does not run with `persistence no`, and is refused there.
    pub const NEEDS_PERSISTENCE: Traits = Traits(1 << 25);
    /// Its handler is also called before it is queued, to wait for what EXEC cannot. That call
    /// writes no reply.
    pub const PREPARES_IN_MULTI: Traits = Traits(1 << 26);

    // Commands that Trefoil itself sends.

    /// A forwarding node sends it to set up the stream for the commands after it.
    pub const SETS_STREAM_CONTEXT: Traits = Traits(1 << 28);
    /// On a stream and outside a transaction it is the node's own, so it cannot be disabled there.
    pub const STREAM_PROTOCOL: Traits = Traits(1 << 29);
    /// A follower sends it under its original name to find its leader's peer port.
    pub const FOLLOWER_HANDSHAKE: Traits = Traits(1 << 30);
    /// A gateway needs it for its own protocol, so it cannot be disabled there.
    pub const GATEWAY_PROTOCOL: Traits = Traits(1 << 31);
    /// `trefoil migrate` sends it, so it runs on a cluster that is closed to clients.
    pub const MIGRATION: Traits = Traits(1 << 34);
    /// The web console sends it, and it only describes the node, so a read stream runs it in any
    /// role.
    pub const DESCRIBES_NODE: Traits = Traits(1 << 36);

    /// Whether all of `other` are set.
    #[inline]
    #[must_use]
    pub const fn has(self, other: Traits) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the union of two sets.
    #[must_use]
    pub const fn with(self, other: Traits) -> Traits {
        Traits(self.0 | other.0)
    }
}

/// How a command is routed, where its handler and flags do not determine that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RouteClass {
    /// Data commands, scripts and catalog changes are reads or writes. All others are local.
    ByFlags,
    /// A server command that reads replicated data.
    Read,
    /// A server command that writes replicated data.
    Write,
    /// It iterates over the keyspace with a cursor.
    Scan,
    /// It watches keys for the next transaction.
    Watch,
    /// It forgets the watched keys.
    Unwatch,
    /// It starts a transaction.
    Multi,
    /// It ends a transaction by running it.
    Exec,
    /// It ends a transaction without running it.
    Discard,
    /// The leader answers how many replicas have the session's writes.
    CountsReplicas,
    /// The leader answers which nodes a client should read from.
    FindsReplicas,
}

/// What a write needs in order to be right when several replicas take writes (ADR 87).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteKind {
    /// Its reply never depends on the data, so any replica runs it.
    Blind,
    /// Its effect merges without loss, and its reply only reports what it found.
    Merging,
    /// Its reply or its effect decides something, so one replica runs all such writes to a key.
    Ordered,
}

/// The kind of a command's calls, apart from the [`Conditional`] ones, which are ordered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writes {
    /// Each has this kind.
    As(WriteKind),
    /// A call is merging, or ordered if it has one of these options.
    OrderedWith {
        /// The index of the first argument that can be an option.
        first: u8,
        /// The options, in lower case.
        options: &'static [&'static str],
    },
}

impl Writes {
    /// Every call that is not conditional is blind.
    pub const BLIND: Writes = Writes::As(WriteKind::Blind);
    /// Every call that is not conditional is merging.
    pub const MERGING: Writes = Writes::As(WriteKind::Merging);
    /// Every call is ordered.
    pub const ORDERED: Writes = Writes::As(WriteKind::Ordered);

    #[inline]
    pub(crate) fn kind_of(self, conditional: Conditional, args: Args<'_>) -> WriteKind {
        match self {
            _ if conditional.is_weak() || conditional.applies_to(args) => WriteKind::Ordered,
            Writes::As(kind) => kind,
            Writes::OrderedWith { first, options } if has_option(args, first, options) => {
                WriteKind::Ordered
            }
            Writes::OrderedWith { .. } => WriteKind::Merging,
        }
    }
}

/// Whether a write tests or takes a value, so that racing clients expect one winner. Counters and
/// other writes that merge without loss are not conditional.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conditional {
    /// No call is conditional.
    Never,
    /// Every call is conditional.
    Always,
    /// Every call is weakly conditional: it runs on the primary, unless it is in a transaction
    /// that also has a command about its own connection or node.
    Weak,
    /// A call with one of these options is conditional, and any other call is weakly so.
    WeakWithout {
        /// The index of the first argument that can be an option.
        first: u8,
        /// The options, in lower case.
        options: &'static [&'static str],
    },
    /// A call with one of these options is. A value that looks like an option only costs a hop.
    WithOptions {
        /// The index of the first argument that can be an option.
        first: u8,
        /// The options, in lower case.
        options: &'static [&'static str],
    },
}

impl Conditional {
    /// Conditional with an option that tests or compares the current value, from index `first` on.
    pub(crate) const fn comparing(first: u8) -> Conditional {
        Conditional::WithOptions { first, options: &["nx", "xx", "gt", "lt"] }
    }

    /// Whether every call is at least weakly conditional, and some are no more than that.
    #[inline]
    #[must_use]
    pub fn is_weak(self) -> bool {
        matches!(self, Conditional::Weak | Conditional::WeakWithout { .. })
    }

    /// Whether a call is conditional, and not just weakly.
    #[inline]
    #[must_use]
    pub fn applies_to(self, args: Args<'_>) -> bool {
        match self {
            Conditional::Never | Conditional::Weak => false,
            Conditional::Always => true,
            Conditional::WithOptions { first, options }
            | Conditional::WeakWithout { first, options } => has_option(args, first, options),
        }
    }
}

#[inline]
fn has_option(args: Args<'_>, first: u8, options: &[&str]) -> bool {
    let is_option =
        |arg: &[u8]| options.iter().any(|option| arg.eq_ignore_ascii_case(option.as_bytes()));
    (usize::from(first)..args.len()).any(|at| is_option(args.get(at)))
}

/// How a command uses channels, which determines the ACL permissions that it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChannelUse {
    /// It needs no permission for a channel.
    None,
    /// It publishes to the channel in its first argument.
    Publishes,
    /// It subscribes to the channel in each argument.
    Subscribes,
    /// It subscribes to the pattern in each argument.
    SubscribesToPatterns,
}

/// The connections on which a node sends a command by itself, so that users need no ACL rule for
/// it. No command can turn a client's connection into a stream. But without `peer-secret` or peer
/// TLS, a user's password can open one, so being a stream must not give access to other data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AclExemption {
    /// No connection.
    Never,
    /// A stream that forwards commands to this leader.
    Peer,
    /// A stream from another node.
    Stream,
    /// A connection whose login another node has delegated.
    Delegated,
    /// A connection that is either [`AclExemption::Peer`] or [`AclExemption::Delegated`].
    PeerOrDelegated,
    /// A delegated connection that relays messages.
    Relay,
    /// A connection that appends a slot's changes to a stream.
    SlotAppender,
}

/// Whether a command is available on a proxy or on the Sentinel port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    /// A subcommand follows its container. Otherwise the default of the field in `Spec` applies.
    Default,
    /// It is available.
    Yes,
    /// It is refused.
    No,
}

impl Availability {
    /// Resolves a subcommand's availability against that of its container.
    pub(crate) fn or(self, container: Availability) -> Availability {
        if self == Availability::Default { container } else { self }
    }
}
