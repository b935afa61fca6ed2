//! Decides which parts of a backup's catalog the new cluster gets, and words the warnings about it.
//!
//! A migration's fence belongs to the old cluster, and is dropped. A target that was still being
//! filled stays closed to writes, because it may lack keys.

use trefoil_replica::feed::change_slots::Slot;
use trefoil_replica::merging::homes::{LOCAL, Prefix, RestoredHome, Stored};
use trefoil_replica::storage::manifest::REPLICATED_POLICIES;
use trefoil_replica::{Fence, Import};
use trefoil_store::catalog::{Catalog, Change, Namespace};
use trefoil_store::txn::SCHEDULED_FLUSH;

use super::{Member, Restore};

/// The entries among the policies that describe the data, and therefore stay with it.
pub(super) fn data_entries(catalog: &Catalog) -> Vec<Change> {
    let entry = |name: &[u8]| {
        let value = catalog.get(Namespace::Policies, name)?;
        Some(Change { name: name.into(), value: Some(value.to_vec()) })
    };
    let [import, opened] = Import::ENTRIES.map(str::as_bytes);
    [import, opened, SCHEDULED_FLUSH].into_iter().filter_map(entry).collect()
}

/// The change that closes the new cluster, if a migration was still filling this part of the old.
pub(super) fn closing(catalog: &Catalog) -> Option<Change> {
    let has = |name: &str| catalog.get(Namespace::Policies, name.as_bytes()).is_some();
    let [import, opened] = Import::ENTRIES;
    (has(import) && !has(opened)).then(|| Change { name: opened.into(), value: None })
}

/// The changes that remove the state of a migration's source.
pub(super) fn source_removals(catalog: &Catalog) -> [(Namespace, Vec<Change>); 2] {
    let slots = Slot::all_in(catalog);
    let slots = slots.iter().filter(|slot| slot.name.starts_with(Slot::MIGRATION_PREFIX));
    [
        (Namespace::Policies, Vec::from_iter(is_fenced(catalog).then(Fence::removal))),
        (Namespace::Changes, slots.flat_map(Slot::removal).collect()),
    ]
}

fn is_fenced(catalog: &Catalog) -> bool {
    catalog.get(Namespace::Policies, &Fence::removal().name).is_some()
}

impl Restore<'_> {
    /// The ways in which the new cluster differs from the old one, or needs the operator.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.borrow().clone()
    }

    /// Several streams can have the same catalog.
    fn warn(&self, text: String) {
        let mut warnings = self.warnings.borrow_mut();
        if !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    /// Warns about a migration, the feed slots and the policies.
    pub(super) fn review(&self, catalog: &Catalog) {
        if is_fenced(catalog) {
            self.warn(
                "a migration had closed the cluster at this point, so later writes are only in its \
                 target. The restored cluster is open"
                    .into(),
            );
        }
        if closing(catalog).is_some() {
            self.warn(
                "a migration was still filling the cluster at this point, so keys may be missing, \
                 and it refuses writes. Restore a later point or the source's backup, or finish \
                 with `trefoil migrate --cutover`, which needs --force if the source is lost"
                    .into(),
            );
        }
        for Slot { name, .. } in &*Slot::all_in(catalog) {
            if !name.starts_with(Slot::MIGRATION_PREFIX) {
                self.warn(format!(
                    "the feed slot {} cannot continue in a new cluster; drop it if it is listed, \
                     and create it again with SNAPSHOT",
                    name.escape_default()
                ));
            }
        }
        for name in REPLICATED_POLICIES {
            if let Some(value) = catalog.get(Namespace::Policies, name.as_bytes()) {
                let value = value.escape_ascii();
                self.warn(format!("the old cluster had the policy {name} {value}; set it again"));
            }
        }
    }

    /// The rules of homed keys for the new cluster, each with its home. A move that was under way
    /// counts as complete.
    pub(super) fn homes(
        &self,
        catalog: &Catalog,
        member: Option<&Member>,
    ) -> Vec<(Prefix, RestoredHome)> {
        let (stored, mut rules) = (Stored::read(catalog), Vec::new());
        for (prefix, current @ (_, rule)) in &stored.ledger.rules {
            let Some(id) = stored.named(current).1 else { continue };
            if id == LOCAL {
                if member.is_some_and(|member| member.has_homes) {
                    rules.push((prefix.clone(), RestoredHome::Local));
                }
                continue;
            }
            // The founding region is the default home, so no command waits for a lost region.
            if *prefix == Prefix::DEFAULT {
                if rule.is_majority && member.is_some_and(|member| member.has_homes) {
                    rules.push((prefix.clone(), RestoredHome::Elected));
                }
                continue;
            }
            let mut bases = self.candidates.iter().flat_map(|(timeline, _)| &timeline.bases);
            let listed = bases.find_map(|base| base.part.source.members.get(id.0 as usize));
            // The name is unknown if the region joined after the base backups, and has none itself.
            let home = stored.restored_home(rule).or(listed.map(String::as_str));
            let home = home.map_or_else(|| format!("<region {}>", id.0), str::to_owned);
            let keys =
                format!("prefix \"{}\" in database {}", prefix.bytes.escape_ascii(), prefix.db);
            let name = home.escape_default();
            let Some(member) = member.filter(|member| member.has_homes) else {
                self.warn(format!(
                    "{keys} loses its home {name}; only multi-leader mode has homes"
                ));
                continue;
            };
            if !member.knows(&home) {
                self.warn(format!(
                    "commands on {keys} fail until its home {name} joins, or `trefoil home set` \
                     names another"
                ));
            }
            let kind = if rule.is_majority { RestoredHome::Preferred } else { RestoredHome::Named };
            rules.push((prefix.clone(), kind(home)));
        }
        rules
    }
}
