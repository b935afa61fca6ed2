//! Opens a document for a command: keeps its decoded form current, and logs the command's changes.
//!
//! A command takes the cache and the author out of the value, and puts them back when it is done.
//! If it fails halfway, both are lost, and the next command decodes the stored elements again. An
//! update is therefore applied before it is logged, and outside the store's mutators.

use trefoil_document::{Applied, CONTENT_BYTES_MAX, Error, LiveDocument, Tree, Watermarks};
use trefoil_store::Key;
use trefoil_store::txn::{ElementEditor, Txn};
use trefoil_store::types::document::{
    Author, Compaction, Cursor, Document, Generation, Name, Stamp,
};

use super::room::Room;
use super::{BYTES_MAX, work};
use crate::call::Call;
use crate::error::CommandError;
use crate::hold::Hold;

/// The approximate number of copies of new content that are made before it is logged and compacted.
const EDIT_COPIES: usize = 8;
/// The number of stored updates that may fail before a document counts as unreadable.
const FAILURES_MAX: usize = 4;
/// Deletions of at least this many units, and a quarter of the base, are compacted at once.
const LARGE_DELETION: u64 = 16 << 10;

const DAMAGED: CommandError =
    CommandError::Other("ERR the document has an update that cannot be applied");
const STALE_COPY: CommandError =
    CommandError::Other("DELETED this is a copy of a document that was deleted or replaced");

/// The decoded form of a document.
struct Cache {
    live: LiveDocument,
    /// The Yjs client id of `live`.
    client: u32,
    /// The updates that `live` contains.
    cursor: Cursor,
    /// The cache applied updates in a different order than a reload would. The result differs only
    /// if clients sent contradictory updates, but then replicas must not disagree forever, so reads
    /// do not keep such a cache alive.
    is_reordered: bool,
    /// An update could not be applied. A compaction would lose it.
    is_damaged: bool,
    used_ms: u64,
}

/// A document that a command is working on. The key need not exist.
pub(super) struct Open<'o, 't> {
    txn: &'o mut Txn<'t>,
    key: Key<'o>,
    cache: Box<Cache>,
    room: Room<'t>,
    /// `None` until this process has written to the document.
    generation: Option<Generation>,
    /// The cache has changes that were not logged, or has been left inconsistent.
    is_spoiled: bool,
    pub(super) exists: bool,
    /// Whether edits may add content.
    pub(super) may_grow: bool,
}

/// Runs `work` on the document of the key at `at`.
pub(super) fn with_document<T>(
    call: &mut Call<'_, '_>,
    at: usize,
    work: impl FnOnce(&mut Open<'_, '_>) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let (key, hold) = (call.key(at), call.hold);
    let mut open = Open::new(call.txn, key, hold)?;
    let result = work(&mut open);
    open.close();
    result
}

impl<'o, 't> Open<'o, 't> {
    fn new(txn: &'o mut Txn<'t>, key: Key<'o>, hold: Hold) -> Result<Self, CommandError> {
        let (seed, now_ms, mut room) = (txn.random(), txn.now_ms(), Room::of(txn));
        let Some(document) = txn.elements::<Document>(&key)? else {
            let cache = Cache::empty(seed, now_ms);
            let (generation, is_spoiled) = (None, false);
            return Ok(Open {
                txn,
                key,
                cache,
                room,
                generation,
                is_spoiled,
                exists: false,
                may_grow: true,
            });
        };
        let (cursor, stored) = (document.cursor(), document.base_bytes() + document.update_bytes());
        let cache = document.cache().take::<Cache>().filter(|it| cursor.includes(&it.cursor));
        if cache.is_none() {
            hold.reads(work(stored))?;
        }
        let author = document.take_author();
        // Without its author, a cache may write only if it has not written before.
        let cache = cache.filter(|it| match author {
            Some(author) => author.id == it.client,
            None => it.is_unused(&cursor),
        });
        match &cache {
            Some(cache) if cache.cursor == cursor => {}
            Some(cache) => room.claim(cache.live.memory(), cache.memory_to_catch_up(document))?,
            None => room.claim(0, Cache::empty(0, 0).memory_to_catch_up(document))?,
        }
        let (mut cache, author) = match cache.and_then(|it| it.catch_up(document, now_ms)) {
            Some(cache) => (cache, author),
            None => (Cache::load(document, author.map(|it| it.id), seed, now_ms)?, author),
        };
        cache.cursor = cursor;
        // Updates are left out, because they are mostly overhead that the next compaction drops.
        let may_grow = document.base_bytes() < BYTES_MAX
            && stored < 2 * BYTES_MAX
            && cache.live.content_memory() < CONTENT_BYTES_MAX;
        let generation = author.map(|author| author.generation);
        Ok(Open { txn, key, cache, room, generation, is_spoiled: false, exists: true, may_grow })
    }

    fn close(self) {
        let Open { txn, key, cache, generation, is_spoiled, .. } = self;
        let caches = txn.keyspace().caches();
        if let (Ok(Some(document)), false) = (txn.peek_elements::<Document>(&key), is_spoiled) {
            let (id, bytes, used_ms) = (cache.client, cache.live.memory(), cache.used_ms);
            generation
                .into_iter()
                .for_each(|generation| document.put_author(Author { id, generation }));
            document.cache().put(caches, cache, bytes, used_ms);
        }
    }

    /// Makes room for inserting text.
    pub(super) fn admit_text(&mut self, text: &str) -> Result<(), CommandError> {
        self.admit((1 + EDIT_COPIES) * text.len())
    }

    /// Makes room for applying a client's update.
    pub(super) fn admit_update(&mut self, update: &[u8]) -> Result<(), CommandError> {
        self.admit(self.cache.live.memory_to_apply(update) + EDIT_COPIES * update.len())
    }

    /// Makes room for this many copies of the content.
    pub(super) fn admit_copies(&mut self, count: usize) -> Result<(), CommandError> {
        self.admit(count * self.cache.live.content_memory())
    }

    /// Makes room for allocating this many bytes.
    pub(super) fn admit(&mut self, bytes: usize) -> Result<(), CommandError> {
        self.room.claim(self.cache.live.memory(), bytes)
    }

    /// Refuses a copy of an earlier document of this name. `find` returns the copy's watermarks.
    /// A watermark that the document contains is from before it was restored or imported.
    pub(super) fn check_copy(
        &self,
        find: impl FnOnce(Watermarks) -> Vec<u32>,
    ) -> Result<(), CommandError> {
        let (marks, Cache { live, cursor, .. }) = (Watermarks::of(self.key.bytes()), &*self.cache);
        let is_known = |id: u32| {
            live.has_client(id) || cursor.generations().iter().any(|it| marks.id(it.0) == id)
        };
        if !self.exists || find(marks).into_iter().all(is_known) { Ok(()) } else { Err(STALE_COPY) }
    }

    /// The whole content, unless some of it cannot be decoded.
    pub(super) fn content(&mut self) -> Result<Tree, CommandError> {
        if self.cache.is_damaged { Err(DAMAGED) } else { self.run(|live| live.tree(None)) }
    }

    /// Runs an operation on the decoded document. One that changes it must go through
    /// [`Open::edit`].
    pub(super) fn run<T>(
        &mut self,
        operation: impl FnOnce(&mut LiveDocument) -> Result<T, Error>,
    ) -> Result<T, CommandError> {
        let result = operation(&mut self.cache.live);
        self.is_spoiled |= result.as_ref().is_err_and(|error| error.is_fatal());
        Ok(result?)
    }

    /// Changes the decoded document, logs the change, and compacts if that is due.
    pub(super) fn edit(
        &mut self,
        operation: impl FnOnce(&mut LiveDocument) -> Result<Applied, Error>,
    ) -> Result<Applied, CommandError> {
        if !self.may_grow {
            self.note_large();
        }
        let applied = self.run(operation)?;
        let Some(update) = &applied.update else { return Ok(applied) };
        self.txn.check_room([update.len()]).inspect_err(|_| self.is_spoiled = true)?;
        let (counter, may_grow) = (self.cache.cursor.counter() + 1, self.may_grow);
        let mut stored = 0;
        let plan = self.write(|editor, stamp| {
            editor.put(&Name::Update(Stamp { counter, ..stamp }).encode(), update);
            let document = editor.view();
            let is_shrunk = applied.deleted >= LARGE_DELETION.max(document.base_bytes() as u64 / 4);
            stored = document.base_bytes() + document.update_bytes();
            let makes_room =
                (!may_grow || stored >= BYTES_MAX) && document.update_bytes() > BYTES_MAX / 16;
            (document.needs_compaction() || is_shrunk || makes_room)
                .then(|| document.plan_compaction())
        })?;
        if stored >= BYTES_MAX / 2 || self.cache.live.content_memory() >= CONTENT_BYTES_MAX / 2 {
            self.note_large();
        }
        if let Some(plan) = plan {
            // The edit is logged whatever happens here, and the next one tries again.
            let _ = self.compact(&plan);
        }
        Ok(applied)
    }

    fn note_large(&self) {
        self.txn.keyspace().large_documents().insert(self.key.bytes(), self.txn.now_ms());
    }

    /// Replaces elements by the current state, in the same record as any edit before.
    pub(super) fn compact(&mut self, plan: &Compaction) -> Result<(), CommandError> {
        if self.cache.is_damaged {
            return Err(DAMAGED);
        }
        let base = plan.base(&self.run(LiveDocument::state)?);
        self.txn.check_room(plan.removed.iter().map(Vec::len).chain([base.len()]))?;
        let counter = self.cache.cursor.counter();
        self.write(|editor, stamp| {
            let name = Name::Base(Stamp { counter, ..stamp }).encode();
            editor.put(&name, &base);
            plan.removed.iter().filter(|it| **it != name).for_each(|it| _ = editor.remove(it));
        })
    }

    /// Creates the key if necessary, and lets `change` add elements with this author's stamp.
    pub(super) fn write<T>(
        &mut self,
        change: impl FnOnce(&mut ElementEditor<'_, '_, Document>, Stamp) -> T,
    ) -> Result<T, CommandError> {
        let fresh = (!self.exists).then(|| self.txn.new_generation());
        self.cache.used_ms = self.txn.now_ms();
        let mut editor = self.txn.edit_elements::<Document>(&self.key)?;
        fresh.into_iter().for_each(|it| editor.put(&Name::Generation(it).encode(), &[]));
        let all: Vec<Generation> = editor.view().generations().collect();
        let generation = self.generation.or(all.first().copied());
        let generation = generation.ok_or(CommandError::Other("ERR the document is damaged"))?;
        for join in all.iter().filter(|it| **it != generation).map(|it| Name::Join(generation, *it))
        {
            if !editor.view().contains(join) {
                editor.put(&join.encode(), &[]);
            }
        }
        let result =
            change(&mut editor, Stamp { counter: 0, author: self.cache.client, generation });
        self.cache.cursor = editor.view().cursor();
        (self.generation, self.exists) = (Some(generation), true);
        Ok(result)
    }
}

/// The content of a document as one update, or `None` if it cannot be decoded.
pub(super) fn state_of(document: &Document) -> Option<Vec<u8>> {
    Cache::load(document, None, 0, 0).ok()?.live.state().ok()
}

impl Cache {
    fn empty(client: u32, used_ms: u64) -> Box<Cache> {
        let (live, cursor) = (LiveDocument::new(client), Cursor::default());
        Box::new(Cache { live, client, cursor, is_reordered: false, is_damaged: false, used_ms })
    }

    /// Whether nothing has been written under this cache's client id.
    fn is_unused(&self, cursor: &Cursor) -> bool {
        !cursor.has_author(self.client) && !self.live.has_client(self.client)
    }

    fn memory_to_catch_up(&self, document: &Document) -> usize {
        document.since(&self.cursor).map(|chunk| self.live.memory_to_load(chunk.update)).sum()
    }

    /// Applies the updates that were replayed or merged since the last command. Returns `None` if
    /// one fails.
    fn catch_up(mut self: Box<Self>, document: &Document, now_ms: u64) -> Option<Box<Cache>> {
        let seen = self.cursor.counter();
        for chunk in document.since(&self.cursor) {
            self.is_reordered |= !matches!(chunk.name, Name::Update(stamp) if stamp.counter > seen);
            self.live.load(chunk.update).ok()?;
            self.used_ms = now_ms;
        }
        if !self.is_reordered {
            self.used_ms = now_ms;
        }
        Some(self)
    }

    /// Decodes a document. Without an `author`, it draws a client id that the document does not
    /// contain.
    fn load(
        document: &Document,
        author: Option<u32>,
        seed: u32,
        now_ms: u64,
    ) -> Result<Box<Cache>, CommandError> {
        let (mut failed, mut client, start) =
            (Vec::new(), author.unwrap_or(seed), Cursor::default());
        while failed.len() <= FAILURES_MAX {
            let mut cache = Cache::empty(client, now_ms);
            let mut chunks = document.since(&start).filter(|chunk| !failed.contains(&chunk.name));
            match chunks.find(|chunk| cache.live.load(chunk.update).is_err()).map(|it| it.name) {
                Some(name) => {
                    drop(chunks);
                    failed.push(name);
                }
                None if author.is_none() && !cache.is_unused(&document.cursor()) => {
                    client = client.wrapping_mul(0x9e37_79b9).wrapping_add(seed | 1);
                }
                None => {
                    cache.is_damaged = !failed.is_empty();
                    return Ok(cache);
                }
            }
        }
        Err(CommandError::Other("ERR the document has updates that cannot be applied"))
    }
}
