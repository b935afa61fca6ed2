//! Archived changes of streams, shown as the commands that would make them.

use trefoil_store::stream::{Element, Name, Pending};
use trefoil_store::types::ElementEdit;

use crate::types::Quoting;

/// The command for one edit. `key` is quoted already.
pub(super) fn edit(key: &str, edit: ElementEdit<'_>, quoting: Quoting) -> Option<String> {
    match edit {
        ElementEdit::Put(name, value) => Some(put(key, Element::decode(name, value)?, quoting)),
        ElementEdit::Announce(name) => created(key, Name::decode(name)?, quoting),
        ElementEdit::Remove(name) => removed(key, Name::decode(name)?, quoting),
        ElementEdit::RemoveOldest(count) => Some(format!("trim {key} {count}")),
    }
}

fn put(key: &str, element: Element<'_>, Quoting { quoted, len_max }: Quoting) -> String {
    match element {
        Element::Entry(entry) => {
            let mut text = format!("XADD {key} {}", entry.id());
            for (name, value) in entry.fields() {
                if text.len() > len_max {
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

fn created(key: &str, name: Name<'_>, Quoting { quoted, .. }: Quoting) -> Option<String> {
    match name {
        Name::Group(group) => Some(format!("XGROUP CREATE {key} {} 0 MKSTREAM", quoted(group))),
        Name::Consumer(group, name) => {
            Some(format!("XGROUP CREATECONSUMER {key} {} {}", quoted(group), quoted(name)))
        }
        _ => None,
    }
}

fn removed(key: &str, name: Name<'_>, Quoting { quoted, .. }: Quoting) -> Option<String> {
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
