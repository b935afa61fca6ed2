//! One file of the simulated disk: its visible contents, and those that survive a power loss.

use std::collections::BTreeSet;

use super::rng::CrashRng;

const SECTOR_BYTES: usize = 512;

/// A file's current and durable contents.
#[derive(Debug, Default)]
pub(super) struct Inode {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors in which `live` may differ from `durable`.
    dirty: BTreeSet<usize>,
    /// The last sector written since the last sync; only it may be torn.
    last_written: Option<usize>,
    /// Sectors whose reads fail.
    unreadable: BTreeSet<usize>,
}

impl Inode {
    pub(super) fn live(&self) -> &[u8] {
        &self.live
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        self.grow(end);
        self.live[offset..end].copy_from_slice(bytes);
        if end > offset {
            let sectors = offset / SECTOR_BYTES..=(end - 1) / SECTOR_BYTES;
            self.unreadable.retain(|sector| !sectors.contains(sector));
            self.dirty.extend(sectors);
            self.last_written = Some((end - 1) / SECTOR_BYTES);
        }
    }

    pub(super) fn grow(&mut self, size: usize) {
        if size > self.live.len() {
            self.mark_from(self.live.len());
            self.live.resize(size, 0);
            self.mark_from(size.saturating_sub(1));
        }
    }

    pub(super) fn truncate(&mut self, size: usize) {
        if size < self.live.len() {
            self.live.truncate(size);
            self.unreadable.retain(|sector| sector * SECTOR_BYTES < size);
            self.mark_from(size);
        }
    }

    /// Marks the sector at a changed end of the file as dirty. Sectors beyond both the old and the
    /// new end need no mark.
    fn mark_from(&mut self, end: usize) {
        self.dirty.insert(end / SECTOR_BYTES);
    }

    pub(super) fn sync(&mut self) {
        self.durable.clone_from(&self.live);
        self.dirty.clear();
        self.last_written = None;
    }

    pub(super) fn flip_bit(&mut self, byte: usize, bit: u8) {
        self.live[byte] ^= 1 << bit;
        if let Some(durable) = self.durable.get_mut(byte) {
            *durable ^= 1 << bit;
        }
    }

    pub(super) fn fail_reads(&mut self, byte: usize) {
        self.unreadable.insert(byte / SECTOR_BYTES);
    }

    pub(super) fn is_readable(&self, offset: usize, count: usize) -> bool {
        let sectors = offset / SECTOR_BYTES..(offset + count).div_ceil(SECTOR_BYTES);
        count == 0 || !self.unreadable.iter().any(|sector| sectors.contains(sector))
    }

    /// Randomly chooses the contents that survive a power loss. An unsynced length becomes either
    /// the old or the new one.
    pub(super) fn crash(&mut self, rng: &mut CrashRng) {
        let size = if rng.flip() { self.live.len() } else { self.durable.len() };
        // Unwritten blocks past the old end of the file read as zeros.
        let mut platter = std::mem::take(&mut self.durable);
        platter.resize(size, 0);
        self.live.resize(size, 0);
        let dirty = std::mem::take(&mut self.dirty);
        for sector in dirty {
            let range = sector * SECTOR_BYTES..((sector + 1) * SECTOR_BYTES).min(size);
            if range.is_empty() || rng.flip() {
                continue;
            }
            let torn = self.last_written == Some(sector) && rng.flip();
            let kept = if torn { rng.up_to(range.len()) } else { range.len() };
            let range = range.start..range.start + kept;
            platter[range.clone()].copy_from_slice(&self.live[range]);
        }
        self.live.clone_from(&platter);
        self.durable = platter;
        self.last_written = None;
    }
}
