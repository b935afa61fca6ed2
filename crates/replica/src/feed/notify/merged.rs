//! Derives the events of a remote record.
//!
//! They come from the effects as their origin logged them, so they have the names that the origin
//! gave them. The result of the merge decides only the events that say whether a key exists: a key
//! that several replicas delete or expire is reported once, and one that survives is not.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_config::event_classes::GENERIC;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{Effect, EventNames, Note};

use super::naming::{Derived, Role, creates, decode, derive};
use super::{Deriver, Event};

type Place<'a> = (Table, &'a [u8]);

/// Whether a key that the merge has changed existed before and after.
#[derive(Clone, Copy)]
struct Outcome {
    existed: bool,
    exists: bool,
}

impl Deriver<'_> {
    /// The events of the remote record `original`. `results` are the records that its merge logged.
    pub(crate) fn of_merge(self, original: &[u8], results: &[&[u8]]) -> Vec<Event> {
        let of_results = || results.iter().flat_map(|it| derive(it, EventNames::default()));
        if matches!(decode(original).next(), Some(Effect::Note(Note::Handler { .. }))) {
            // A new conflict handler changes the values that this replica shows.
            return self.select(of_results().collect());
        }
        let outcomes = self.valid_outcomes(original, results);
        let commands = of_commands(original);
        let places = commands.iter().map(|event| (event.table, event.key));
        let last: BTreeMap<Place<'_>, usize> = places.zip(0..).collect();
        // The keys that the record has created or deleted so far, and those that survive a DEL.
        let (mut touched, mut survivors) = (BTreeSet::new(), BTreeSet::new());
        let mut events = Vec::new();
        for (at, event) in commands.into_iter().enumerate() {
            let (place, role) = ((event.table, event.key), event.role);
            let (outcome, is_last) = (outcomes.get(&place), last[&place] == at);
            let (existed, exists) = outcome.map_or((false, false), |it| (it.existed, it.exists));
            let is_gone = existed && !exists;
            let is_true = match role {
                Role::Change | Role::Replacement => true,
                Role::FieldExpiry | Role::Repetition => outcome.is_some(),
                Role::Creation => !existed || touched.contains(&place),
                Role::Deletion if touched.contains(&place) => !(is_last && exists),
                Role::Deletion if is_last => is_gone,
                // The record has expired the key in order to write it, as this replica may have.
                Role::Deletion if event.is_timed => self.deadline_of(&event).is_some(),
                Role::Deletion => existed,
            };
            if matches!(role, Role::Creation | Role::Replacement | Role::Deletion) {
                touched.insert(place);
            }
            let is_reported =
                events.last().is_some_and(|it: &Derived<'_>| (it.table, it.key) == place);
            if role == Role::Deletion && is_last && exists && !event.is_timed && !is_reported {
                survivors.insert(place);
            }
            // Other writes had removed the rest of the collection.
            let emptied = (is_last && is_gone && role != Role::Deletion).then(|| Derived {
                class: GENERIC,
                name: "del".into(),
                role: Role::Deletion,
                ..event
            });
            events.extend(is_true.then_some(event).into_iter().chain(emptied));
        }
        if !survivors.is_empty() {
            let changes = of_results().filter(|it| survivors.contains(&(it.table, it.key)));
            events.extend(changes.map(|event| match event.role {
                Role::FieldExpiry => Derived { name: "hdel".into(), is_timed: false, ..event },
                _ => event,
            }));
        }
        self.select(events)
    }

    /// The outcomes of a merge. For a tainted key they are those at the origin, because a void
    /// record may have created or deleted it here.
    fn valid_outcomes<'a>(
        self,
        original: &'a [u8],
        results: &[&'a [u8]],
    ) -> BTreeMap<Place<'a>, Outcome> {
        let mut all = outcomes(results);
        let keyspace = self.keyspace;
        if let Some(provisional) = keyspace.provisional().filter(|it| !it.tainted().is_empty()) {
            for (place, outcome) in outcomes(&[original]) {
                if provisional.is_tainted(keyspace.shard_of(keyspace.key(place.1).stripe()), place)
                {
                    all.insert(place, outcome);
                }
            }
        }
        all
    }
}

/// The events that a record had at its origin. One without names is from an earlier release, or
/// needs none.
fn of_commands(record: &[u8]) -> Vec<Derived<'_>> {
    let (mut events, mut command, mut rest) = (Vec::new(), record, record);
    while let Ok(effect) = Effect::decode(&mut rest) {
        match effect {
            Effect::Note(Note::Events(names)) => {
                events.extend(derive(&command[..command.len() - rest.len()], names));
                command = rest;
            }
            // These are no client's writes, and the effects after them are their origin's results.
            Effect::Note(Note::Restored { .. } | Note::Purged { .. }) => return Vec::new(),
            _ => {}
        }
    }
    events.extend(derive(command, EventNames::default()));
    events
}

fn outcomes<'a>(results: &[&'a [u8]]) -> BTreeMap<Place<'a>, Outcome> {
    let mut outcomes = BTreeMap::new();
    for effect in results.iter().flat_map(|record| decode(record)) {
        if let Some(place) = effect.key().filter(|_| !matches!(effect, Effect::Note(_))) {
            let first = Outcome { existed: !creates(&effect), exists: true };
            outcomes.entry(place).or_insert(first).exists =
                !matches!(effect, Effect::Delete { .. });
        }
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use trefoil_config::event_classes::{ALL, NEW};
    use trefoil_store::record::{Cause, Scope};

    use super::*;
    use crate::host::NoHost;
    use crate::replica::Replica;

    /// Encodes effects on one key. An unknown word is a command's event name.
    fn encode(words: &str) -> Vec<u8> {
        let (table, key, mut bytes) = (0, &b"k"[..], Vec::new());
        let put = |creates| {
            let (value, deadline, raw, item) = (&b"v"[..], None, false, None);
            Effect::PutString { table, key, value, deadline, raw, creates, item }
        };
        for word in words.split_whitespace() {
            let effect = match word {
                "CREATE" => put(true),
                "PUT" => put(false),
                "DELETE" => Effect::Delete { table, key, cause: Cause::Command },
                "EXPIRE" => Effect::Delete { table, key, cause: Cause::Expired },
                "EVICT" => Effect::Delete { table, key, cause: Cause::Evicted },
                "FLUSH" => Effect::Flush { table },
                "TIMED" => {
                    Note::Detail { table, key, place: b"\xff", scope: Scope::Expiry, sums: b"" }
                        .into()
                }
                "PARTIAL" => {
                    Note::Detail { table, key, place: b"\xff", scope: Scope::Partial, sums: b"" }
                        .into()
                }
                "SAME" => Note::Unchanged { table, key }.into(),
                "RESTORE" => Note::Restored { table, key, cells: b"" }.into(),
                ";" => Note::Events(EventNames::default()).into(),
                name => Note::Events(EventNames { change: name, removal: name, author: 0 }).into(),
            };
            effect.encode(&mut bytes);
        }
        bytes
    }

    #[test]
    fn names_come_from_the_origin_and_existence_from_the_result() {
        let replica = Replica::for_tests(NoHost);
        let deriver = Deriver { classes: ALL | NEW, keyspace: &replica.keyspace, deadlines: None };
        for (original, result, expected) in [
            ("TIMED EXPIRE", "DELETE", "expired"),
            ("EVICT", "DELETE", "evicted"),
            ("PUT incrby", "PUT", "incrby"),
            ("CREATE ; PUT append DELETE ;", "", "new set append del"),
            ("DELETE ; CREATE ;", "PUT", "del new set"),
            ("DELETE lpop", "DELETE", "lpop del"),
            ("SAME PUT", "", ""),
            ("PARTIAL DELETE lpop", "DELETE", "del"),
            // Concurrent writes.
            ("SAME PUT", "PUT", "set"),
            ("TIMED EXPIRE", "", ""),
            ("TIMED EXPIRE", "PUT", ""),
            ("TIMED EXPIRE CREATE incrby", "PUT", "new incrby"),
            ("DELETE", "", ""),
            ("DELETE", "PUT", "set"),
            ("DELETE lpop", "", "lpop"),
            ("DELETE lpop", "PUT", "lpop"),
            ("CREATE", "PUT", "set"),
            ("PUT", "", "set"),
            // No client has written these keys.
            ("FLUSH", "DELETE", ""),
            ("RESTORE PUT", "CREATE", ""),
        ] {
            let events = deriver.of_merge(&encode(original), &[&encode(result)]);
            let names: Vec<&str> = events.iter().map(|event| &*event.name).collect();
            assert_eq!(names.join(" "), expected, "{original} with the result {result}");
        }
    }
}
