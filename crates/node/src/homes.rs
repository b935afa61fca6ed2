//! Finds the homes of all keys that a command can use, including those that it does not declare.

use trefoil_clock::{Dot, RegionId};
use trefoil_commands::{Flags, Traits};
use trefoil_replication::multi_leader::homes::{HomeTable, KeyHome};
use trefoil_wire::Args;

use crate::table::{Entry, Locking, Run};

/// The homes of the keys of one or more commands. A home of `None` stands for keys without one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Footprint {
    /// The home of the first key, if there is a key.
    pub(crate) first: Option<Option<RegionId>>,
    /// A majority elects that home.
    pub(crate) is_majority: bool,
    /// The home of a key that differs from the first, if only in being elected.
    pub(crate) other: Option<Option<RegionId>>,
    /// The version of a rule that must become active first.
    pub(crate) awaits: Option<Dot>,
    /// Some key has no rule, and some key has a local one.
    has_default_key: bool,
    has_local_key: bool,
    /// The home of the first key is the default home, which runs the commands as ordered ones.
    pub(crate) is_ordered: bool,
    /// A command changes whole databases.
    pub(crate) flushes: bool,
    /// Some of their keys have a majority rule.
    pub(crate) flushes_majority: bool,
    /// Another region that is the home of keys in those databases.
    pub(crate) flushed_home: Option<RegionId>,
}

impl Footprint {
    #[inline]
    pub(crate) fn of(table: &HomeTable, db: u8, entry: &Entry, args: Args<'_>) -> Footprint {
        let mut footprint = Footprint::default();
        footprint.add_command(table, db, entry, args);
        footprint
    }

    /// The home of the first key, if it has one.
    pub(crate) fn home(&self) -> Option<RegionId> {
        self.first.flatten()
    }

    /// Gives the commands to the default home, if a key has no rule and none has a home. Local keys
    /// go along, since their writes merge wherever they run.
    #[inline]
    pub(crate) fn order(&mut self, table: &HomeTable) {
        if let Some(default) = table.default_home()
            && self.has_default_key
            && self.other.is_none()
        {
            self.first = Some(default.home);
            self.is_majority = default.is_majority;
            self.awaits = self.awaits.or(default.awaits);
            self.is_ordered = default.home.is_some();
        }
    }

    /// Whether there are keys, and no rule applies or is about to apply to any.
    pub(crate) fn only_follows_default(&self) -> bool {
        self.has_default_key && !self.has_local_key && self.other.is_none() && self.awaits.is_none()
    }

    /// Whether this region may run the commands now.
    #[inline]
    pub(crate) fn is_served(&self, table: &HomeTable) -> bool {
        self.other.is_none()
            && self.flushed_home.is_none()
            && table.serves(KeyHome {
                home: self.home(),
                awaits: self.awaits,
                ..KeyHome::default()
            })
    }

    #[inline]
    pub(crate) fn add(
        &mut self,
        key_home @ KeyHome { home, is_local, is_majority, awaits }: KeyHome,
    ) {
        self.has_default_key |= key_home.follows_default();
        self.has_local_key |= is_local;
        if self.first.is_none() {
            self.first = Some(home);
            self.is_majority = is_majority;
        } else if self.first != Some(home) || self.is_majority != is_majority {
            self.other = Some(home);
        }
        self.awaits = self.awaits.or(awaits);
    }

    #[inline]
    pub(crate) fn add_command(&mut self, table: &HomeTable, db: u8, entry: &Entry, args: Args<'_>) {
        match entry.run {
            Run::Data(_, Locking::Single) => self.add(table.lookup(db, args.get(1))),
            _ => self.add_any_command(table, db, entry, args),
        }
    }

    fn add_any_command(&mut self, table: &HomeTable, db: u8, entry: &Entry, args: Args<'_>) {
        let (entry, args) = entry.unwrapped(args);
        if let Some((to, key)) = entry.destination(args) {
            self.add(table.lookup(db, args.get(1)));
            return self.add(table.lookup(to, key));
        }
        if entry.has(Traits::APPENDS_CHANGES) {
            // The checkpoint has the home of its stream, whatever its name.
            return self.add(table.lookup(db, args.get(1)));
        }
        let mut keys = entry.key_indexes(args).peekable();
        if keys.peek().is_none() && entry.runs_script() {
            // It belongs to the home of its whole database, if there is one.
            self.add(table.lookup(db, b""));
        }
        keys.for_each(|at| self.add(table.lookup(db, args.get(at))));
        if entry.has(Traits::KEY_PATTERNS) {
            self.add_sort_options(table, db, args);
        }
        // MC.FLUSHAT is the first half of `flush_all`, and must be refused with the second.
        let is_about_data = matches!(entry.run, Run::Data(..)) || entry.has(Traits::MEMCACHED);
        let is_keyless = is_about_data && entry.spec.keys.is_empty();
        if entry.has(Traits::ALL_DATABASES) {
            self.add_flush(table, table.key_homes());
        } else if is_keyless && entry.spec.flags.has(Flags::WRITE) {
            self.add_flush(table, table.lookup_prefix(db, b""));
        }
    }

    fn add_sort_options(&mut self, table: &HomeTable, db: u8, args: Args<'_>) {
        let mut words = args.iter().skip(2);
        while let Some(option) = words.next() {
            if option.eq_ignore_ascii_case(b"store") {
                words.next().into_iter().for_each(|key| self.add(table.lookup(db, key)));
            } else if (option.eq_ignore_ascii_case(b"by") || option.eq_ignore_ascii_case(b"get"))
                && let Some(pattern) = words.next()
                && let Some(star) = pattern.iter().position(|&byte| byte == b'*')
            {
                table.lookup_prefix(db, &pattern[..star]).for_each(|it| self.add(it));
            }
        }
    }

    fn add_flush(&mut self, table: &HomeTable, key_homes: impl Iterator<Item = KeyHome>) {
        self.flushes = true;
        for KeyHome { home, is_majority, awaits, .. } in key_homes {
            self.flushes_majority |= is_majority;
            self.awaits = self.awaits.or(awaits);
            self.flushed_home =
                self.flushed_home.or(home.filter(|it| *it != table.directory().own));
        }
    }
}
