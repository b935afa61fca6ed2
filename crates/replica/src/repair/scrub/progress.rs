//! The file `scrub.progress`, which lets passes continue after a restart (docs/formats/log.md).
//!
//! It is overwritten in place and never synced. If it is missing or invalid, all passes start
//! again.

use std::fmt::Write as _;
use std::io;

use crc_fast::{CrcAlgorithm, checksum};
use trefoil_log::{Disk, DiskFile as _, read_small_file, write_all_at};

use crate::repair::scrub::state::{Check, ScrubStatus};

const FILE: &str = "scrub.progress";
const VERSION: &str = "1";
/// A crash loses at most this much progress.
const SAVE_EVERY_MS: u64 = 60_000;

/// The next byte that the check of files reads. The default is before all files.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Cursor {
    pub(super) name: String,
    pub(super) offset: u64,
}

#[derive(Default, PartialEq, Eq, Debug)]
struct Progress {
    positions: [u64; 3],
    verified_ms: [u64; 3],
    cursor: Cursor,
}

impl Progress {
    fn encode(&self) -> String {
        let mut line = VERSION.to_owned();
        for number in self.positions.iter().chain(&self.verified_ms).chain([&self.cursor.offset]) {
            _ = write!(line, " {number}");
        }
        _ = write!(line, " {}", self.cursor.name);
        format!("{line} {}\n", crc(&line))
    }

    fn decode(bytes: &[u8]) -> Option<Progress> {
        let (line, stored) = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.rsplit_once(' ')?;
        let mut words = line.split(' ');
        if stored != crc(line) || words.next()? != VERSION {
            return None;
        }
        let mut number = || words.next()?.parse::<u64>().ok();
        Some(Progress {
            positions: [number()?, number()?, number()?],
            verified_ms: [number()?, number()?, number()?],
            cursor: Cursor { offset: number()?, name: words.next()?.to_owned() },
        })
    }
}

fn crc(line: &str) -> String {
    format!("{:08x}", checksum(CrcAlgorithm::Crc32Iscsi, line.as_bytes()))
}

/// The contents that were last read or written.
pub(super) struct ProgressFile {
    saved: Progress,
    saved_ms: u64,
}

impl ProgressFile {
    /// Restores the progress of all checks into `status`.
    pub(super) fn load(disk: &impl Disk, status: &ScrubStatus) -> (ProgressFile, Cursor) {
        let bytes = read_small_file(disk, FILE).ok().flatten();
        let saved = bytes.as_deref().and_then(Progress::decode).unwrap_or_default();
        for (at, check) in Check::ALL.into_iter().enumerate() {
            status.update(check, |it| {
                (it.position, it.verified_ms) = (saved.positions[at], saved.verified_ms[at]);
            });
        }
        let cursor = saved.cursor.clone();
        (ProgressFile { saved, saved_ms: 0 }, cursor)
    }

    /// Makes the next change due at once.
    pub(super) fn expire(&mut self) {
        self.saved_ms = 0;
    }

    /// Writes the file if a pass has ended, or if it has been outdated for long enough.
    pub(super) fn save(
        &mut self,
        disk: &impl Disk,
        status: &ScrubStatus,
        cursor: &Cursor,
        now_ms: u64,
    ) {
        let current = Progress {
            positions: Check::ALL.map(|check| status.update(check, |it| it.position)),
            verified_ms: Check::ALL.map(|check| status.update(check, |it| it.verified_ms)),
            cursor: cursor.clone(),
        };
        let is_due = current.verified_ms != self.saved.verified_ms
            || now_ms.abs_diff(self.saved_ms) >= SAVE_EVERY_MS;
        if is_due && current != self.saved {
            if let Err(error) = write(disk, current.encode().as_bytes()) {
                tracing::debug!("cannot write {FILE}: {error}");
                _ = disk.remove(FILE);
            }
            (self.saved, self.saved_ms) = (current, now_ms);
        }
    }
}

fn write(disk: &impl Disk, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(FILE).or_else(|_| disk.create(FILE))?;
    write_all_at(&file, bytes, 0).map_err(|partial| partial.source)?;
    file.truncate(bytes.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_any_damage_is_noticed() {
        let cursor = Cursor { name: "snap-1".into(), offset: 7 };
        let progress = Progress { positions: [1, 2, 3], verified_ms: [4, 5, 6], cursor };
        assert_eq!(progress.encode(), "1 1 2 3 4 5 6 7 snap-1 9472ab55\n");
        for progress in [progress, Progress::default()] {
            let bytes = progress.encode().into_bytes();
            assert_eq!(Progress::decode(&bytes), Some(progress));
            for at in 0..bytes.len() {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1;
                assert_eq!(Progress::decode(&flipped).or(Progress::decode(&bytes[..at])), None);
            }
        }
    }
}
