//! Writes an RDB file with the lowest version that can hold its values.

use std::io::{self, Seek, Write};

use crc_fast::CrcAlgorithm::Crc64Redis;
use crc_fast::{Digest, checksum, checksum_combine};
use trefoil_commands::rdb::{Flavor, file};

use super::Entry;

const BUFFER_BYTES: usize = 256 << 10;

/// An RDB file in the making. Its header is written last, when the version is known.
pub struct RdbWriter<W> {
    out: W,
    buffer: Vec<u8>,
    flavor: Flavor,
    version: u16,
    db: Option<u8>,
    body_checksum: Digest,
    body_len: u64,
}

impl<W: Write + Seek> RdbWriter<W> {
    /// Starts a file in `out`, which must be empty.
    pub fn new(mut out: W, flavor: Flavor) -> io::Result<RdbWriter<W>> {
        out.write_all(&[0; file::HEADER_LEN])?;
        let body_checksum = Digest::new(Crc64Redis);
        Ok(RdbWriter {
            out,
            buffer: Vec::new(),
            flavor,
            version: 0,
            db: None,
            body_checksum,
            body_len: 0,
        })
    }

    /// Adds a field that describes the file. Other servers ignore those that they do not know.
    pub(crate) fn aux(&mut self, name: &[u8], value: &[u8]) {
        file::put_aux(&mut self.buffer, name, value);
    }

    /// Adds a function library.
    pub fn library(&mut self, source: &[u8]) {
        file::put_library(&mut self.buffer, source);
    }

    /// Adds a key. Redis refuses a file that has a key twice.
    pub fn key(&mut self, Entry { db, key, value, deadline }: Entry<'_>) -> io::Result<()> {
        if self.db.replace(db) != Some(db) {
            file::put_select(&mut self.buffer, db);
        }
        if let Some(deadline) = deadline {
            file::put_deadline(&mut self.buffer, deadline);
        }
        self.version = self.version.max(file::put_key(&mut self.buffer, key, value, self.flavor));
        if self.buffer.len() < BUFFER_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.write_all(&self.buffer)?;
        self.body_checksum.update(&self.buffer);
        self.body_len += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Completes the file and returns it, positioned at its start.
    pub fn finish(mut self) -> io::Result<W> {
        self.buffer.push(file::END);
        self.flush()?;
        let header = file::header(self.version).into_bytes();
        let (head, body) = (checksum(Crc64Redis, &header), self.body_checksum.finalize());
        self.out
            .write_all(&checksum_combine(Crc64Redis, head, body, self.body_len).to_le_bytes())?;
        self.out.rewind()?;
        self.out.write_all(&header)?;
        self.out.rewind()?;
        Ok(self.out)
    }
}
