//! Keyspace notifications, published on the channels `__keyspace@db__:key` and
//! `__keyevent@db__:event`.
//!
//! Events are derived from the effects that a command logged, so no command can omit them. An event
//! is named after its effect or, where that is ambiguous, by the command's declaration
//! ([`Events`]). They are ordinary pub/sub messages, so subscribers on followers get them too,
//! after the records that they describe.
//!
//! Notifications are not stored: a client that is not subscribed misses them.

use trefoil_commands::Events;
use trefoil_config::event_classes::{BY_EVENT, BY_KEY, EVICTED, EXPIRED, GENERIC, NEW, class_of};
use trefoil_store::internal_keys::is_internal_key;
use trefoil_store::record::{Cause, Edit, Edits, Effect, LogBuffer};
use trefoil_store::types::Registered;
use trefoil_store::{Keyspace, Kind};

const JSON: Kind = Kind::Other(Registered::Json);

/// A keyspace event.
struct Event {
    class: u64,
    name: String,
}

impl Event {
    fn new(class: u64, name: impl Into<String>) -> Event {
        Event { class, name: name.into() }
    }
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
fn edited(edits: Edits<'_>, call: Events) -> Vec<Event> {
    let mut names: Vec<&'static str> = Vec::new();
    for edit in edits.iter() {
        let declared = match edit {
            Edit::Remove(_) | Edit::RemoveRange(..) => call.removal,
            _ => call.change,
        };
        let own: &[&'static str] = match declared {
            "" => edit_names(edits.kind(), edit),
            _ => &[declared],
        };
        for &name in own {
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names.into_iter().map(|name| Event::new(class_of(edits.kind()), name)).collect()
}

/// The events of one effect. `call` holds the event names that the command declares.
fn events(effect: &Effect<'_>, call: Events) -> Vec<Event> {
    let Events { change, removal } = call;
    let carries = change.ends_with('_');
    let own = |name: &'static str| if change.is_empty() { name } else { change };
    match *effect {
        Effect::PutString { .. } | Effect::PutCollection { .. } if carries => {
            vec![Event::new(GENERIC, format!("{change}to"))]
        }
        Effect::PutString { deadline, .. } => {
            let mut events = vec![Event::new(class_of(Kind::String), own("set"))];
            if deadline.is_some() && change.is_empty() {
                events.push(Event::new(GENERIC, "expire"));
            }
            events
        }
        Effect::PutCollection { .. } => vec![Event::new(GENERIC, own("restore"))],
        Effect::Append { .. } => vec![Event::new(class_of(Kind::String), own("append"))],
        Effect::SetRange { .. } => vec![Event::new(class_of(Kind::String), own("setrange"))],
        Effect::RaiseRegisters { .. } => vec![Event::new(class_of(Kind::String), "pfadd")],
        // The deadline is part of the command's own event.
        Effect::SetDeadline { .. } if !change.is_empty() => Vec::new(),
        Effect::SetDeadline { deadline, .. } => {
            vec![Event::new(GENERIC, if deadline.is_some() { "expire" } else { "persist" })]
        }
        Effect::Edit { edits, .. } => edited(edits, call),
        Effect::Delete { cause: Cause::Command, .. } if carries => {
            vec![Event::new(GENERIC, format!("{change}from"))]
        }
        // Removing the last element deleted the key.
        Effect::Delete { cause: Cause::Command, .. } if !removal.is_empty() => {
            let kinds = [Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet, JSON];
            let of_group = kinds.into_iter().find(|kind| removal.starts_with(initial(*kind)));
            let class = of_group.map_or(GENERIC, class_of);
            vec![Event::new(class, removal), Event::new(GENERIC, "del")]
        }
        Effect::Delete { cause: Cause::Command, .. } => vec![Event::new(GENERIC, "del")],
        Effect::Delete { cause: Cause::Expired, .. } => vec![Event::new(EXPIRED, "expired")],
        Effect::Delete { cause: Cause::Evicted, .. } => vec![Event::new(EVICTED, "evicted")],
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

/// Whether the effect created its key. A moved or copied value always counts as new at its
/// destination.
fn creates(effect: &Effect<'_>, call: Events) -> bool {
    match *effect {
        Effect::PutString { creates, .. } => creates || call.change.ends_with('_'),
        Effect::PutCollection { .. } => true,
        Effect::Edit { creates, .. } => creates,
        _ => false,
    }
}

/// The notifications for records that no local command wrote, such as merged ones.
pub(crate) fn of_others(
    classes: u64,
    log: &LogBuffer,
    keyspace: &Keyspace,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let db_of = |table| Some(keyspace.db_of(table));
    let records = log.batch().effects_from(0);
    records.flat_map(|effects| messages(classes, effects, Events::default(), db_of)).collect()
}

/// The notifications for a command's effects, as (channel, payload). `call` holds the command's
/// event names, and `db_of` maps a table to its database.
pub fn messages(
    classes: u64,
    effects: &[u8],
    call: Events,
    db_of: impl Fn(u8) -> Option<u8>,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut rest, mut emitted) = (effects, Vec::new());
    // The key just deleted, and the event count before that. If the key is recreated next, it
    // counts as overwritten.
    let mut deleted: Option<((u8, &[u8]), usize)> = None;
    while let Some(effect) = (!rest.is_empty()).then(|| Effect::decode(&mut rest).ok()).flatten() {
        let Some((table, key)) = effect.key().filter(|(_, key)| !is_internal_key(key)) else {
            continue;
        };
        let creates = creates(&effect, call);
        match deleted.take().filter(|(place, _)| creates && *place == (table, key)) {
            Some((_, before)) => emitted.truncate(before),
            None if creates => emitted.push((table, key, Event::new(NEW, "new"))),
            None => {}
        }
        if matches!(effect, Effect::Delete { cause: Cause::Command, .. }) {
            deleted = Some(((table, key), emitted.len()));
        }
        emitted.extend(events(&effect, call).into_iter().map(|event| (table, key, event)));
    }
    if call.change.ends_with('_') {
        // Report the source before the destination, whatever the order of the effects.
        emitted.sort_by_key(|(.., event)| {
            (event.name.ends_with("_to"), event.name.ends_with("_from"))
        });
    }
    let mut messages = Vec::new();
    for (table, key, event) in emitted.iter().filter(|(.., event)| classes & event.class != 0) {
        let Some(db) = db_of(*table) else { continue };
        if classes & BY_KEY != 0 {
            let channel = [format!("__keyspace@{db}__:").as_bytes(), key].concat();
            messages.push((channel, event.name.clone().into_bytes()));
        }
        if classes & BY_EVENT != 0 {
            let channel = format!("__keyevent@{db}__:{}", event.name).into_bytes();
            messages.push((channel, key.to_vec()));
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use trefoil_config::event_classes::ALL;
    use trefoil_store::collection::Field;
    use trefoil_store::expiry::{ExpiryCursor, expire_step};
    use trefoil_store::txn::{Txn, Writer};

    use super::*;
    use crate::host::NoHost;
    use crate::replica::Replica;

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
        let emitted = messages(BY_KEY | ALL, &effects.concat(), Events::default(), Some);
        let emitted: Vec<Vec<u8>> = emitted.into_iter().map(|(_, event)| event).collect();
        assert_eq!(emitted, [&b"hexpired"[..], b"del"]);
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
        let effects = txn.effects_since(before).to_vec();
        txn.commit();
        let call = Events { change: "sunionstore", removal: "" };
        let emitted = messages(BY_KEY | ALL | NEW, &effects, call, Some);
        assert_eq!(emitted, [(b"__keyspace@0__:a".to_vec(), b"sunionstore".to_vec())]);
    }
}
