//! The command table, in which all commands are looked up by name.
//!
//! It is built once. A name of up to 16 bytes is loaded into one integer, case-folded on the way,
//! and looked up as that integer.

mod equivalents;
mod rename;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use trefoil_commands::{
    Access, Command, DataHandler, Flags, KeySpec, RouteClass, Spec, Traits, parse_i64,
};
use trefoil_wire::{Args, Span};

pub use rename::Names;

/// The argument at which the command within ONCE starts.
pub const WRAPPED_AT: usize = 2;

/// A command's handler and its locking.
#[derive(Clone, Copy)]
pub enum Run {
    /// A data command: its handler, and the locks that it needs.
    Data(DataHandler, Locking),
    /// A connection or server command: an index into the installed handlers.
    Node(usize),
}

/// The locks that a data command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Locking {
    /// The stripe of its only key, at index 1.
    Single,
    /// The stripes of all its keys.
    Several,
    /// It scans the keyspace, locking one stripe at a time.
    Walks,
    /// The exclusive gate.
    Exclusive,
}

/// A command in the table.
pub struct Entry {
    /// Its index in the table and in the counters.
    pub id: u16,
    /// Its declaration, including what a subcommand inherits from its container.
    pub spec: Spec,
    /// Its handler.
    pub run: Run,
    /// The name, in the form `config|get` for a subcommand.
    pub full_name: String,
    /// The subcommands, selected by the first argument.
    pub subcommands: Vec<Entry>,
    /// Variants for calls that need fewer locks or permissions.
    pub forms: Vec<Entry>,
}

impl Entry {
    /// Whether the command has all of these traits.
    #[inline]
    #[must_use]
    pub fn has(&self, traits: Traits) -> bool {
        self.spec.traits.has(traits)
    }

    /// Whether the command runs the queued transaction.
    #[inline]
    #[must_use]
    pub fn is_exec(&self) -> bool {
        self.spec.route == RouteClass::Exec
    }

    /// Whether the command starts a transaction.
    pub(crate) fn is_multi(&self) -> bool {
        self.spec.route == RouteClass::Multi
    }

    /// Whether this is a subcommand of a container.
    pub(crate) fn is_subcommand(&self) -> bool {
        self.full_name.contains('|')
    }

    /// The subcommand with this name.
    #[must_use]
    pub fn subcommand(&self, name: &[u8]) -> Option<&Entry> {
        self.subcommands.iter().find(|entry| entry.spec.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Whether it has subcommands or forms, which a call's arguments select; see [`Entry::within`].
    #[inline]
    #[must_use]
    pub fn has_variants(&self) -> bool {
        !self.subcommands.is_empty() || !self.forms.is_empty()
    }

    /// Resolves a call to a form, to a subcommand, or to this entry if it has no arguments.
    #[must_use]
    pub fn within(&self, args: Args<'_>) -> Option<&Entry> {
        match self.spec.form(args) {
            Some(form) => self.forms.get(form),
            None if args.len() == 1 || self.subcommands.is_empty() => Some(self),
            None => self.subcommand(args.get(1)),
        }
    }

    /// The command that a call of ONCE runs. Any other call, or an invalid one, is returned
    /// unchanged.
    #[must_use]
    pub fn unwrapped<'a>(&self, args: Args<'a>) -> (&Entry, Args<'a>) {
        let inner = if self.spec.flags.has(Flags::WRAPS) { TABLE.wrapped(args) } else { None };
        inner.unwrap_or((self, args))
    }

    /// The argument indexes of a call's keys. Channels are not keys.
    pub fn key_indexes<'a>(&self, args: Args<'a>) -> impl Iterator<Item = usize> + use<'a> {
        let keys = self.spec.keys.iter().filter(|keys| keys.access != Access::Channel);
        keys.flat_map(move |keys| keys.indexes(args))
    }

    /// The database and the key that MOVE or COPY writes, if the call names a database.
    pub(crate) fn destination<'a>(&self, args: Args<'a>) -> Option<(u8, &'a [u8])> {
        let key_at = self.has(Traits::NAMES_DATABASE).then(|| self.key_indexes(args).last())??;
        let db = (key_at + 1..args.len()).rev().find_map(|at| parse_i64(args.get(at)))?;
        Some((db.try_into().ok()?, args.get(key_at)))
    }
}

/// All commands.
pub struct Table {
    /// Indexes into `entries`, or [`EMPTY`] or [`HIDDEN`].
    slots: Box<[AtomicU16; SLOTS]>,
    /// Set only if some command has been renamed or disabled.
    renames: OnceLock<rename::Renames>,
    entries: Vec<Entry>,
    /// The ids of `entries`, which are too large to search quickly.
    ids: Vec<u16>,
    names: Vec<Name>,
    entries_total: usize,
}

const SLOTS: usize = 2_048;
const EMPTY: u16 = u16::MAX;
/// The slot of a renamed command. A lookup that reaches it takes the slow path.
const HIDDEN: u16 = EMPTY - 1;
const NAME_LEN_MAX: usize = 16;

/// A case-folded name of up to 16 bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Name {
    bytes: u128,
    len: usize,
}

impl Name {
    /// Returns None for a longer name.
    #[inline(always)]
    fn fold(name: &[u8]) -> Option<Name> {
        const LOWER: u128 = u128::from_ne_bytes([0x20; 16]);
        if name.len() > NAME_LEN_MAX {
            return None;
        }
        // The two ends cover the name. Copying it would stall the load that follows.
        let (head, tail) = if let (Some(head), Some(tail)) = (name.first_chunk(), name.last_chunk())
        {
            (u64::from_le_bytes(*head), u64::from_le_bytes(*tail))
        } else {
            (name.iter().fold(0, |word, &byte| word << 8 | u64::from(byte)), 0)
        };
        Some(Name { bytes: u128::from(tail) << 64 | u128::from(head) | LOWER, len: name.len() })
    }

    #[inline(always)]
    fn slot(self) -> usize {
        let folded = (self.bytes as u64) ^ ((self.bytes >> 64) as u64).rotate_left(29);
        (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 53) as usize
    }
}

/// The table, once [`crate::worker::install_commands`] has run.
pub static TABLE: Installed = Installed(OnceLock::new());

/// A table that is set once, when the process starts.
pub struct Installed(pub(crate) OnceLock<Table>);

impl std::ops::Deref for Installed {
    type Target = Table;

    #[inline]
    fn deref(&self) -> &Table {
        self.0.get().expect("commands are installed when the process starts")
    }
}

impl Table {
    /// Returns the table of the data commands and these others, and the handlers of the latter.
    pub(crate) fn build<H: Copy>(
        commands: impl Iterator<Item = &'static Command<H>>,
        data_subcommands: &'static [(&str, Command<H>)],
    ) -> (Table, Vec<H>) {
        let handlers = std::cell::RefCell::new(Vec::new());
        let register = |handler, _: &Spec| {
            handlers.borrow_mut().push(handler);
            Run::Node(handlers.borrow().len() - 1)
        };
        let mut next_id = 0;
        let data = trefoil_commands::families::all().map(|command| {
            let mut data =
                entry(command, None, &mut next_id, |run, spec| Run::Data(run, locking(spec)));
            for (container, subcommand) in data_subcommands {
                if *container == command.spec.name {
                    let added = entry(subcommand, Some(&command.spec), &mut next_id, register);
                    data.subcommands.push(added);
                }
            }
            data
        });
        let mut entries: Vec<Entry> = data.collect();
        for command in commands {
            entries.push(entry(command, None, &mut next_id, register));
        }
        let mut table = Table {
            slots: Box::new([const { AtomicU16::new(EMPTY) }; SLOTS]),
            renames: OnceLock::new(),
            ids: entries.iter().map(|entry| entry.id).collect(),
            entries,
            names: Vec::new(),
            entries_total: usize::from(next_id),
        };
        for (index, entry) in table.entries.iter().enumerate() {
            let Some(name) = Name::fold(entry.spec.name.as_bytes()) else {
                // No slot refers to this placeholder; it keeps `names` parallel to `entries`.
                table.names.push(Name { bytes: 0, len: 0 });
                continue;
            };
            let mut slot = name.slot();
            while table.slots[slot].load(Relaxed) != EMPTY {
                slot = (slot + 1) % SLOTS;
            }
            table.slots[slot].store(index as u16, Relaxed);
            table.names.push(name);
        }
        (table, handlers.into_inner())
    }

    /// Finds a command by name, ignoring case.
    #[inline]
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<&Entry> {
        let Some(folded) = Name::fold(name) else { return self.find_slowly(name) };
        let mut slot = folded.slot();
        while let index @ ..HIDDEN = self.slots[slot].load(Relaxed) {
            let index = usize::from(index);
            if self.names[index] == folded {
                let entry = &self.entries[index];
                return Some(entry);
            }
            slot = (slot + 1) % SLOTS;
        }
        self.find_slowly(name)
    }

    /// Resolves a call to its command or subcommand. Returns `None` if either is unknown.
    #[must_use]
    pub fn resolve(&self, args: Args<'_>) -> Option<&Entry> {
        let entry = self.find(args.name())?;
        if entry.has_variants() { entry.within(args) } else { Some(entry) }
    }

    /// The command within a call of ONCE, if it exists, has the right number of arguments and is
    /// not ONCE itself. Its name means what it would in a script.
    #[must_use]
    pub fn wrapped<'a>(&self, args: Args<'a>) -> Option<(&Entry, Args<'a>)> {
        let inner = (args.len() > WRAPPED_AT).then(|| args.skip(WRAPPED_AT))?;
        let entry = self.resolve(inner)?;
        (entry.spec.takes(inner.len()) && !entry.spec.flags.has(Flags::WRAPS))
            .then_some((entry, inner))
    }

    /// The command or subcommand with this id.
    #[must_use]
    pub fn by_id(&self, id: u16) -> Option<&Entry> {
        let at = self.ids.partition_point(|first| *first <= id).checked_sub(1)?;
        let entry = &self.entries[at];
        match usize::from(id - entry.id) {
            0 => Some(entry),
            nth => entry.subcommands.get(nth - 1),
        }
    }

    /// All top-level commands.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// All commands, each followed by its subcommands.
    pub fn with_subcommands(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().flat_map(|entry| std::iter::once(entry).chain(&entry.subcommands))
    }

    /// The number of entries including subcommands, which is also the number of per-command
    /// counters.
    pub fn len(&self) -> usize {
        self.entries_total
    }

    /// Always false.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

fn entry<H: Copy>(
    command: &'static Command<H>,
    container: Option<&Spec>,
    next_id: &mut u16,
    run: impl Fn(H, &Spec) -> Run + Copy,
) -> Entry {
    let name = command.spec.name;
    let (declared, full_name) = match container {
        Some(container) => {
            (command.spec.inheriting_from(container), format!("{}|{name}", container.name))
        }
        None => (command.spec, name.to_string()),
    };
    let id = *next_id;
    *next_id += 1;
    let subcommands =
        command.subcommands.iter().map(|sub| entry(sub, Some(&declared), next_id, run)).collect();
    let plain = |spec: Spec| Entry {
        id,
        spec,
        run: run(command.run, &spec),
        full_name: full_name.clone(),
        subcommands: Vec::new(),
        forms: Vec::new(),
    };
    let forms = (0..declared.forms.len()).map(|form| plain(declared.of_form(form))).collect();
    Entry { subcommands, forms, ..plain(declared) }
}

fn locking(spec: &Spec) -> Locking {
    const ONLY_KEY_AT_1: fn(&KeySpec) -> bool =
        |keys| keys.first == 1 && keys.last == 1 && keys.step == 1 && !keys.counted;
    match spec.keys {
        _ if spec.flags.has(Flags::EXCLUSIVE) => Locking::Exclusive,
        _ if spec.flags.has(Flags::WALKS) => Locking::Walks,
        [] => Locking::Walks,
        [keys] if ONLY_KEY_AT_1(keys) => Locking::Single,
        _ => Locking::Several,
    }
}

/// A command that owns its arguments.
#[derive(Default)]
pub struct OwnedArgs {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    pub(crate) fn of(words: impl IntoIterator<Item: AsRef<[u8]>>) -> OwnedArgs {
        let mut owned = OwnedArgs::default();
        words.into_iter().for_each(|word| owned.push(&[word.as_ref()]));
        owned
    }

    /// Borrows the arguments.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    pub(crate) fn push(&mut self, parts: &[&[u8]]) {
        let start = self.bytes.len();
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.spans.push(Span { start: start as u32, len: (self.bytes.len() - start) as u32 });
    }
}
