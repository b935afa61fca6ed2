//! Finds the deferred writes of a key, and the last one of each of its places.
//!
//! Most writes are dropped without ever being looked up, so both levels are built on demand.
//!
//! Invariant: a slot that refers to a dropped write matches nothing.

use hashbrown::HashTable;
use trefoil_clock::Dot;

use super::hash_of;
use super::queue::{
    DEAD, DERIVED, HAS_DEADLINE, HAS_TERM, INCREMENT, NARROW, Queue, REMOVES, REPLACES, WHOLE,
    Write,
};
use crate::crdt::names::{PlaceName, names_in};
use crate::record::Effect;

/// The index of a queue.
#[derive(Default)]
pub(super) struct Index {
    keys: HashTable<KeySlot>,
    /// The number of the first write that it lacks.
    next: u64,
    /// The sum of [`Places::memory`].
    places_bytes: usize,
}

pub(super) struct KeySlot {
    hash: u64,
    /// The key's last write.
    pub(super) last: u64,
    /// The newest term in its values, and the last write that has a term.
    term: Option<(Dot, u64)>,
    /// Elements have been removed since it got that term, so no value may have it any more.
    pub(super) has_removals: bool,
    places: Option<Box<Places>>,
}

/// The last write of each place of one key.
#[derive(Default)]
struct Places {
    /// The number of the first write that it lacks.
    next: u64,
    /// The last write of the whole key.
    whole: Option<u64>,
    deadline: Option<u64>,
    string: Option<u64>,
    elements: HashTable<ElementSlot>,
}

struct ElementSlot {
    hash: u64,
    write: u64,
    /// The element's name within the bytes of that write.
    start: u32,
    len: u32,
    has_value: bool,
}

/// What the deferred writes have left in the register of a place.
#[derive(Clone, Copy)]
pub(crate) enum Register {
    Value {
        dot: Dot,
        term: Option<Dot>,
        root: Dot,
        /// It is the empty deadline that a whole value writes because it has a term.
        is_fence: bool,
    },
    Empty,
    /// None of them has written the place.
    Unchanged,
}

impl KeySlot {
    /// The newest term that a deferred write has given to the key's values.
    pub(super) fn term(&self, queue: &Queue) -> Option<Dot> {
        self.term.filter(|(_, write)| *write >= queue.first).map(|(term, _)| term)
    }

    fn is_for(&self, queue: &Queue, hash: u64, key: &[u8]) -> bool {
        self.hash == hash && queue.get(self.last).is_some_and(|last| queue.key(last) == key)
    }
}

impl Index {
    /// Estimated heap usage in bytes. It does not depend on the hashes.
    pub(super) fn memory(&self) -> usize {
        self.keys.len() * size_of::<KeySlot>() * 3 / 2 + self.places_bytes
    }

    /// Adds the writes since the last call, and kills those that they supersede.
    pub(super) fn update(&mut self, queue: &mut Queue) {
        for number in self.next.max(queue.first)..queue.end() {
            let Some(&write) = queue.get(number).filter(|it| !it.has(DEAD)) else { continue };
            let key = queue.key(&write);
            let hash = hash_of(key);
            let new =
                || KeySlot { hash, last: number, term: None, has_removals: false, places: None };
            let entry = self.keys.entry(hash, |it| it.is_for(queue, hash, key), |it| it.hash);
            let slot = entry.or_insert_with(new).into_mut();
            let previous = std::mem::replace(&mut slot.last, number);
            if write.has(WHOLE) {
                slot.term = None;
                slot.has_removals = false;
                self.places_bytes -= slot.places.take().map_or(0, |it| it.memory());
            }
            // An increment leaves its term only in the deadline of a key that it creates.
            if write.has(HAS_TERM) && (write.has(WHOLE) || !write.has(INCREMENT)) {
                slot.term = slot.term(queue).max(queue.details(&write).term).zip(Some(number));
            }
            slot.has_removals |= write.has(REMOVES) && slot.term.is_some();
            if previous == number {
                continue;
            }
            if write.has(REPLACES) {
                kill_chain(queue, previous);
            } else if let Some(write) = queue.get_mut(number) {
                write.previous = (number - previous) as u32;
            }
            if queue.get(previous).is_some_and(|previous| recounts(&write, previous)) {
                queue.kill(previous);
            }
        }
        self.next = queue.end();
    }

    pub(super) fn find(&mut self, queue: &mut Queue, key: &[u8]) -> Option<&mut KeySlot> {
        self.update(queue);
        let hash = hash_of(key);
        self.keys.find_mut(hash, |it| it.is_for(queue, hash, key))
    }

    /// Forgets a key, and returns its last write.
    pub(super) fn remove(&mut self, queue: &mut Queue, key: &[u8]) -> Option<u64> {
        self.update(queue);
        let hash = hash_of(key);
        let (slot, _) = self.keys.find_entry(hash, |it| it.is_for(queue, hash, key)).ok()?.remove();
        self.places_bytes -= slot.places.map_or(0, |it| it.memory());
        Some(slot.last)
    }

    /// The register of a place of `key`.
    pub(super) fn register(
        &mut self,
        queue: &mut Queue,
        key: &[u8],
        place: PlaceName<'_>,
    ) -> Register {
        let Some(slot) = self.find(queue, key) else { return Register::Unchanged };
        let before = slot.places.as_ref().map_or(0, |it| it.memory());
        let places = slot.places.get_or_insert_default();
        places.update(queue, slot.last);
        let (register, after) = (places.register(queue, place), places.memory());
        self.places_bytes += after - before;
        register
    }

    /// Frees the slots of the writes before `first`.
    pub(super) fn prune(&mut self, first: u64) {
        self.places_bytes = 0;
        self.keys.retain(|slot| {
            if let Some(places) = slot.places.as_mut().filter(|_| slot.last >= first) {
                places.elements.retain(|it| it.write >= first);
                self.places_bytes += places.memory();
            }
            slot.last >= first
        });
        if self.keys.len() < self.keys.capacity() / 8 {
            self.keys.shrink_to_fit(|it| it.hash);
        }
    }
}

/// Whether both are ordered increments of a string, so that the later one supersedes the other.
fn recounts(later: &Write, earlier: &Write) -> bool {
    [DERIVED, NARROW].iter().all(|flag| later.has(*flag) && earlier.has(*flag))
        && [HAS_DEADLINE, HAS_TERM].iter().all(|flag| later.has(*flag) == earlier.has(*flag))
}

/// Whether a write gives its key a deadline, or is a PERSIST.
fn sets_deadline(write: &Write, effect: &Effect<'_>) -> bool {
    match effect {
        Effect::SetDeadline { .. } => true,
        Effect::PutString { deadline, .. } | Effect::PutCollection { deadline, .. } => {
            deadline.is_some() && write.has(WHOLE)
        }
        _ => false,
    }
}

/// Kills the write `last` and the earlier ones of its key.
pub(super) fn kill_chain(queue: &mut Queue, mut last: u64) {
    while let Some(previous) = queue.get(last).map(|it| it.previous) {
        queue.kill(last);
        if previous == 0 {
            return;
        }
        last -= u64::from(previous);
    }
}

impl Places {
    fn memory(&self) -> usize {
        size_of::<Places>() + self.elements.len() * size_of::<ElementSlot>() * 3 / 2
    }

    /// Adds the key's writes up to `last`, newest first.
    fn update(&mut self, queue: &Queue, last: u64) {
        let next = std::mem::replace(&mut self.next, last + 1);
        let mut at = Some(last);
        while let Some(number) = at.filter(|number| *number >= next)
            && let Some(write) = queue.get(number)
        {
            if write.has(WHOLE) {
                self.whole = Some(number);
            }
            if !write.has(DEAD) {
                self.add(queue, number);
            }
            let goes_on = write.previous > 0 && !write.has(WHOLE);
            at = goes_on.then(|| number - u64::from(write.previous));
        }
    }

    fn add(&mut self, queue: &Queue, number: u64) {
        let Some(write) = queue.get(number) else { return };
        let (bytes, effect) = (queue.bytes(write), queue.effect(write));
        if sets_deadline(write, &effect) || (write.has(WHOLE) && write.has(HAS_TERM)) {
            self.deadline = self.deadline.max(Some(number));
        }
        if write.has(INCREMENT) {
            return;
        }
        names_in(&effect, |place, has_value| {
            let name = match place {
                PlaceName::Element(_, name) => name,
                PlaceName::String => return self.string = self.string.max(Some(number)),
                PlaceName::Deadline | PlaceName::Registers => return,
            };
            let (hash, len) = (hash_of(name), name.len() as u32);
            let start = if len == 0 { 0 } else { name.as_ptr().addr() - bytes.as_ptr().addr() };
            let new = ElementSlot { hash, write: number, start: start as u32, len, has_value };
            match self.elements.find_mut(hash, |it| it.is_for(queue, hash, name)) {
                Some(slot) if slot.write > number => {}
                Some(slot) => *slot = new,
                None => _ = self.elements.insert_unique(hash, new, |it| it.hash),
            }
        });
    }

    fn register(&self, queue: &Queue, place: PlaceName<'_>) -> Register {
        let number = match place {
            PlaceName::Deadline => self.deadline,
            PlaceName::String => self.string,
            PlaceName::Registers => None,
            PlaceName::Element(_, name) => {
                let hash = hash_of(name);
                match self.elements.find(hash, |it| it.is_for(queue, hash, name)) {
                    Some(slot) if !slot.has_value => return Register::Empty,
                    slot => slot.map(|it| it.write),
                }
            }
        };
        match number.and_then(|number| queue.get(number)) {
            Some(write @ &Write { dot, .. }) => {
                let details = queue.details(write);
                let is_fence =
                    place == PlaceName::Deadline && !sets_deadline(write, &queue.effect(write));
                Register::Value { dot, term: details.term, root: details.order.root(dot), is_fence }
            }
            None if self.whole >= Some(queue.first) => Register::Empty,
            None => Register::Unchanged,
        }
    }
}

impl ElementSlot {
    fn is_for(&self, queue: &Queue, hash: u64, name: &[u8]) -> bool {
        let own = |write| &queue.bytes(write)[self.start as usize..][..self.len as usize];
        self.hash == hash && queue.get(self.write).is_some_and(|write| own(write) == name)
    }
}
