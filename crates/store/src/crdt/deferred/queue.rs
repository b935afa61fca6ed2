//! The deferred writes of a stripe, in order. Each has a number that it keeps until it is dropped.

use std::collections::VecDeque;

use trefoil_clock::{Dot, Hlc, Origin};

use super::chunks::{Chunks, Extent};
use crate::crdt::Order;
use crate::crdt::names::{is_whole, names_in};
use crate::prefetch::prefetch;
use crate::record::{Cause, Effect};

/// The memory of a write itself covers this many elements.
const CELLS_FREE: usize = 2;

/// The bytes of a deadline and a term.
const TRAILER_LEN: usize = 8 + DOT_LEN;
const DOT_LEN: usize = 8 + 4;

/// The properties of a deferred write that its effect does not show.
#[derive(Clone, Copy, Default)]
pub(crate) struct WriteDetails {
    /// It changes a string but not its deadline.
    pub(crate) is_narrow: bool,
    /// It only increments one place, whose runs are in the stripe's counters.
    pub(crate) is_increment: bool,
    /// The deadline that it [keeps](crate::crdt::KeptDeadline), in Unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
    /// Its [term](crate::crdt::Write::term).
    pub(crate) term: Option<Dot>,
    pub(crate) order: Order,
}

/// A write that is about to be deferred.
#[derive(Clone, Copy)]
pub(crate) struct NewWrite<'w> {
    pub(crate) dot: Dot,
    pub(crate) key: &'w [u8],
    pub(crate) effect: &'w Effect<'w>,
    /// The encoding of `effect`.
    pub(crate) encoded: &'w [u8],
    pub(crate) details: WriteDetails,
}

pub(super) const NARROW: u16 = 1;
pub(super) const INCREMENT: u16 = 1 << 1;
pub(super) const HAS_DEADLINE: u16 = 1 << 2;
pub(super) const HAS_TERM: u16 = 1 << 3;
/// It removes all places of its key that it does not write.
pub(super) const WHOLE: u16 = 1 << 4;
/// It supersedes all earlier writes to its key.
pub(super) const REPLACES: u16 = 1 << 5;
/// It removes elements.
pub(super) const REMOVES: u16 = 1 << 6;
/// It has been superseded, or has entered a dot map.
pub(super) const DEAD: u16 = 1 << 7;
const ORDERED: u16 = 1 << 8;
pub(super) const DERIVED: u16 = 1 << 9;

#[derive(Clone, Copy)]
pub(super) struct Write {
    pub(super) dot: Dot,
    /// Its key and its encoded effect, its root if it is derived, and a deadline and a term if it
    /// has either.
    bytes: Extent,
    key_len: u32,
    /// How many writes ago its key was last written, or 0. The index sets it.
    pub(super) previous: u32,
    /// The number of cells that it reserves memory for.
    cells: u16,
    flags: u16,
}

impl Write {
    pub(super) fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    pub(super) fn weight(&self) -> usize {
        1 + usize::from(self.cells)
    }
}

#[derive(Default)]
pub(super) struct Queue {
    writes: VecDeque<Write>,
    chunks: Chunks,
    /// The number of the oldest write.
    pub(super) first: u64,
    /// The writes that are not dead, their bytes and their reserved cells.
    pub(super) len: usize,
    bytes: usize,
    pub(super) cells: usize,
}

impl Queue {
    /// Heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.writes.capacity() * size_of::<Write>() + self.chunks.memory()
    }

    /// The number of the next write.
    pub(super) fn end(&self) -> u64 {
        self.first + self.writes.len() as u64
    }

    pub(super) fn prefetch(&self) {
        if let Some(last) = self.writes.back().map(std::ptr::from_ref) {
            prefetch(last.wrapping_add(1).cast());
            prefetch(last.wrapping_add(2).cast());
        }
        self.chunks.prefetch();
    }

    #[inline]
    pub(super) fn push(&mut self, new: &NewWrite<'_>) -> Write {
        let &NewWrite { dot, key, effect, encoded, details } = new;
        let (mut elements, mut removes) = (0usize, false);
        if matches!(effect, Effect::Edit { .. } | Effect::PutCollection { .. }) {
            names_in(effect, |_, has_value| {
                elements += 1;
                removes |= !has_value;
            });
        }
        let replaces = match *effect {
            // Unlike an overwrite, a write that creates its key supersedes no earlier metadata.
            Effect::PutString { creates, .. } => !details.is_narrow && !creates,
            Effect::Delete { cause, .. } => cause == Cause::Command,
            _ => matches!(effect, Effect::PutCollection { .. }),
        };
        let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
        let flags = flag(details.is_narrow, NARROW)
            | flag(details.is_increment, INCREMENT)
            | flag(details.deadline_ms.is_some(), HAS_DEADLINE)
            | flag(details.term.is_some(), HAS_TERM)
            | flag(is_whole(effect) && !details.is_narrow, WHOLE)
            | flag(replaces, REPLACES)
            | flag(removes, REMOVES)
            | flag(details.order != Order::Plain, ORDERED)
            | flag(matches!(details.order, Order::Derived(_)), DERIVED);
        let root_len = if flags & DERIVED == 0 { 0 } else { DOT_LEN };
        let trailer_len = if flags & (HAS_DEADLINE | HAS_TERM) == 0 { 0 } else { TRAILER_LEN };
        let bytes = self.chunks.push(key.len() + encoded.len() + root_len + trailer_len, |out| {
            out.extend_from_slice(key);
            out.extend_from_slice(encoded);
            if let Order::Derived(root) = details.order {
                put_dot(out, root);
            }
            if trailer_len > 0 {
                put_trailer(out, details);
            }
        });
        let cells = u16::try_from(elements.saturating_sub(CELLS_FREE)).unwrap_or(u16::MAX);
        let write = Write { dot, bytes, key_len: key.len() as u32, previous: 0, cells, flags };
        self.writes.push_back(write);
        self.len += 1;
        self.bytes += bytes.len as usize;
        self.cells += usize::from(cells);
        write
    }

    /// A write, unless it has been dropped.
    pub(super) fn get(&self, number: u64) -> Option<&Write> {
        self.writes.get(number.checked_sub(self.first)? as usize)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Write> {
        self.writes.get_mut(number.checked_sub(self.first)? as usize)
    }

    /// The write `last` and the earlier ones of its key, newest first, without the dead ones.
    pub(super) fn chain(&self, last: u64) -> impl Iterator<Item = (u64, &Write)> {
        let at = |number| Some((number, self.get(number)?));
        let earlier = move |&(number, write): &(u64, &Write)| {
            (write.previous > 0).then(|| at(number - u64::from(write.previous)))?
        };
        std::iter::successors(at(last), earlier).filter(|(_, write)| !write.has(DEAD))
    }

    pub(super) fn bytes(&self, write: &Write) -> &[u8] {
        self.chunks.get(write.bytes)
    }

    pub(super) fn key(&self, write: &Write) -> &[u8] {
        &self.bytes(write)[..write.key_len as usize]
    }

    pub(super) fn effect(&self, write: &Write) -> Effect<'_> {
        let encoded = &self.bytes(write)[write.key_len as usize..];
        Effect::decode_trusted(encoded).expect("the effect was valid when it was deferred")
    }

    pub(super) fn details(&self, write: &Write) -> WriteDetails {
        let bytes = self.bytes(write);
        // Each field is found by its distance from the end.
        let number = |back: usize, len: usize| {
            let mut number = [0; 8];
            number[..len].copy_from_slice(&bytes[bytes.len() - back..][..len]);
            u64::from_le_bytes(number)
        };
        let dot =
            |back| Dot { stamp: Hlc(number(back, 8)), origin: Origin(number(back - 8, 4) as u32) };
        let trailer_len = if write.has(HAS_DEADLINE | HAS_TERM) { TRAILER_LEN } else { 0 };
        let order = match (write.has(ORDERED), write.has(DERIVED)) {
            (_, true) => Order::Derived(dot(trailer_len + DOT_LEN)),
            (true, false) => Order::Ordered,
            (false, false) => Order::Plain,
        };
        WriteDetails {
            is_narrow: write.has(NARROW),
            is_increment: write.has(INCREMENT),
            deadline_ms: write.has(HAS_DEADLINE).then(|| number(TRAILER_LEN, 8)),
            term: write.has(HAS_TERM).then(|| dot(DOT_LEN)),
            order,
        }
    }

    /// Marks a write as dead. Its bytes stay until [`Queue::release`] or [`Queue::defragment`].
    pub(super) fn kill(&mut self, number: u64) {
        let Some(write) = self.get_mut(number).filter(|it| !it.has(DEAD)) else { return };
        write.flags |= DEAD;
        let Write { bytes, cells, .. } = *write;
        self.len -= 1;
        self.bytes -= bytes.len as usize;
        self.cells -= usize::from(cells);
    }

    /// Frees the oldest writes, as long as they are dead or `is_over`.
    pub(super) fn release(&mut self, mut is_over: impl FnMut(&Queue, &Write) -> bool) {
        while let Some(write) = self.writes.front() {
            if !write.has(DEAD) {
                if !is_over(self, write) {
                    self.chunks.drop_before(write.bytes);
                    // A trickle of writes must not keep the capacity of an earlier burst alive.
                    if self.writes.len() < self.writes.capacity() / 8 {
                        self.writes.shrink_to_fit();
                    }
                    return;
                }
                self.kill(self.first);
            }
            self.writes.pop_front();
            self.first += 1;
        }
        self.clear();
    }

    pub(super) fn clear(&mut self) {
        *self = Queue { first: self.end(), ..Queue::default() };
    }

    /// Frees the bytes of dead writes, if they outweigh the work.
    pub(super) fn defragment(&mut self) {
        if self.chunks.memory() < 3 * self.bytes + size_of::<Write>() * self.writes.len() {
            return;
        }
        let old = std::mem::take(&mut self.chunks);
        for write in &mut self.writes {
            let bytes = if write.has(DEAD) { &[] } else { old.get(write.bytes) };
            write.bytes = self.chunks.push(bytes.len(), |out| out.extend_from_slice(bytes));
        }
    }
}

fn put_trailer(out: &mut Vec<u8>, WriteDetails { deadline_ms, term, .. }: WriteDetails) {
    out.extend_from_slice(&deadline_ms.unwrap_or(0).to_le_bytes());
    put_dot(out, term.unwrap_or(Dot::STABLE));
}

fn put_dot(out: &mut Vec<u8>, Dot { stamp, origin }: Dot) {
    out.extend_from_slice(&stamp.0.to_le_bytes());
    out.extend_from_slice(&origin.0.to_le_bytes());
}
