//! Spares: preallocated or recycled files that will become segments.
//!
//! Invariants:
//! * A spare is named after the segment number that it will have. No other segment ever had that
//!   number, so the file's old contents are never valid in the new segment.
//! * A recycled file's new name is durable before the file is reused.

use std::collections::VecDeque;
use std::io;

use super::upkeep::Step;
use super::{Allocate, WriterOptions};
use crate::damaged::set_damaged_aside;
use crate::disk::{Disk, DiskFile, write_all_at};
use crate::error::WriteError;
use crate::position::{Identity, SegmentNo};
use crate::segment::{SEGMENT_HEADER_BYTES, SegmentInfo, parse_spare_name, spare_name};
use crate::segment_check::check_segment_ends;

/// The number of zero bytes that one call of `prepare` writes.
const SLICE_BYTES: u64 = 4 << 20;

/// The progress of preallocation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Prepared {
    /// The next segment is ready.
    Ready,
    /// One slice of work was done, and more may remain.
    More,
}

/// A file that will become a segment.
pub(super) struct Spare<F> {
    pub(super) number: SegmentNo,
    pub(super) file: F,
    pub(super) size: u64,
}

impl<F> Spare<F> {
    pub(super) fn name(&self) -> String {
        spare_name(self.number)
    }
}

/// The spares of a log, and the numbers for new ones.
pub(super) struct SparePool<D: Disk> {
    disk: D,
    /// Ready to be used, and of the regular size unless one was put back. Their numbers need not
    /// ascend: see [`SparePool::number_for`].
    ready: VecDeque<Spare<D::File>>,
    /// The spare that is being filled with zeros. Its `size` is the progress so far.
    filling: Option<Spare<D::File>>,
    next_number: SegmentNo,
    /// The number of the newest segment that came from this pool.
    last_used: SegmentNo,
}

impl<D: Disk> SparePool<D> {
    /// Creates an empty pool, and removes the spares of earlier runs. If a crash undid the rename
    /// of a spare to a segment, the file holds that segment's header and frames. Those were never
    /// acknowledged, and must not reappear when the file gets the same name again.
    pub(super) fn clear(disk: D, next_number: SegmentNo) -> Result<SparePool<D>, WriteError> {
        let failed = |source| WriteError::new(".", 0, source);
        let names = disk.list().map_err(failed)?;
        let mut removed = 0;
        for name in names.iter().filter(|name| parse_spare_name(name).is_some()) {
            disk.remove(name).map_err(failed)?;
            removed += 1;
        }
        if removed > 0 {
            disk.sync_dir().map_err(failed)?;
        }
        Ok(SparePool {
            disk,
            ready: VecDeque::new(),
            filling: None,
            next_number,
            last_used: SegmentNo::default(),
        })
    }

    fn allocate_number(&mut self) -> SegmentNo {
        let number = self.next_number;
        self.next_number = number.next();
        number
    }

    /// Takes back a number that no file has, so that a disk that is full for long leaves no large
    /// gap in the numbers.
    pub(super) fn release(&mut self, unused: Option<SegmentNo>) {
        if let Some(number) = unused.filter(|number| number.next() == self.next_number) {
            assert!(number > self.last_used, "a used segment number is never released");
            self.next_number = number;
        }
    }

    pub(super) fn ready_bytes(&self) -> u64 {
        self.ready.iter().map(|spare| spare.size - SEGMENT_HEADER_BYTES as u64).sum()
    }

    /// The next step towards having one spare ready, unless there is one.
    pub(super) fn start_prepare(&mut self) -> Option<Step<D::File>> {
        if !self.ready.is_empty() {
            return None;
        }
        let filling = self.filling.take();
        let number = filling.as_ref().map_or_else(|| self.allocate_number(), |spare| spare.number);
        Some(Step::Prepare(number, filling))
    }

    /// The step that retires a used segment. It recycles the file if fewer than `ready_max` are
    /// ready.
    pub(super) fn start_retire(&mut self, info: SegmentInfo, ready_max: usize) -> Step<D::File> {
        Step::Retire(info, (self.ready.len() < ready_max).then(|| self.allocate_number()))
    }

    /// A file of at least `needed` bytes. If none is ready, it is allocated now, with at least
    /// `usual` bytes.
    pub(super) fn take(&mut self, needed: u64, usual: u64) -> Result<Spare<D::File>, WriteError> {
        if self.ready.front().is_some_and(|spare| spare.size >= needed)
            && let Some(spare) = self.ready.pop_front()
        {
            return Ok(spare);
        }
        let size = needed.max(usual);
        let number = self.allocate_number();
        let name = spare_name(number);
        let failed = |source| WriteError::new(&name, size, source);
        let file = self.disk.create(&name).map_err(failed)?;
        let spare = Spare { number, file, size };
        if let Err(source) = spare.file.preallocate(size) {
            self.release(discard(&self.disk, number));
            return Err(failed(source));
        }
        Ok(spare)
    }

    /// The number of the segment that `spare` becomes. Numbers must ascend, because recovery
    /// searches upwards for that of a damaged header. A spare that was overtaken while it was
    /// prepared therefore gets a new one.
    pub(super) fn number_for(&mut self, spare: &Spare<D::File>) -> SegmentNo {
        self.last_used =
            if spare.number >= self.last_used { spare.number } else { self.allocate_number() };
        self.last_used
    }

    /// Drops the spares that were deleted, replaced or truncated, and returns their names.
    pub(super) fn drop_lost(&mut self) -> Vec<String> {
        let mut lost = Vec::new();
        self.ready.retain(|spare| {
            let is_short = spare.file.size().is_ok_and(|size| size < spare.size);
            let is_lost =
                is_short || spare.file.is_unlinked() || is_missing(&self.disk, &spare.name());
            if is_lost {
                discard(&self.disk, spare.number);
                lost.push(spare.name());
            }
            !is_lost
        });
        lost
    }

    /// Returns a spare that was taken but not used.
    pub(super) fn put_back(&mut self, spare: Spare<D::File>) {
        self.ready.push_front(spare);
    }

    /// Adds a file that was prepared, perhaps only in part, or a retired one whose new name is
    /// durable.
    pub(super) fn add(&mut self, spare: Spare<D::File>, options: &WriterOptions) {
        assert!(spare.number < self.next_number, "a spare's number was reserved for it");
        if spare.size == options.segment_bytes {
            self.ready.push_back(spare);
        } else {
            assert!(self.filling.is_none(), "one spare is filled at a time");
            self.filling = Some(spare);
        }
    }
}

fn is_missing(disk: &impl Disk, name: &str) -> bool {
    disk.open(name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Allocates and syncs a spare, or its next slice of zeros. Creates the file unless `filling` holds
/// it.
pub(super) fn fill<D: Disk>(
    disk: &D,
    number: SegmentNo,
    filling: Option<Spare<D::File>>,
    options: &WriterOptions,
) -> io::Result<Spare<D::File>> {
    let mut spare = match filling {
        Some(spare) => spare,
        None => Spare { number, file: disk.create(&spare_name(number))?, size: 0 },
    };
    match options.allocate {
        Allocate::Fallocate => {
            spare.file.preallocate(options.segment_bytes)?;
            spare.size = options.segment_bytes;
        }
        Allocate::ZeroFill => {
            let count = SLICE_BYTES.min(options.segment_bytes - spare.size);
            let zeros = vec![0; count as usize];
            write_all_at(&spare.file, &zeros, spare.size).map_err(|partial| partial.source)?;
            spare.size += count;
        }
    }
    // Sync the allocation and length now, so that no later sync of a frame has to.
    spare.file.sync_data()?;
    Ok(spare)
}

/// Removes a spare that could not be allocated, so that it does not keep the disk full. Returns its
/// number if no file has that any more.
pub(super) fn discard<D: Disk>(disk: &D, number: SegmentNo) -> Option<SegmentNo> {
    match disk.remove(&spare_name(number)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => None,
        _ => Some(number),
    }
}

/// Renames a used segment to the spare `number`, or removes it if there is no number or its size is
/// irregular. A file that is not what was written is set aside. The caller must sync the directory
/// before the file holds anything new.
pub(super) fn retire<D: Disk>(
    disk: &D,
    identity: Identity,
    info: &SegmentInfo,
    number: Option<SegmentNo>,
    options: &WriterOptions,
) -> io::Result<Option<Spare<D::File>>> {
    let name = &info.name();
    let file = match disk.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    if check_segment_ends(&file, identity, info, true).is_err() {
        return set_damaged_aside(disk, name).map(|()| None);
    }
    let size = file.size()?;
    let Some(number) = number.filter(|_| size == options.segment_bytes) else {
        disk.remove(name)?;
        return Ok(None);
    };
    disk.rename(name, &spare_name(number))?;
    Ok(Some(Spare { number, file, size }))
}
