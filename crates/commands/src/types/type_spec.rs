//! The interface between a registered data type and everything above the store.

use std::ops::Range;

use trefoil_store::Key;
use trefoil_store::record::{Edit, Edits};
use trefoil_store::txn::{Kept, Txn, WrongType};
use trefoil_store::types::{ElementEdit, Elements};
use trefoil_wire::Args;

use crate::call::DataHandler;
use crate::feed::{Described, Detail, Feed, OperationsPart};
use crate::rdb_format::input::Input;
use crate::spec::Command;
use crate::words::Words;

/// Receives commands for a Redis replica, one at a time.
pub type RedisCommands<'c> = &'c mut dyn FnMut(&[&[u8]]);

/// Returns a random number below its argument.
pub type Draw<'d> = &'d mut dyn FnMut(u64) -> u64;

/// The oldest Redis that must be able to read an RDB value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RdbVersion {
    /// RDB version 10.
    Redis7_0,
    /// RDB version 11.
    Redis7_2,
}

/// Formats users' bytes for a terminal.
#[derive(Clone, Copy)]
pub struct Quoting {
    /// Quotes and shortens one argument.
    pub quoted: fn(&[u8]) -> String,
    /// The length in bytes after which a line should end.
    pub len_max: usize,
}

/// How a type's blocking reads wait. Every reader of a key is checked when the key changes.
#[derive(Clone, Copy)]
pub struct Blocking {
    /// The index of the timeout in milliseconds, if a call of a blocking command asks to wait.
    pub timeout_at: fn(Args<'_>) -> Option<usize>,
    /// The indexes of the positions after which a call reads.
    pub starts_at: fn(Args<'_>) -> Range<usize>,
    /// The arguments of a call that is about to wait, with "from now on" replaced by a position.
    pub pin: fn(&mut Txn<'_>, Args<'_>) -> Words,
    /// Whether a pinned call would now get an answer because of this key, whose stripe is held.
    pub is_ready: fn(&mut Txn<'_>, Args<'_>, &[u8]) -> bool,
    /// The Unix time in milliseconds from which a call would get an answer even if this key does
    /// not change. The key's stripe is held.
    pub due_ms: fn(&mut Txn<'_>, Args<'_>, &[u8]) -> Option<u64>,
}

/// A data type's commands and external formats. A `value` always has this type.
///
/// Without the three RDB methods and `replicate`, Redis gets a value as a hash of its elements.
/// So does the changes feed without `feed_value` and `feed_edits`.
pub trait TypeSpec: Sync {
    /// The type's commands.
    fn commands(&self) -> &'static [&'static Command<DataHandler>];

    /// A random write of `key` for the simulator and the conformance suite, as words between single
    /// spaces. `word` is a value to store. Most of these commands should succeed.
    fn sample(&self, key: &str, word: &str, draw: Draw<'_>) -> String;

    /// The reply of OBJECT ENCODING.
    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// How its reads block, if any do.
    fn blocking(&self) -> Option<Blocking> {
        None
    }

    /// Feeds the contents that clients see into DEBUG DIGEST. A copy by DUMP and RESTORE feeds the
    /// same.
    fn digest(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8]));

    /// Fills a key that does not exist with a copy of `value`, as if this replica had written it.
    fn restore(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        value: &dyn Elements,
    ) -> Result<(), WrongType>;

    /// Feeds all that `restore_migrated` reproduces in every mode into MIGRATION.DIGEST.
    fn digest_migrated(&self, value: &dyn Elements, mix: &mut dyn FnMut(&[u8])) {
        self.digest(value, mix);
    }

    /// Like `restore`, for a copy that takes over from the original and so keeps its identity.
    fn restore_migrated(
        &self,
        txn: &mut Txn<'_>,
        key: &Key<'_>,
        value: &dyn Elements,
    ) -> Result<(), WrongType> {
        self.restore(txn, key, value)
    }

    /// Whether elements depend on the replication mode, so that a restored backup needs `restore`.
    fn depends_on_mode(&self) -> bool {
        false
    }

    /// Whether valid elements that came as a hash also form a value that a client may store.
    fn accepts_as_hash(&self, _value: &dyn Elements) -> bool {
        false
    }

    /// Whether the RDB value with this type byte at the start of `input` has this type.
    fn claims_rdb(&self, _form: u8, _input: &Input<'_>) -> bool {
        false
    }

    /// Reads a claimed value, or returns `None` if it is malformed.
    fn read_rdb(&self, _form: u8, _input: &mut Input<'_>) -> Option<Box<dyn Elements>> {
        None
    }

    /// Appends the type byte and the value. Returns false if Redis has no such type.
    fn write_rdb(&self, _value: &dyn Elements, _oldest: RdbVersion, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Translates the edits of an existing key for a Redis replica.
    fn replicate(&self, key: &[u8], edits: Edits<'_>, out: RedisCommands<'_>) {
        for edit in edits.iter().filter_map(Edit::of_elements) {
            match edit {
                ElementEdit::Put(name, value) => out(&[b"HSET", key, name, value]),
                ElementEdit::Remove(name) => out(&[b"HDEL", key, name]),
                ElementEdit::Announce(_) | ElementEdit::RemoveOldest(_) => {}
            }
        }
    }

    /// Applies an HSET or, without a value, an HDEL that the default `replicate` has sent. Fails
    /// if the type has a form of its own in Redis, or if the field is not a valid element.
    fn replay_field(
        &self,
        _txn: &mut Txn<'_>,
        _key: &Key<'_>,
        _name: &[u8],
        _value: Option<&[u8]>,
    ) -> Result<(), WrongType> {
        Err(WrongType)
    }

    /// Describes a whole value for the changes feed, starting with [`Feed::replace`].
    fn feed_value(&self, value: &dyn Elements, out: &mut Feed<'_>) {
        let pairs = value.to_pairs();
        let words: Vec<&[u8]> = pairs.iter().flat_map(|(name, value)| [&**name, value]).collect();
        out.replace(&[("elements", Detail::List(&words))]);
    }

    /// If `feed_value` emits an empty `replace` and then small operations, returns those in parts
    /// of bounded size. Each event takes `event_bytes` beside its own fields.
    fn feed_parts(&self, _value: &Kept, _event_bytes: usize) -> Option<Vec<OperationsPart>> {
        None
    }

    /// Describes the edits of an existing key for the changes feed.
    fn feed_edits(&self, edits: Edits<'_>, _is_merged: bool, out: &mut Feed<'_>) -> Described {
        let mut batch = out.batch();
        for edit in edits.iter().filter_map(Edit::of_elements) {
            match edit {
                ElementEdit::Put(name, value) => batch.add("hset", [name, value]),
                ElementEdit::Remove(name) => batch.add("hdel", [name]),
                ElementEdit::Announce(_) | ElementEdit::RemoveOldest(_) => {}
            }
        }
        batch.flush();
        Described::Fully
    }

    /// The command that `trefoil diverged show` prints before the labels and values of a whole
    /// value.
    fn add_command(&self) -> &'static str;

    /// An edit as a command that would make it, for the same tool. `key` is quoted already.
    fn describe(&self, key: &str, edit: ElementEdit<'_>, quoting: Quoting) -> Option<String>;
}
