//! A stream that carries messages instead of RESP: each is a `u64` length and a postcard value.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::stream::Stream;
use crate::event_loop::Socket as _;

/// A stream with its unparsed input and unsent output.
pub(super) struct Framed {
    stream: Stream,
    input: Vec<u8>,
    /// The bytes of `input` that have been parsed.
    parsed: usize,
    output: VecDeque<u8>,
}

impl Framed {
    pub(super) fn new(stream: Stream) -> Framed {
        Framed { stream, input: Vec::new(), parsed: 0, output: VecDeque::new() }
    }

    /// Queues a message for [`Framed::flush`].
    pub(super) fn put(&mut self, message: &impl Serialize) {
        let bytes = postcard::to_extend(message, Vec::new()).expect("a vector takes any message");
        self.output.extend((bytes.len() as u64).to_le_bytes());
        self.output.extend(bytes);
    }

    /// Writes as much as flow control allows. Returns whether that was everything.
    pub(super) fn flush(&mut self) -> bool {
        while !self.output.is_empty()
            && let Ok(len) = self.stream.write(self.output.as_slices().0)
        {
            self.output.drain(..len);
        }
        if self.output.is_empty() {
            self.output = VecDeque::new();
        }
        self.output.is_empty()
    }

    /// The next message, if it has arrived. Calls `on_bytes` whenever the stream has any input.
    pub(super) fn take<T: DeserializeOwned>(
        &mut self,
        mut on_bytes: impl FnMut(),
    ) -> io::Result<Option<T>> {
        loop {
            if let Some((len, rest)) = self.input[self.parsed..].split_first_chunk()
                && let Some(body) = rest.get(..u64::from_le_bytes(*len) as usize)
            {
                self.parsed += len.len() + body.len();
                return Ok(Some(postcard::from_bytes(body).map_err(|_| ErrorKind::InvalidData)?));
            }
            if self.parsed > 0 {
                self.input = self.input.split_off(std::mem::take(&mut self.parsed));
            }
            match self.stream.take() {
                Ok(bytes) if bytes.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.input.extend_from_slice(&bytes),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
            on_bytes();
        }
    }
}
