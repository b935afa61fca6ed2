//! Applies a Redis server's keys and commands to a keyspace, through the ordinary command handlers.
//!
//! Nothing expires during a replay: a later command may extend a deadline that has passed by the
//! local clock, and the source logs its own deletions.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::LazyLock;

use trefoil_clock::FeatureLevel;
use trefoil_commands::families::{self, put_value};
use trefoil_commands::{Call, CommandError, DataHandler, Flags, Hold, rdb};
use trefoil_script::library_name;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::{Txn, Writer, change_catalog};
use trefoil_store::{Keyspace, walk};
use trefoil_wire::Args;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use crate::command::Command;
use crate::error::{Fault, quoted};
use crate::files::{Entry, Event};
use crate::skips::Skips;
use crate::{rewrite, stand_ins};

type Handler = &'static trefoil_commands::Command<DataHandler>;

static HANDLERS: LazyLock<HashMap<&[u8], Handler>> = LazyLock::new(|| {
    families::all().map(|command| (command.spec.name.as_bytes(), command)).collect()
});

/// Commands that change no key, or only the deduplication state of XADD IDMP.
const KEYLESS: [&str; 9] = [
    "ping",
    "replconf",
    "publish",
    "spublish",
    "script",
    "function",
    "pfdebug",
    "xcfgset",
    "xidmprecord",
];

/// The source has already enforced its own `proto-max-bulk-len`.
const STRING_LEN_MAX: usize = 2 << 30;
/// A transaction takes no further command at this size, because a log frame ends at 4 GiB.
const RECORD_LEN_MAX: usize = 1 << 30;
const DELETES_PER_STEP: usize = 256;

/// Applies events. The caller has exclusive access to the keyspace and takes the writer's records.
pub(crate) struct Replayer<'k> {
    keyspace: &'k Keyspace,
    pub(crate) writer: Writer,
    pub(crate) skips: Skips,
    /// Commands of a higher level fail.
    pub(crate) feature_level: FeatureLevel,
}

impl<'k> Replayer<'k> {
    pub(crate) fn new(keyspace: &'k Keyspace, skips: Skips) -> Replayer<'k> {
        let mut writer = Writer::new(0, 1);
        writer.now_ms = crate::clock::wall_ms();
        writer.ignores_expiry = true;
        Replayer { keyspace, writer, skips, feature_level: FeatureLevel::CURRENT }
    }

    pub(crate) fn apply(&mut self, event: Event<'_>) -> Result<(), Fault> {
        match event {
            _ if !self.skips.keeps(event) => self.skips.leave_out(event),
            Event::Key(entry) => self.put(entry).or_else(|error| {
                self.skips.skip(&format!(
                    "key {} cannot be stored: {}",
                    quoted(entry.key),
                    error.text()
                ))
            }),
            Event::Library(source) => self.change_libraries(Vec::new(), &[source.into()]),
            Event::Transaction(commands) => self.run(commands),
            Event::StreamDb(_) | Event::Unsupported(..) | Event::Unreadable(_) => Ok(()),
        }
    }

    /// Deletes all keys and function libraries.
    pub(crate) fn clear(&mut self) -> Result<(), Fault> {
        let mut txn = Txn::exclusive(self.keyspace, &mut self.writer, 0);
        (0..TABLES).for_each(|db| txn.flush(db));
        txn.commit();
        self.change_libraries(self.library_names(), &[])
    }

    /// Takes one step of a scan, and deletes the keys that `is_doomed` accepts. Returns the next
    /// cursor.
    pub(crate) fn delete_some(
        &mut self,
        db: u8,
        cursor: u64,
        is_doomed: impl Fn(&[u8]) -> bool,
    ) -> u64 {
        let mut keys = Vec::new();
        // A new writer's clock is 0, so the scan also meets expired keys.
        let next =
            walk::scan(self.keyspace, &Writer::new(0, 1), db, cursor, DELETES_PER_STEP, |met| {
                keys.extend(is_doomed(met.key).then(|| met.key.to_vec()));
            });
        let mut txn = Txn::exclusive(self.keyspace, &mut self.writer, db);
        for key in &keys {
            txn.delete(&self.keyspace.key(key));
        }
        txn.commit();
        next
    }

    /// Whether a command is only about keys that are left out by name.
    ///
    /// # Errors
    /// It may carry data between such a key and another.
    fn is_left_out(&mut self, command: &Command) -> Result<bool, Fault> {
        if self.skips.keys.is_empty() {
            return Ok(false);
        }
        let keys: Vec<&[u8]> = match handler(command) {
            Some(_) => keys_of(command).collect(),
            None => command.arg(1).into_iter().collect(),
        };
        let named = keys.iter().filter(|key| self.skips.keys.contains(**key)).count();
        if named == 0 || command.is(0, "del") || command.is(0, "unlink") {
            return Ok(false);
        }
        let text = |why| failure(command, &CommandError::Other(why));
        if named < keys.len() {
            self.skips.skip(&text("it also uses a key that is left out"))?;
        } else {
            self.skips.note(&text("its key is left out"));
        }
        Ok(true)
    }

    fn put(&mut self, Entry { db, key, value, deadline }: Entry<'_>) -> Result<(), CommandError> {
        let key = self.keyspace.key(key);
        let mut txn = Txn::single(self.keyspace, &mut self.writer, db, &key);
        txn.check_room(value.lens().chain([key.bytes().len()]))?;
        Ok(put_value(&mut txn, &key, value, deadline)?)
    }

    fn run(&mut self, commands: &[Command]) -> Result<(), Fault> {
        let mut on_keys = Vec::new();
        for command in commands.iter().filter(|command| !is_keyless(command)) {
            if !self.is_left_out(command)? {
                on_keys.push(command);
            }
        }
        if commands.len() > 1
            && !self.skips.allowed
            && let Some(unknown) = on_keys.iter().find(|command| handler(command).is_none())
        {
            return self.skips.skip(&failure(unknown, &UNSUPPORTED));
        }
        let mut txn = Txn::exclusive(self.keyspace, &mut self.writer, 0);
        txn.ignore_headroom();
        for command in on_keys {
            execute(&mut txn, command, self.feature_level)
                .or_else(|error| self.skips.skip(&failure(command, &error)))?;
        }
        txn.commit();
        // Catalog changes need records of their own.
        commands
            .iter()
            .filter(|command| command.is(0, "function"))
            .try_for_each(|command| self.run_function(command))
    }

    fn run_function(&mut self, command: &Command) -> Result<(), Fault> {
        let last = command.args().get(command.spans.len() - 1);
        if command.is(1, "load") {
            self.change_libraries(Vec::new(), &[last.into()])
        } else if command.is(1, "delete") {
            self.change_libraries(vec![last.to_vec()], &[])
        } else if command.is(1, "flush") {
            self.change_libraries(self.library_names(), &[])
        } else if command.is(1, "restore")
            && let Some(Ok(sources)) = command.arg(2).map(rdb::decode_libraries)
        {
            let removed = if command.is(3, "flush") { self.library_names() } else { Vec::new() };
            self.change_libraries(removed, &sources)
        } else {
            self.skips.skip(&failure(command, &UNSUPPORTED))
        }
    }

    fn library_names(&self) -> Vec<Vec<u8>> {
        self.keyspace
            .catalog()
            .entries(Namespace::Functions)
            .into_iter()
            .map(|(name, _)| name)
            .collect()
    }

    fn change_libraries(
        &mut self,
        removed: Vec<Vec<u8>>,
        added: &[Cow<'_, [u8]>],
    ) -> Result<(), Fault> {
        let mut changes: Vec<_> =
            removed.into_iter().map(|name| Change { name, value: None }).collect();
        for source in added {
            match library_name(source) {
                Ok(name) => {
                    changes.push(Change { name: name.into(), value: Some(source.to_vec()) });
                }
                Err(error) => self.skips.skip(&format!(
                    "the function library {} cannot be loaded: {}",
                    quoted(source),
                    quoted(error.as_bytes())
                ))?,
            }
        }
        change_catalog(self.keyspace, &mut self.writer, Namespace::Functions, &changes);
        Ok(())
    }
}

const UNSUPPORTED: CommandError = CommandError::Other("the command is not supported");

fn failure(command: &Command, error: &CommandError) -> String {
    let words: Vec<String> = command.args().iter().take(2).map(quoted).collect();
    format!(
        "cannot apply {} in database {}: {}",
        words.join(" "),
        command.db,
        quoted(error.text().as_bytes())
    )
}

pub(crate) fn is_keyless(command: &Command) -> bool {
    KEYLESS.iter().any(|name| command.is(0, name))
}

/// Returns the data command or subcommand that `command` calls with a valid number of arguments.
pub(crate) fn handler(command: &Command) -> Option<Handler> {
    let name = command.arg(0)?.to_ascii_lowercase();
    let mut found = match &name[..] {
        b"eval" => stand_ins::script_handler(command)?,
        b"restore-asking" => *HANDLERS.get(&b"restore"[..])?,
        name => *HANDLERS.get(name)?,
    };
    if !found.subcommands.is_empty() {
        found = found.subcommands.iter().find(|sub| command.is(1, sub.spec.name))?;
    }
    found.spec.takes(command.spans.len()).then_some(found)
}

/// The keys that a command names. An unknown command has none.
pub(crate) fn keys_of(command: &Command) -> impl Iterator<Item = &[u8]> {
    let specs = handler(command).into_iter().flat_map(|handler| handler.spec.keys);
    specs.flat_map(|keys| keys.indexes(command.args())).filter_map(|at| command.arg(at))
}

fn execute(txn: &mut Txn<'_>, command: &Command, level: FeatureLevel) -> Result<(), CommandError> {
    let handler = handler(command).ok_or(UNSUPPORTED)?;
    if !handler.spec.flags.has(Flags::WRITE) {
        // Redis propagates PFCOUNT, which updates its cached estimate.
        return Ok(());
    }
    if handler.spec.level > level {
        return Err(CommandError::Other("the command cannot run until all nodes are upgraded"));
    }
    if handler.spec.name == "swapdb" && txn.keyspace().standing().is_some() {
        return Err(CommandError::Other("databases can be swapped only in single-leader mode"));
    }
    if txn.record_len() >= RECORD_LEN_MAX {
        return Err(CommandError::Other("the transaction is larger than the limit of 1 GiB"));
    }
    let db = u8::try_from(command.db).ok().filter(|&db| db < TABLES);
    let db = db.ok_or(CommandError::Other("Trefoil has only 16 databases"))?;
    txn.select(db);
    if stand_ins::edit_as_hash(txn, command)? {
        return Ok(());
    }
    let (spans, mut reply) = (rewrite::arguments(command), ReplyBuf::new());
    if !handler.spec.takes(spans.len()) {
        return Err(CommandError::Syntax);
    }
    let (args, start) = (Args::new(&command.bytes, &spans), txn.record_len());
    let result = (handler.run)(&mut Call {
        args,
        txn,
        out: Reply::new(&mut reply, Protocol::Resp2),
        db,
        string_len_max: STRING_LEN_MAX,
        hold: Hold::Long,
        first_key: None,
        is_in_script: false,
        wait: None,
    });
    txn.log_event_names(start, trefoil_replica::feed::notify::names_of(handler.spec.events(args)));
    result
}
