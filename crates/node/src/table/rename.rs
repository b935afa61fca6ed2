//! `rename-command`: changes the names under which clients and scripts find commands.
//!
//! ACL rules, statistics and COMMAND keep the original names, as in Redis. So do the commands that
//! Trefoil sends to itself, because each node can have its own directives; see [`Names`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::families::memcached_equivalents;
use trefoil_commands::{ChannelUse, Traits};
use trefoil_config::settings::Directive;
use trefoil_wire::Args;

use super::{Entry, HIDDEN, Table};

/// The effect of the directives.
pub(super) struct Renames {
    /// The names that were changed, in lower case, and the index of the command that each now
    /// means.
    names: BTreeMap<Vec<u8>, Option<usize>>,
    /// The original names of the commands that no client may run on this node, not even through
    /// another node.
    disabled: BTreeSet<&'static str>,
}

/// The source of a connection's commands, which determines what their names mean.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Names {
    /// A client, which uses this node's names.
    #[default]
    Client,
    /// The memcached or WebSocket gateway. Its clients cannot supply a new name, so a renamed
    /// command is closed to them.
    Gateway,
    /// A forwarding stream, which uses the original names.
    Original,
    /// A stream of messages that were published on another node.
    Messages,
}

impl Names {
    /// Whether the commands come from a node.
    #[must_use]
    pub fn is_stream(self) -> bool {
        !matches!(self, Names::Client | Names::Gateway)
    }

    fn are_original(self) -> bool {
        self != Names::Client
    }
}

impl Table {
    /// Applies the directives in order. Call it once, before the node accepts connections.
    ///
    /// # Errors
    /// A command does not exist, or its new name does.
    pub fn rename(&self, directives: &[Directive]) -> Result<(), String> {
        let mut names = BTreeMap::new();
        let mut disabled = BTreeSet::new();
        for Directive { origin, words } in directives {
            let [old, new] = [0, 1].map(|at| words[at].to_ascii_lowercase());
            let index_of =
                |name: &[u8]| names.get(name).copied().unwrap_or_else(|| self.position(name));
            let Some(index) = index_of(&old) else {
                // Hardened Redis configurations disable commands that Trefoil may not have.
                if new.is_empty() {
                    tracing::warn!(
                        "{origin}: there is no command {} to disable",
                        old.escape_ascii()
                    );
                    continue;
                }
                return Err(format!("{origin}: there is no command {}", old.escape_ascii()));
            };
            if new != old && index_of(&new).is_some() {
                return Err(format!("{origin}: the new name is already a command"));
            }
            names.insert(old, None);
            if new.is_empty() {
                let name = self.entries[index].spec.name;
                disabled.insert(name);
                disabled.extend(memcached_equivalents(name.as_bytes()));
            } else {
                names.insert(new, Some(index));
            }
        }
        // Otherwise MC.EXPIREALL would be a way around a disabled FLUSHDB, for example.
        let changed = names.iter().filter(|(name, index)| **index != self.position(name));
        let equivalents: Vec<_> =
            changed.flat_map(|(name, _)| memcached_equivalents(name)).collect();
        for name in equivalents {
            names.entry(name.as_bytes().to_vec()).or_insert(None);
        }
        for slot in self.slots.iter() {
            let entry = self.entries.get(usize::from(slot.load(Relaxed)));
            if entry.is_some_and(|entry| names.contains_key(entry.spec.name.as_bytes())) {
                slot.store(HIDDEN, Relaxed);
            }
        }
        if !names.is_empty() {
            self.renames.get_or_init(|| Renames { names, disabled });
        }
        Ok(())
    }

    /// Finds the command that a connection may run under the name in `args`.
    #[inline]
    #[must_use]
    pub fn find_for(&self, names: Names, args: Args<'_>) -> Option<&Entry> {
        let found = self.find(args.name());
        if self.has_renames() { self.find_renamed(names, args, found) } else { found }
    }

    /// Whether any command has been renamed or disabled.
    #[inline]
    #[must_use]
    pub fn has_renames(&self) -> bool {
        self.renames.get().is_some()
    }

    fn find_renamed<'t>(
        &'t self,
        names: Names,
        args: Args<'_>,
        found: Option<&'t Entry>,
    ) -> Option<&'t Entry> {
        let name = args.name();
        if found.is_some() && !names.are_original() {
            return found;
        }
        let unchanged = found.filter(|entry| entry.spec.name.as_bytes().eq_ignore_ascii_case(name));
        let entry = unchanged.or_else(|| self.original(name))?;
        // A transaction that cannot end would swallow the commands after it.
        let is_enabled =
            !self.is_disabled(entry.spec.name) && (!entry.is_multi() || !self.is_disabled("exec"));
        let call = || if entry.subcommands.is_empty() { Some(entry) } else { entry.within(args) };
        let call_has = |traits| call().is_some_and(|call| call.has(traits));
        let is_allowed = match names {
            Names::Client => call_has(Traits::FOLLOWER_HANDSHAKE),
            Names::Messages if entry.spec.channels == ChannelUse::Publishes => true,
            Names::Gateway if entry.has(Traits::GATEWAY_PROTOCOL) => true,
            Names::Gateway if entry.spec.name == "auth" => is_enabled,
            Names::Gateway | Names::Messages => unchanged.is_some(),
            Names::Original => is_enabled || call_has(Traits::STREAM_PROTOCOL),
        };
        is_allowed.then_some(entry)
    }

    /// The command that `name` means on a connection, whether or not the connection may run it.
    #[must_use]
    pub fn meaning(&self, names: Names, name: &[u8]) -> Option<&Entry> {
        let found = self.find(name);
        let is_right = |entry: &&Entry| {
            !names.are_original() || entry.spec.name.as_bytes().eq_ignore_ascii_case(name)
        };
        found.filter(is_right).or_else(|| self.original(name))
    }

    /// Translates a command's name from one kind of connection to another. Returns `None` if it
    /// stays the same.
    #[must_use]
    pub fn translate(&self, name: &[u8], from: Names, to: Names) -> Option<&[u8]> {
        let renames = self.renames.get().filter(|_| from.are_original() != to.are_original())?;
        let entry = self.meaning(from, name)?;
        let new = if to.are_original() {
            entry.spec.name.as_bytes()
        } else {
            let is_entry = |at: usize| self.entries[at].id == entry.id;
            renames.names.iter().find(|(_, index)| index.is_some_and(is_entry))?.0
        };
        (!new.eq_ignore_ascii_case(name)).then_some(new)
    }

    /// Whether a directive has disabled the command with this original name, or the container of a
    /// subcommand that is given as `container|subcommand`.
    #[must_use]
    pub fn is_disabled(&self, full_name: &str) -> bool {
        self.renames.get().is_some_and(|renames| {
            renames.disabled.contains(full_name.split_once('|').map_or(full_name, |it| it.0))
        })
    }

    /// Like [`Table::is_disabled`], and also if the command has another name.
    #[must_use]
    pub fn is_hidden(&self, full_name: &str) -> bool {
        let name = full_name.split(['|', ' ']).next().unwrap_or_default();
        self.find(name.as_bytes()).is_none_or(|entry| entry.spec.name != name)
    }

    /// Finds a renamed command, or one whose name is too long for the hash table.
    #[cold]
    pub(super) fn find_slowly(&self, name: &[u8]) -> Option<&Entry> {
        let mut renames = self.renames.get().into_iter().flat_map(|renames| &renames.names);
        let renamed = renames.find(|(known, _)| known.eq_ignore_ascii_case(name));
        self.entries.get(renamed.map_or_else(|| self.position(name), |(_, index)| *index)?)
    }

    fn original(&self, name: &[u8]) -> Option<&Entry> {
        self.entries.get(self.position(name)?)
    }

    fn position(&self, name: &[u8]) -> Option<usize> {
        self.entries.iter().position(|entry| entry.spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::OwnedArgs;

    /// The data commands, with GET and DEL swapped, SET renamed and FLUSHDB disabled.
    fn table() -> Table {
        let (table, _) = Table::build::<()>(std::iter::empty(), &[]);
        let lines = [("get", "x"), ("del", "get"), ("x", "del"), ("set", "put"), ("flushdb", "")];
        let directive = |(old, new): (&str, &str)| Directive {
            origin: "test".into(),
            words: vec![old.into(), new.into()],
        };
        table.rename(&lines.map(directive)).expect("the directives are valid");
        table
    }

    #[test]
    fn a_name_is_resolved_by_the_source_of_the_command() {
        let table = table();
        let find = |name: &str| {
            let mut call = OwnedArgs::default();
            call.push(&[name.as_bytes()]);
            [Names::Client, Names::Original, Names::Gateway]
                .map(|names| table.find_for(names, call.args()).map_or("", |it| it.spec.name))
        };
        assert_eq!(find("INCR"), ["incr"; 3]);
        assert_eq!(find("DEL"), ["get", "del", ""]);
        assert_eq!(find("SET"), ["", "set", ""]);
        assert_eq!(find("PUT"), ["set", "", ""]);
        assert_eq!(find("MC.SET"), ["", "mc.set", ""]);
        assert_eq!(find("FLUSHDB"), [""; 3]);
        assert_eq!(find("MC.EXPIREALL"), [""; 3]);
    }

    #[test]
    fn names_are_translated_in_both_directions() {
        let table = table();
        for (local, original) in [("put", "set"), ("get", "del"), ("del", "get")] {
            let (local, original) = (local.as_bytes(), original.as_bytes());
            assert_eq!(table.translate(local, Names::Client, Names::Original), Some(original));
            assert_eq!(table.translate(original, Names::Original, Names::Client), Some(local));
            assert_eq!(table.translate(local, Names::Client, Names::Client), None);
        }
        assert_eq!(table.translate(b"INCR", Names::Client, Names::Original), None);
        assert_eq!(table.translate(b"INCR", Names::Original, Names::Client), None);
    }
}
