//! Writes a base backup from the export streams of one or more nodes.

use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use trefoil_clock::{Hlc, Position};
pub use trefoil_replica::export::source::Piece;

use crate::Progress;
use crate::branch::{self, BranchClaim, History, Verdict};
use crate::error::{Error, Result};
use crate::inventory::check_chunks;
use crate::layout::{self, FILE_BYTES};
use crate::location::{ATTEMPTS_MAX, Location};
use crate::manifest::{Chunk, Manifest, Part, Source};
use crate::owners;
use crate::point::{Point, format_time, now_ms};

/// How often a node is polled while it takes its snapshot.
const POLL: Duration = Duration::from_millis(20);
/// Concurrent uploads. Each holds a chunk and its compressed copy in memory.
const UPLOADS: usize = 2;

/// A base backup in progress. Until [`Backup::finish`] returns, it is listed as incomplete.
pub struct Backup<'l> {
    location: &'l Location,
    manifest: Manifest,
    /// The parts that have been uploaded, including discarded ones. It numbers their files.
    uploaded: usize,
}

impl<'l> Backup<'l> {
    /// Starts a backup.
    #[must_use]
    pub fn begin(location: &'l Location) -> Backup<'l> {
        let started_ms = now_ms();
        let time = format_time(started_ms)[..19].replace(['-', ':'], "");
        let id = format!("{time}Z-{:08x}", rand::random::<u32>());
        let manifest =
            Manifest { id, started_ms, scheduled: false, log_from: None, parts: Vec::new() };
        Backup { location, manifest, uploaded: 0 }
    }

    pub(crate) fn scheduled(mut self, log_from: Position) -> Backup<'l> {
        self.manifest.scheduled = true;
        self.manifest.log_from = Some(log_from);
        self
    }

    /// Uploads one node's export, and returns its last record. `next` fetches its pieces.
    ///
    /// # Errors
    /// The node or the location failed, or the location belongs to another cluster.
    pub fn add_part(
        &mut self,
        source: Source,
        next: &mut dyn FnMut() -> Result<Piece>,
        progress: Progress<'_>,
    ) -> Result<Point> {
        self.location.probe()?;
        owners::register(self.location, &source)?;
        let part = thread::scope(|scope| -> Result<Part> {
            let mut log = Uploader::new(self, scope, "log");
            let mut snapshot = Uploader::new(self, scope, "snapshot");
            let mut done = 0;
            loop {
                match next()? {
                    Piece::Wait => thread::sleep(POLL),
                    Piece::Log(bytes) => log.push(&bytes)?,
                    Piece::Snapshot { bytes, total } => {
                        log.drain()?;
                        snapshot.push(&bytes)?;
                        done += bytes.len() as u64;
                        progress(done, total);
                    }
                    Piece::End { position, hlc, keys } => {
                        snapshot.drain()?;
                        // An empty log has no timestamp. It was still empty when the backup
                        // started.
                        let created = Hlc::from_millis(self.manifest.started_ms - 1);
                        let end =
                            Point { position, hlc: if hlc == Hlc(0) { created } else { hlc } };
                        return Ok(Part {
                            source,
                            end,
                            keys,
                            snapshot: snapshot.done,
                            log: log.done,
                        });
                    }
                }
            }
        })?;
        let end = part.end;
        self.manifest.parts.push(part);
        self.uploaded += 1;
        Ok(end)
    }

    /// Puts the last part into the branch that its history continues. Returns why it has started a
    /// new branch, if it has. `history` is the leader's log.
    ///
    /// # Errors
    /// The node or the location failed.
    pub fn place_part(&mut self, history: &mut dyn History) -> Result<Option<String>> {
        let part = self.manifest.parts.last_mut().expect("a part has been added");
        let (location, trunk, end) =
            (self.location, part.source.trunk().to_owned(), part.end.position);
        for _ in 0..ATTEMPTS_MAX {
            let matched = branch::best_match(location, &trunk, None, history)?;
            let log = &matched.log;
            if log.is_leader && !log.holds(end) {
                return Err(Error::Source(
                    "a failover has lost the copied writes; try again".into(),
                ));
            }
            let (stream, seen, reason) = match matched.verdict {
                Verdict::Diverges(reason) => (branch::fork(location, &trunk)?, None, Some(reason)),
                _ => (matched.stream, matched.survey.claim, None),
            };
            let hlc = history.timestamp(end.lsn)?.filter(|_| log.holds(end)).map(|hlc| hlc.0);
            let claim = BranchClaim {
                node: log.node.clone(),
                epoch: log.epoch(),
                position: end,
                hlc,
                segment: None,
                earlier: Vec::new(),
            };
            let is_covered = seen.as_ref().is_some_and(|seen| seen.position >= end);
            if is_covered || claim.replace(location, &stream, seen.as_ref())? {
                part.source.stream = stream;
                return Ok(reason);
            }
        }
        Err(Error::Contended(layout::claim(&trunk)))
    }

    /// Deletes the part of a stream, in whatever branch, if the backup has one.
    ///
    /// # Errors
    /// The location cannot be written.
    pub fn discard_part(&mut self, trunk: &str) -> Result<()> {
        let parts = &mut self.manifest.parts;
        let Some(at) = parts.iter().position(|part| part.source.trunk() == trunk) else {
            return Ok(());
        };
        let part = parts.remove(at);
        let mut chunks = part.snapshot.iter().chain(&part.log);
        chunks.try_for_each(|chunk| self.location.delete(&self.manifest.path(&chunk.file)))
    }

    /// Writes the manifest, which makes the backup complete.
    ///
    /// # Errors
    /// The location cannot be written, or has lost a chunk meanwhile.
    pub fn finish(self) -> Result<Manifest> {
        check_chunks(self.location, &self.manifest)?;
        let json = serde_json::to_vec(&self.manifest).expect("a manifest is valid JSON");
        self.location.write(&layout::manifest(&self.manifest.id), &json)?;
        Ok(self.manifest)
    }
}

/// Cuts a byte stream into chunks, and compresses and uploads them in the background.
struct Uploader<'s, 'e> {
    backup: &'e Backup<'e>,
    scope: &'s Scope<'s, 'e>,
    kind: &'static str,
    buffer: Vec<u8>,
    running: Vec<ScopedJoinHandle<'s, Result<Chunk>>>,
    done: Vec<Chunk>,
}

impl<'s, 'e> Uploader<'s, 'e> {
    fn new(backup: &'e Backup<'e>, scope: &'s Scope<'s, 'e>, kind: &'static str) -> Self {
        Uploader { backup, scope, kind, buffer: Vec::new(), running: Vec::new(), done: Vec::new() }
    }

    fn push(&mut self, bytes: &[u8]) -> Result<()> {
        if self.buffer.len() + bytes.len() > FILE_BYTES {
            self.upload()?;
        }
        self.buffer.reserve_exact(FILE_BYTES.saturating_sub(self.buffer.len()));
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Uploads the rest and waits for all uploads.
    fn drain(&mut self) -> Result<()> {
        self.upload()?;
        self.wait(0)
    }

    fn upload(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.wait(UPLOADS - 1)?;
        let Backup { location, manifest, uploaded, .. } = self.backup;
        let number = self.done.len() + self.running.len();
        let file = format!("{uploaded}-{}-{number:06}", self.kind);
        let content = std::mem::take(&mut self.buffer);
        let upload =
            move || Ok(Chunk { bytes: location.write(&manifest.path(&file), &content)?, file });
        if manifest.scheduled {
            // The server uploads one chunk at a time, so that the allocator reuses its two buffers.
            self.done.push(upload()?);
        } else {
            self.running.push(self.scope.spawn(upload));
        }
        Ok(())
    }

    fn wait(&mut self, running_max: usize) -> Result<()> {
        while self.running.len() > running_max {
            self.done.push(self.running.remove(0).join().expect("an upload does not panic")?);
        }
        Ok(())
    }
}
