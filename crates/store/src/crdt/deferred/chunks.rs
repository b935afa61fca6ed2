//! A queue of byte strings in chunks, which are never moved and are freed whole.

use std::collections::VecDeque;

use crate::prefetch::prefetch;

/// A chunk is half as large as all others together, within these limits, or else as large as its
/// only string.
const CHUNK_BYTES_MIN: usize = if cfg!(test) { 16 } else { 512 };
const CHUNK_BYTES_MAX: usize = 8 << 10;

/// The location of a string.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    chunk: u32,
    offset: u32,
    pub(super) len: u32,
}

#[derive(Default)]
pub(super) struct Chunks {
    full: VecDeque<Vec<u8>>,
    /// It follows the full ones.
    open: Vec<u8>,
    /// The number of the first chunk. It wraps around.
    first: u32,
    capacity: usize,
}

impl Chunks {
    /// Heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.capacity
    }

    /// Appends a string of `len` bytes, which `write` produces.
    #[inline]
    pub(super) fn push(&mut self, len: usize, write: impl FnOnce(&mut Vec<u8>)) -> Extent {
        if self.open.capacity() - self.open.len() < len {
            self.open_chunk(len);
        }
        let offset = self.open.len();
        write(&mut self.open);
        debug_assert_eq!(self.open.len(), offset + len, "a chunk does not grow");
        let chunk = self.first.wrapping_add(self.full.len() as u32);
        Extent { chunk, offset: offset as u32, len: len as u32 }
    }

    fn open_chunk(&mut self, len: usize) {
        let usual = (self.capacity / 2).next_power_of_two().clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        // A string that would leave much of a chunk unused gets one of its own.
        let chunk = Vec::with_capacity(if len > usual / 2 { len } else { usual });
        self.capacity += chunk.capacity();
        let last = std::mem::replace(&mut self.open, chunk);
        if !last.is_empty() {
            self.full.push_back(last);
        }
    }

    pub(super) fn get(&self, Extent { chunk, offset, len }: Extent) -> &[u8] {
        let chunk = self.full.get(chunk.wrapping_sub(self.first) as usize).unwrap_or(&self.open);
        &chunk[offset as usize..][..len as usize]
    }

    /// Frees the chunks before the one that holds `kept`.
    pub(super) fn drop_before(&mut self, kept: Extent) {
        if kept.chunk == self.first {
            return;
        }
        let dropped = self.full.drain(..kept.chunk.wrapping_sub(self.first) as usize);
        self.capacity -= dropped.map(|chunk| chunk.capacity()).sum::<usize>();
        self.first = kept.chunk;
    }

    /// Prefetches the memory that the next short string will touch.
    pub(super) fn prefetch(&self) {
        let end = self.open.as_ptr_range().end;
        [0, 64, 128].into_iter().for_each(|offset| prefetch(end.wrapping_add(offset)));
    }
}
