//! Names the events of one command's effects. An event is named after its effect or, where that is
//! ambiguous, by the command's declaration.

use std::borrow::Cow;

use trefoil_config::event_classes::{EVICTED, EXPIRED, GENERIC, NEW, class_of};
use trefoil_store::Kind;
use trefoil_store::internal_keys::is_internal_key;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{Cause, Edit, Edits, Effect, EventNames, Note, Scope};
use trefoil_store::types::Registered;

const JSON: Kind = Kind::Other(Registered::Json);

/// An event that borrows from its record.
pub(super) struct Derived<'a> {
    pub(super) table: Table,
    pub(super) key: &'a [u8],
    pub(super) class: u64,
    pub(super) name: Cow<'a, str>,
    pub(super) role: Role,
    /// The passing of a deadline caused it, so several replicas may raise it by themselves.
    pub(super) is_timed: bool,
}

/// The claim that an event makes about its key. A merge may contradict it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// The key did not exist.
    Creation,
    /// The key counts as new, whether or not it existed.
    Replacement,
    /// The key is gone.
    Deletion,
    /// Fields have expired.
    FieldExpiry,
    /// Members were added again. That changes nothing unless another replica has removed them.
    Repetition,
    /// A command has run.
    Change,
}

/// A class, a name and a role.
type Named<'a> = (u64, Cow<'a, str>, Role);

fn change<'a>(class: u64, name: impl Into<Cow<'a, str>>) -> Named<'a> {
    (class, name.into(), Role::Change)
}

fn deletion<'a>(class: u64, name: impl Into<Cow<'a, str>>) -> Named<'a> {
    (class, name.into(), Role::Deletion)
}

/// The default event names of an edit.
fn edit_names(kind: Kind, edit: Edit<'_>) -> &'static [&'static str] {
    match (kind, edit) {
        (Kind::Other(other), _) => edit.of_elements().map_or(&[], |edit| other.events(edit)),
        (_, Edit::Append(_)) => &["rpush"],
        (_, Edit::Insert(0, _)) => &["lpush"],
        (_, Edit::Insert(..)) => &["linsert"],
        (_, Edit::Replace(..)) => &["lset"],
        (_, Edit::RemoveRange(0, _)) | (Kind::List, Edit::Remove(_)) => &["lpop"],
        (_, Edit::RemoveRange(..)) => &["rpop"],
        (Kind::SortedSet, Edit::Remove(_)) => &["zrem"],
        (Kind::Set, Edit::Remove(_)) => &["srem"],
        // Commands that remove fields declare their own event name.
        (_, Edit::Remove(_)) => &["hexpired"],
        (_, Edit::Score(..)) => &["zadd"],
        (_, Edit::Add(_)) => &["sadd"],
        (_, Edit::Set(..)) => &["hset"],
        (_, Edit::SetUntil(..)) => &["hset", "hexpire"],
    }
}

/// The events of a collection's edits, without duplicates.
fn edited<'a>(edits: Edits<'_>, call: EventNames<'a>) -> Vec<Named<'a>> {
    let mut names: Vec<&'a str> = Vec::new();
    for edit in edits.iter() {
        let declared = match edit {
            Edit::Remove(_) | Edit::RemoveRange(..) => call.removal,
            _ => call.change,
        };
        let own: &[&'a str] = match declared {
            "" => edit_names(edits.kind(), edit),
            _ => &[declared],
        };
        for &name in own {
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    let named = |name: &'a str| {
        let is_expiry = name == "hexpired" && call.removal.is_empty();
        (
            class_of(edits.kind()),
            name.into(),
            if is_expiry { Role::FieldExpiry } else { Role::Change },
        )
    };
    names.into_iter().map(named).collect()
}

/// The events of one effect.
fn events<'a>(effect: &Effect<'_>, call: EventNames<'a>) -> Vec<Named<'a>> {
    let (is_declared, carries) = (!call.change.is_empty(), call.change.ends_with('_'));
    let own = |name: &'a str| if is_declared { call.change } else { name };
    let string = class_of(Kind::String);
    match *effect {
        Effect::PutString { .. } | Effect::PutCollection { .. } if carries => {
            vec![change(GENERIC, format!("{}to", call.change))]
        }
        Effect::PutString { deadline: Some(_), .. } if !is_declared => {
            vec![change(string, "set"), change(GENERIC, "expire")]
        }
        Effect::PutString { .. } => vec![change(string, own("set"))],
        Effect::PutCollection { .. } => vec![change(GENERIC, own("restore"))],
        Effect::Append { .. } => vec![change(string, own("append"))],
        Effect::SetRange { .. } => vec![change(string, own("setrange"))],
        Effect::RaiseRegisters { .. } => vec![change(string, "pfadd")],
        // The deadline is part of the command's own event, unless that is an increment's.
        Effect::SetDeadline { .. } if is_declared && !call.change.starts_with("incrby") => {
            Vec::new()
        }
        Effect::SetDeadline { deadline, .. } => {
            vec![change(GENERIC, if deadline.is_some() { "expire" } else { "persist" })]
        }
        Effect::Edit { edits, .. } => edited(edits, call),
        Effect::Delete { cause: Cause::Command, .. } if carries => {
            vec![deletion(GENERIC, format!("{}from", call.change))]
        }
        // Removing the last element deleted the key.
        Effect::Delete { cause: Cause::Command, .. } if !call.removal.is_empty() => {
            let kinds = [Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet, JSON];
            let of_group = kinds.into_iter().find(|kind| call.removal.starts_with(initial(*kind)));
            vec![change(of_group.map_or(GENERIC, class_of), call.removal), deletion(GENERIC, "del")]
        }
        Effect::Delete { cause: Cause::Command, .. } => vec![deletion(GENERIC, "del")],
        Effect::Delete { cause: Cause::Expired, .. } => vec![deletion(EXPIRED, "expired")],
        Effect::Delete { cause: Cause::Evicted, .. } => vec![deletion(EVICTED, "evicted")],
        Effect::Extend { .. } | Effect::Note(_) | Effect::Flush { .. } | Effect::Swap { .. } => {
            Vec::new()
        }
    }
}

/// The first letters of a type's event names, which match those of its commands.
fn initial(kind: Kind) -> &'static [char] {
    match kind {
        JSON => &['j'],
        Kind::String | Kind::Other(_) => &[],
        Kind::List => &['l', 'r'],
        Kind::Set => &['s'],
        Kind::Hash => &['h'],
        Kind::SortedSet => &['z'],
    }
}

/// Whether the effect found its key missing.
pub(super) fn creates(effect: &Effect<'_>) -> bool {
    matches!(effect, Effect::PutString { creates: true, .. } | Effect::Edit { creates: true, .. })
}

/// The role of the effect's `new` event, if it has one. A moved or copied value always counts as
/// new at its destination.
fn creation(effect: &Effect<'_>, call: EventNames<'_>) -> Option<Role> {
    match *effect {
        Effect::PutCollection { .. } => Some(Role::Replacement),
        Effect::PutString { .. } if call.change.ends_with('_') => Some(Role::Replacement),
        _ => creates(effect).then_some(Role::Creation),
    }
}

/// Decodes effects that this node has logged or merged.
pub(super) fn decode(mut effects: &[u8]) -> impl Iterator<Item = Effect<'_>> {
    std::iter::from_fn(move || Effect::decode(&mut effects).ok())
}

/// The events of a command's effects.
pub(super) fn derive<'a>(effects: &'a [u8], call: EventNames<'a>) -> Vec<Derived<'a>> {
    let mut derived: Vec<Derived<'a>> = Vec::new();
    // The key just deleted, and the event count before that. If the key is recreated next, it
    // counts as overwritten.
    let mut deleted = None;
    // The key whose next effect results from a deadline.
    let mut timed = None;
    // The key whose next effect changes nothing.
    let mut unchanged = None;
    // The key whose next effect is partial. A delete then follows the edit that has emptied it.
    let mut partial = None;
    for effect in decode(effects) {
        let Some(place @ (table, key)) = effect.key().filter(|(_, key)| !is_internal_key(key))
        else {
            continue;
        };
        if let Effect::Note(note) = effect {
            match note {
                Note::Detail { scope: Scope::Expiry, .. } => timed = Some(place),
                Note::Detail { scope: Scope::Partial, .. } => partial = Some(place),
                Note::Unchanged { .. } => unchanged = Some(place),
                _ => {}
            }
            continue;
        }
        let follows_edit = partial.take() == Some(place) && matches!(effect, Effect::Delete { .. });
        let call = if follows_edit { EventNames::default() } else { call };
        let (mut named, role) = (events(&effect, call), creation(&effect, call));
        match (role, deleted.take().filter(|(at, _)| *at == place)) {
            (Some(_), Some((_, before))) => derived.truncate(before),
            (Some(role), None) => named.insert(0, (NEW, "new".into(), role)),
            (None, _) => {}
        }
        if matches!(effect, Effect::Delete { cause: Cause::Command, .. }) {
            deleted = Some((place, derived.len()));
        }
        if unchanged.take() == Some(place) {
            named.iter_mut().for_each(|(.., role)| *role = Role::Repetition);
        }
        let is_due = timed.take() == Some(place);
        for (class, name, role) in named {
            if role == Role::FieldExpiry {
                timed = Some(place);
            }
            let is_timed = role == Role::FieldExpiry || (role == Role::Deletion && is_due);
            derived.push(Derived { table, key, class, name, role, is_timed });
        }
    }
    if call.change.ends_with('_') {
        // Report the source before the destination, whatever the order of the effects.
        derived.sort_by_key(|event| (event.name.ends_with("_to"), event.name.ends_with("_from")));
    }
    derived
}

#[cfg(test)]
mod tests {
    use trefoil_store::collection::Field;
    use trefoil_store::expiry::{ExpiryCursor, expire_step};
    use trefoil_store::txn::{Txn, Writer};

    use super::*;
    use crate::host::NoHost;
    use crate::replica::Replica;

    fn names(effects: &[u8], call: EventNames<'_>) -> Vec<String> {
        derive(effects, call).into_iter().map(|event| event.name.into_owned()).collect()
    }

    #[test]
    fn a_hash_is_deleted_after_its_last_field_has_expired() {
        let replica = Replica::for_tests(NoHost);
        let (keyspace, mut writer) = (&replica.keyspace, Writer::new(0, 1));
        let key = keyspace.key(b"a");
        let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
        let field = Field { name: b"f", value: b"v", deadline: Some(1_000) };
        txn.edit_hash(&key).expect("the key does not exist").put(field);
        txn.commit();
        writer.now_ms = 1_000;
        let (before, mut cursor) = (writer.log.len(), ExpiryCursor::default());
        while !expire_step(keyspace, &mut writer, &mut cursor, 0, 1).wrapped {}
        let effects: Vec<&[u8]> = writer.log.batch().effects_from(before).collect();
        assert_eq!(names(&effects.concat(), EventNames::default()), ["hexpired", "del"]);
    }

    #[test]
    fn an_overwritten_key_sends_no_delete_event() {
        let replica = Replica::for_tests(NoHost);
        let (keyspace, mut writer) = (&replica.keyspace, Writer::new(0, 1));
        let key = keyspace.key(b"a");
        let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
        txn.edit_set(&key).expect("the key does not exist").add(b"1");
        let before = txn.record_len();
        txn.delete(&key);
        txn.edit_set(&key).expect("the key does not exist").add(b"2");
        let call = EventNames { change: "sunionstore", removal: "", author: 0 };
        assert_eq!(names(txn.effects_since(before), call), ["sunionstore"]);
    }
}
