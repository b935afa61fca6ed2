//! CHANGES: the changes feed and its slots.

mod read;
mod slot;

use trefoil_commands::{Command, CommandError, Flags, Group, Spec, Traits};
use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_node::worker::NodeHandler;
use trefoil_replica::feed::change_slots::{Cursor, Slot};

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "changes",
        arity: -2,
        flags: Flags::NONE,
        summary: "Commands that read the feed of committed changes.",
        complexity: "Depends on subcommand.",
        traits: Traits::NEEDS_PERSISTENCE,
        subcommand_traits: Traits::NEEDS_PERSISTENCE.with(Traits::MIGRATION),
        ..BASE
    },
    run: container,
    subcommands: &[HELP, read::READ, slot::SLOT],
}];

const BASE: Spec = Spec {
    flags: Flags::NOSCRIPT.with(Flags::NO_MULTI),
    group: Group::Server,
    since: "7.2.0",
    ..Spec::BASE
};

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "CHANGES <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "READ (<cursor>|$|0|SNAPSHOT|SLOT <name>) [MATCH <pattern>] [COUNT <n>] [BLOCK <ms>]",
            "    Return the next cursor, the committed changes before it, and 1 during a snapshot.",
            "READ (<cursor>|$|0|SNAPSHOT) KEYS [MATCH <pattern>] [COUNT <n>] [BLOCK <ms>]",
            "    Only name the key of each change, and also return 1 at the end of the log.",
            "SLOT CREATE <name> [MATCH <pattern>] [SNAPSHOT] [INTO <stream> [MAXLEN <n>]]",
            "            [OWNER <user>]",
            "    Create a durable position, for which the cluster keeps its log.",
            "    With INTO, the cluster appends each change to the stream.",
            "SLOT ACK <name> <cursor>",
            "    Move a slot forward.",
            "SLOT DROP <name>",
            "    Remove a slot.",
            "SLOT OWNER <name> <user>",
            "    Let only this user and administrators read, move or drop a slot.",
            "SLOT LIST",
            "    Return the slots with their state and lag.",
            "HELP",
            "    Print this help.",
        ],
    )
});

fn parse_cursor(node: &Node, text: &[u8]) -> Result<Cursor, CommandError> {
    let invalid = "ERR invalid cursor; pass the first element of a CHANGES READ reply unchanged";
    let cursor = Cursor::decode(text).ok_or(CommandError::Other(invalid))?;
    let moved_id = cursor.slot.map(Slot::moved_id);
    if node.replica.change_slots().iter().any(|slot| Some(slot.id) == moved_id) {
        return Err(CommandError::Other(Slot::MOVED));
    }
    Ok(cursor)
}

fn find_slot(node: &Node, name: &[u8]) -> Result<Slot, CommandError> {
    let found =
        node.replica.change_slots().iter().find(|slot| slot.name.as_bytes() == name).cloned();
    found.ok_or(CommandError::Other("NOSLOT no such slot; see CHANGES SLOT LIST"))
}

/// Finds a slot that is not reserved for another user.
fn find_own_slot(node: &Node, login: &Login, name: &[u8]) -> Result<Slot, CommandError> {
    let slot = Some(find_slot(node, name)?).filter(|slot| login.may_use_slot(slot));
    slot.ok_or(CommandError::Other(
        "NOPERM this slot belongs to another user; see CHANGES SLOT LIST",
    ))
}

/// A slot's cursor as clients get it. The cursors that follow from it can move no other slot.
fn cursor_of(slot: &Slot) -> Cursor {
    let mut cursor = slot.cursor.clone();
    cursor.slot = Some(slot.id);
    cursor
}
