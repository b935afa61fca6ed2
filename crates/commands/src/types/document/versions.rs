//! Named versions: copies of a document's state, stored in its key.
//!
//! Replicas can save the same name concurrently. Both copies stay, and commands find the later one
//! first.

use trefoil_document::{Error, LiveDocument};
use trefoil_store::types::document::{Chunk, Document, Name, Stamp};

use super::open::with_document;
use super::room::Room;
use super::view::{AS_JSON, AS_TEXT, View};
use super::{KEY, READING, WRITING, name, work};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES;
use crate::help::{reply_help, unknown_subcommand};
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};

const COUNT_MAX: usize = 1_000;
const TOTAL_BYTES_MAX: usize = 64 << 20;

const NAME: Arg = Arg::required("name", ArgKind::String);
const READ_KEY: &[KeySpec] = &[KeySpec::one(2, Access::Read)];
const KEYLESS: Spec = Spec { flags: Flags::NONE, keys: &[], complexity: "O(1)", ..READING };

pub(super) const VERSION: Command<DataHandler> = Command {
    spec: Spec {
        name: "doc.version",
        arity: -2,
        summary: "Groups the commands that manage the named versions of a document.",
        complexity: "Depends on subcommand.",
        ..KEYLESS
    },
    run: |call| Err(unknown_subcommand(call, "DOC.VERSION")),
    subcommands: &[DELETE, GET, HELP, LIST, REVERT, SAVE],
};

const SAVE: Command<DataHandler> = Command::new(
    Spec {
        name: "save",
        arity: 4,
        keys: &[KeySpec::one(2, Access::Extend)],
        summary: "Saves the current state of a document under a name.",
        args: &[KEY, NAME],
        ..WRITING
    },
    save,
);

fn save(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, label, now_ms) = (call.key(2), name(call.arg(3))?, call.txn.now_ms());
    let document = call.txn.peek_elements::<Document>(&key)?.ok_or(CommandError::NoSuchKey)?;
    if find(document, label).is_some() {
        return Err(CommandError::Other("ERR the document has a version with this name"));
    }
    let bytes: usize = document.versions().map(|version| version.update.len()).sum();
    if document.versions().count() >= COUNT_MAX || bytes >= TOTAL_BYTES_MAX {
        return Err(CommandError::Other(
            "ERR a document may have 1000 versions or 64 MiB of them; delete one first",
        ));
    }
    // Versions are ordered by time, also if two are saved within a millisecond.
    let last = document.versions().next_back().map_or(0, |version| parts(version).0 + 1);
    let stored = document.base_bytes() + document.update_bytes();
    call.txn.check_room([2 * stored])?;
    with_document(call, 2, |open| {
        let state = open.run(LiveDocument::state)?;
        open.write(|editor, stamp| {
            let stamp = Stamp { counter: now_ms.max(last), ..stamp };
            editor.put(&Name::Version(stamp, label).encode(), &state);
        })
    })?;
    call.out.ok();
    Ok(())
}

const LIST: Command<DataHandler> = Command::new(
    Spec {
        name: "list",
        arity: 3,
        keys: READ_KEY,
        summary: "Returns the name, time and size of each version of a document, oldest first.",
        complexity: "O(N) in the number of versions",
        args: &[KEY],
        ..READING
    },
    |call| {
        let key = call.key(2);
        let document = call.txn.elements::<Document>(&key)?;
        let versions: Vec<_> = document.iter().flat_map(|it| it.versions()).collect();
        call.out.array(versions.len());
        for version in versions {
            let (saved_ms, label) = parts(version);
            call.out.array(3);
            call.out.bulk(label);
            call.out.integer(saved_ms as i64);
            call.out.integer(version.update.len() as i64);
        }
        Ok(())
    },
);

const GET: Command<DataHandler> = Command::new(
    Spec {
        name: "get",
        arity: -4,
        keys: READ_KEY,
        summary: "Returns a version as plain text, as JSON, or as a Yjs update.",
        args: &[
            KEY,
            NAME,
            Arg::optional(
                "form",
                "",
                ArgKind::OneOf(&[AS_TEXT, AS_JSON, Arg::word("state", "STATE")]),
            ),
        ],
        ..READING
    },
    get,
);

fn get(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let wants_state = call.len() == 5 && call.is(4, "STATE");
    let view = (!wants_state).then(|| View::parse(call, 4)).transpose()?;
    let (key, label, mut room) = (call.key(2), call.arg(3), Room::of(call.txn));
    match (call.txn.elements(&key)?.and_then(|document| find(document, label)), view) {
        (None, _) => call.out.null(),
        (Some(version), None) => call.out.bulk(version.update),
        (Some(version), Some(view)) => {
            call.hold.reads(work(version.update.len()))?;
            let mut live = LiveDocument::new(0);
            room.claim(0, live.memory_to_load(version.update))?;
            live.load(version.update)?;
            call.out.bulk(view.show(&mut live)?.as_bytes());
        }
    }
    Ok(())
}

const REVERT: Command<DataHandler> = Command::new(
    Spec {
        name: "revert",
        arity: 4,
        keys: &[KeySpec::one(2, Access::Update)],
        summary: "Edits a document so that it has the content of a version again.",
        args: &[KEY, NAME],
        ..WRITING
    },
    revert,
);

fn revert(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, label, mut room) = (call.key(2), call.arg(3), Room::of(call.txn));
    let document = call.txn.peek_elements::<Document>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let version = find(document, label)
        .ok_or(CommandError::Other("ERR the document has no version with this name"))?;
    call.hold.reads(work(version.update.len() + document.base_bytes()))?;
    let (content, bytes) = {
        let mut saved = LiveDocument::new(0);
        room.claim(0, saved.memory_to_load(version.update))?;
        saved.load(version.update)?;
        (saved.tree(None)?, saved.content_memory())
    };
    let applied = with_document(call, 2, |open| {
        if !open.may_grow {
            return Err(Error::Full.into());
        }
        open.admit_copies(1)?;
        open.admit(4 * bytes)?;
        open.edit(|live| live.restore(&content))
    })?;
    call.out.integer(applied.update.is_some().into());
    Ok(())
}

const DELETE: Command<DataHandler> = Command::new(
    Spec {
        name: "delete",
        arity: 4,
        flags: WRITES,
        keys: &[KeySpec::one(2, Access::Remove)],
        summary: "Deletes a version of a document.",
        complexity: "O(N) in the number of versions",
        args: &[KEY, NAME],
        ..WRITING
    },
    |call| {
        let (key, label) = (call.key(2), call.arg(3));
        let mut editor = call.txn.edit_elements::<Document>(&key)?;
        let name = find(editor.view(), label).map(|version| version.name.encode());
        call.out.integer(name.is_some_and(|name| editor.remove(&name)).into());
        Ok(())
    },
);

const HELP: Command<DataHandler> = Command::new(
    Spec {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        summary: "Explains the subcommands.",
        ..KEYLESS
    },
    |call| {
        let lines = [
            "DOC.VERSION <subcommand> [<arg> ...]. Subcommands are:",
            "SAVE <key> <name>",
            "    Save the current state of the document.",
            "LIST <key>",
            "    Show the name, Unix time in milliseconds and size of each version.",
            "GET <key> <name> [TEXT <root> | JSON [<root>] | STATE]",
            "    Return a version as plain text, as JSON, or as a Yjs update.",
            "REVERT <key> <name>",
            "    Edit the document so that it has the content of a version again.",
            "DELETE <key> <name>",
            "    Delete a version.",
            "HELP",
            "    Print this help.",
        ];
        reply_help(call, &lines);
        Ok(())
    },
);

fn find<'d>(document: &'d Document, label: &[u8]) -> Option<Chunk<'d>> {
    document.versions().rfind(|version| parts(*version).1 == label)
}

/// When a version was saved, and its name.
fn parts(version: Chunk<'_>) -> (u64, &[u8]) {
    if let Name::Version(stamp, label) = version.name { (stamp.counter, label) } else { (0, b"") }
}
