//! Archived changes of streams, shown as the commands that would make them.

use trefoil_store::record::Edit;
use trefoil_store::stream::{Element, Name, Pending};

use super::show::{SHOWN_MAX, quoted};

/// The command for one edit. `key` is quoted already.
pub(super) fn edited(key: &str, edit: Edit<'_>) -> String {
    let command = match edit {
        Edit::Set(name, value) => Element::decode(name, value).map(|element| put(key, element)),
        Edit::Add(name) => Name::decode(name).and_then(|name| created(key, name)),
        Edit::Remove(name) => Name::decode(name).and_then(|name| removed(key, name)),
        Edit::RemoveRange(_, count) => Some(format!("trim {key} {count}")),
        _ => None,
    };
    command.unwrap_or_else(|| format!("update {key}"))
}

fn put(key: &str, element: Element<'_>) -> String {
    match element {
        Element::Entry(entry) => {
            let mut text = format!("XADD {key} {}", entry.id());
            for (name, value) in entry.fields() {
                if text.len() > SHOWN_MAX {
                    return text + " ...";
                }
                text.push_str(&format!(" {} {}", quoted(name), quoted(&value.to_bytes())));
            }
            text
        }
        Element::Counters(_, counters) => format!("XSETID {key} {}", counters.last_id),
        Element::Group(group, at) => format!("XGROUP SETID {key} {} {}", quoted(group), at.last_id),
        Element::Cursor(group, _, at) => format!("advance {key} {} {}", quoted(group), at.last_id),
        Element::Consumer(group, name, _) => {
            format!("seen {key} {} {}", quoted(group), quoted(name))
        }
        Element::Pending(group, Pending { id, consumer, .. }) => {
            format!("XCLAIM {key} {} {} 0 {id} FORCE", quoted(group), quoted(consumer))
        }
        Element::Acknowledged(group, id) => format!("XACK {key} {} {id}", quoted(group)),
    }
}

fn created(key: &str, name: Name<'_>) -> Option<String> {
    match name {
        Name::Group(group) => Some(format!("XGROUP CREATE {key} {} 0 MKSTREAM", quoted(group))),
        Name::Consumer(group, name) => {
            Some(format!("XGROUP CREATECONSUMER {key} {} {}", quoted(group), quoted(name)))
        }
        _ => None,
    }
}

fn removed(key: &str, name: Name<'_>) -> Option<String> {
    match name {
        Name::Entry(id) => Some(format!("XDEL {key} {id}")),
        Name::Group(group) => Some(format!("XGROUP DESTROY {key} {}", quoted(group))),
        Name::Consumer(group, name) => {
            Some(format!("XGROUP DELCONSUMER {key} {} {}", quoted(group), quoted(name)))
        }
        Name::Pending(group, id) => Some(format!("XACK {key} {} {id}", quoted(group))),
        Name::Counters(_) | Name::Cursor(..) => None,
    }
}
