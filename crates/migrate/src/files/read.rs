//! Reads one file: an RDB, an AOF, or an AOF with an RDB preamble. It holds one item at a time.

use std::io::Read;

use crc_fast::{CrcAlgorithm, Digest};
use trefoil_commands::parse_u64;
use trefoil_commands::rdb::file::{HEADER_LEN, Item, ItemError, parse_header, parse_item};
use trefoil_replica::DataOrigin;
use trefoil_store::record::codec::TABLES;

use super::{Entry, Event};
use crate::command::CommandParser;
use crate::error::{Fault, quoted};
use crate::window::Window;

const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;
/// A log record could not hold a larger value.
const ITEM_LEN_MAX: usize = 4 << 30;

/// Passes each event and its offset to `visit`. The input has `len` bytes.
///
/// # Errors
/// Returns the offset and the fault. The checksum comes last, so earlier events may be damaged too.
pub fn read(
    input: impl Read,
    len: u64,
    visit: &mut dyn FnMut(Event<'_>, u64) -> Result<(), Fault>,
) -> Result<(), (u64, Fault)> {
    let mut reader = Reader::new(input, len, visit);
    reader.rdb().and_then(|()| reader.commands()).map_err(|fault| (reader.start, fault))
}

/// A server writes its version first. In cluster mode, Redis 7.4 and Valkey 8 then describe slots.
fn origin_of(item: &Item<'_>) -> Option<DataOrigin> {
    match item {
        Item::SlotInfo => Some(DataOrigin::Cluster),
        Item::Aux(name, _) => match &**name {
            b"slot-info" => Some(DataOrigin::Cluster),
            b"redis-ver" | b"valkey-ver" => Some(DataOrigin::Standalone),
            _ => None,
        },
        _ => None,
    }
}

pub(super) struct Reader<'v, R> {
    window: Window<R>,
    len: u64,
    /// The offset of the current item or transaction.
    pub(super) start: u64,
    /// The kind of server that wrote the items so far. Trefoil's own files name none.
    pub(super) origin: Option<DataOrigin>,
    visit: &'v mut dyn FnMut(Event<'_>, u64) -> Result<(), Fault>,
}

impl<'v, R: Read> Reader<'v, R> {
    pub(super) fn new(
        input: R,
        len: u64,
        visit: &'v mut dyn FnMut(Event<'_>, u64) -> Result<(), Fault>,
    ) -> Self {
        Reader { window: Window::new(input), len, start: 0, origin: None, visit }
    }

    /// Reads the RDB at the start of the input, if there is one.
    pub(super) fn rdb(&mut self) -> Result<(), Fault> {
        self.window.fill(HEADER_LEN)?;
        if let None | Some(b'*' | b'#') = self.window.unread().first() {
            self.origin = Some(DataOrigin::Standalone);
            return Ok(());
        }
        let version = parse_header(self.window.unread())
            .ok_or_else(|| Fault::Corrupt("this is neither an RDB nor an AOF file".into()))?;
        self.window.consume(HEADER_LEN);
        let mut checksum = Digest::new(CrcAlgorithm::Crc64Redis);
        self.items(version, &mut checksum)?;
        if version < FIRST_VERSION_WITH_CHECKSUM {
            return Ok(());
        }
        checksum.update(self.window.consumed());
        self.start = self.window.offset;
        self.window.fill(8)?;
        let stored =
            u64::from_le_bytes(*self.window.unread().first_chunk().ok_or(Fault::Truncated)?);
        self.window.consume(8);
        // A server with `rdbchecksum no` stores 0.
        if stored != 0 && stored != checksum.finalize() {
            return Err(Fault::Corrupt("the checksum does not match the bytes before it".into()));
        }
        Ok(())
    }

    fn items(&mut self, version: u16, checksum: &mut Digest) -> Result<(), Fault> {
        let (mut db, mut next_deadline) = (0, None);
        loop {
            self.start = self.window.offset;
            let (item, len) = match parse_item(self.window.unread()) {
                Ok(parsed) => parsed,
                Err(ItemError::Incomplete(missing)) => {
                    checksum.update(self.window.consumed());
                    self.read_more(missing)?;
                    continue;
                }
                Err(error) => return Err(fault_of(error, version)),
            };
            self.origin = origin_of(&item).or(self.origin);
            let mut emit = |event: Event<'_>| (self.visit)(event, self.start);
            let deadline = next_deadline.take();
            match &item {
                Item::Key(key, value) if db < TABLES.into() => {
                    emit(Event::Key(Entry { db: db as u8, key, value, deadline }))?;
                }
                Item::Key(key, _) => emit(Event::Unsupported(
                    Some(key),
                    &format!(
                        "key {} is in database {db}, but Trefoil has only {TABLES}",
                        quoted(key)
                    ),
                ))?,
                Item::Unsupported(key, what) => {
                    let owner =
                        key.as_ref().map(|key| format!("key {} in database {db}", quoted(key)));
                    let owner = owner.as_deref().unwrap_or("the file");
                    emit(Event::Unsupported(
                        key.as_deref(),
                        &format!("{owner} holds {what}, which is not supported"),
                    ))?;
                }
                Item::Unreadable(key) => emit(Event::Unreadable(key))?,
                Item::Library(source) => emit(Event::Library(source))?,
                Item::Aux(name, value) if **name == *b"repl-stream-db" => {
                    emit(Event::StreamDb(parse_u64(value).unwrap_or(0)))?;
                }
                Item::Deadline(ms) => next_deadline = Some(*ms),
                Item::Hint | Item::SlotInfo => next_deadline = deadline,
                Item::Select(selected) => db = *selected,
                Item::Aux(..) | Item::EmptyKey | Item::End => {}
            }
            let is_last = matches!(item, Item::End);
            self.window.consume(len);
            if is_last {
                return Ok(());
            }
        }
    }

    /// At least doubles the window, so that parsing a large item again and again takes linear time.
    fn read_more(&mut self, missing: usize) -> Result<(), Fault> {
        let held = self.window.unread().len();
        let needed = held.saturating_add(missing);
        if needed as u64 > self.len.saturating_sub(self.start) {
            return Err(Fault::Truncated);
        }
        if needed > ITEM_LEN_MAX {
            return Err(Fault::Rejected("the value is larger than the limit of 4 GiB".into()));
        }
        self.window.fill(needed.max(2 * held))?;
        if self.window.unread().len() < needed { Err(Fault::Truncated) } else { Ok(()) }
    }

    /// Reads commands up to the end of the input.
    pub(super) fn commands(&mut self) -> Result<(), Fault> {
        let mut parser = CommandParser::default();
        loop {
            if !parser.is_in_transaction() {
                self.start = self.window.offset;
            }
            if let Some(commands) = parser.next(&mut self.window)? {
                (self.visit)(Event::Transaction(&commands), self.start)?;
            } else if !self.window.read()? {
                let is_whole = self.window.unread().is_empty() && !parser.is_in_transaction();
                return if is_whole { Ok(()) } else { Err(Fault::Truncated) };
            }
        }
    }
}

fn fault_of(error: ItemError, version: u16) -> Fault {
    let subject =
        |key: Option<Vec<u8>>| key.map_or("an item".into(), |key| format!("key {}", quoted(&key)));
    match error {
        ItemError::Incomplete(_) => Fault::Truncated,
        ItemError::Malformed(key) => Fault::Corrupt(format!("{} is malformed", subject(key))),
        ItemError::Unknown(code, key) => Fault::Rejected(format!(
            "{} has the unknown type {code} and cannot be skipped; the file (RDB version {version}) \
             is corrupt or uses a newer feature",
            subject(key)
        )),
    }
}
