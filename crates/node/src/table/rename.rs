//! `rename-command`: changes the names under which clients and scripts find commands.
//!
//! ACL rules, statistics and COMMAND keep the original names, as in Redis.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::families::memcached_equivalents;
use trefoil_config::settings::Directive;

use super::{Entry, HIDDEN, Table};

/// The names that were changed, in lower case, and the index of the command that each now means.
pub(super) type Renames = BTreeMap<Vec<u8>, Option<usize>>;

impl Table {
    /// Applies the directives in order. Call it once, before the node accepts connections.
    ///
    /// # Errors
    /// A command does not exist, or its new name does.
    pub fn rename(&self, directives: &[Directive]) -> Result<(), String> {
        let mut renames = Renames::new();
        for Directive { origin, words } in directives {
            let [old, new] = [0, 1].map(|at| words[at].to_ascii_lowercase());
            let index_of =
                |name: &[u8]| renames.get(name).copied().unwrap_or_else(|| self.position(name));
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
            renames.insert(old, None);
            renames.extend((!new.is_empty()).then_some((new, Some(index))));
        }
        // Otherwise MC.EXPIREALL would be a way around a disabled FLUSHDB, for example.
        let changed = renames.iter().filter(|(name, index)| **index != self.position(name));
        let equivalents: Vec<_> =
            changed.flat_map(|(name, _)| memcached_equivalents(name)).collect();
        for name in equivalents {
            renames.entry(name.as_bytes().to_vec()).or_insert(None);
        }
        for slot in self.slots.iter() {
            let entry = self.entries.get(usize::from(slot.load(Relaxed)));
            if entry.is_some_and(|entry| renames.contains_key(entry.spec.name.as_bytes())) {
                slot.store(HIDDEN, Relaxed);
            }
        }
        self.renames.get_or_init(|| renames);
        Ok(())
    }

    /// Finds a renamed command, or one whose name is too long for the hash table.
    #[cold]
    pub(super) fn find_slowly(&self, name: &[u8]) -> Option<&Entry> {
        let mut renames = self.renames.get().into_iter().flatten();
        let renamed = renames.find(|(known, _)| known.eq_ignore_ascii_case(name));
        self.entries.get(renamed.map_or_else(|| self.position(name), |(_, index)| *index)?)
    }

    fn position(&self, name: &[u8]) -> Option<usize> {
        self.entries.iter().position(|entry| entry.spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}
