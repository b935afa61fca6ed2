//! A read buffer that grows with the bytes received, never with a length that the input declares.

use std::io::{self, ErrorKind, Read};

const READ_BYTES: usize = 256 << 10;

/// The unparsed part of an input.
pub(crate) struct Window<R> {
    pub(crate) input: R,
    /// The position of [`Window::unread`] in the input.
    pub(crate) offset: u64,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl<R: Read> Window<R> {
    pub(crate) fn new(input: R) -> Window<R> {
        Window { input, offset: 0, buffer: Vec::new(), start: 0, end: 0 }
    }

    pub(crate) fn unread(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// The bytes consumed since the last read.
    pub(crate) fn consumed(&self) -> &[u8] {
        &self.buffer[..self.start]
    }

    pub(crate) fn consume(&mut self, len: usize) {
        self.start += len;
        self.offset += len as u64;
    }

    /// Reads once. Returns false at the end of the input.
    pub(crate) fn read(&mut self) -> io::Result<bool> {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= std::mem::take(&mut self.start);
        }
        self.buffer.resize(self.end + READ_BYTES, 0);
        self.buffer.shrink_to(4 * self.buffer.len());
        loop {
            match self.input.read(&mut self.buffer[self.end..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
                Ok(len) => {
                    self.end += len;
                    return Ok(len > 0);
                }
            }
        }
    }

    /// Reads until `len` bytes are unread. Returns false if the input ends first.
    pub(crate) fn fill(&mut self, len: usize) -> io::Result<bool> {
        while self.unread().len() < len && self.read()? {}
        Ok(self.unread().len() >= len)
    }
}
