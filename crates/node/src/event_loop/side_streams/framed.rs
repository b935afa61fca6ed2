//! A stream that carries messages instead of RESP: each is a `u64` length and a postcard value.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::event_loop::Socket as _;
use crate::event_loop::stream::Stream;

/// A stream with its unparsed input and unsent output.
pub(super) struct Framed {
    stream: Stream,
    input: Vec<u8>,
    /// The bytes of `input` that have been parsed.
    parsed: usize,
    output: VecDeque<u8>,
    /// A longer message from the other end is an error.
    message_bytes_max: u64,
}

impl Framed {
    pub(super) fn new(stream: Stream) -> Framed {
        Framed::bounded(stream, usize::MAX)
    }

    /// Like [`Framed::new`], and refuses a longer message as soon as its length has arrived.
    pub(super) fn bounded(stream: Stream, message_bytes_max: usize) -> Framed {
        let (input, output, message_bytes_max) =
            (Vec::new(), VecDeque::new(), message_bytes_max as u64);
        Framed { stream, input, parsed: 0, output, message_bytes_max }
    }

    /// The bytes that [`Framed::flush`] has yet to write.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    /// Like [`Framed::put`], and returns the bytes that it has queued.
    pub(super) fn put_counted(&mut self, message: &impl Serialize) -> u64 {
        let before = self.output.len();
        self.put(message);
        (self.output.len() - before) as u64
    }

    /// Queues a message for [`Framed::flush`].
    pub(super) fn put(&mut self, message: &impl Serialize) {
        let bytes = postcard::to_extend(message, Vec::new()).expect("a vector takes any message");
        self.output.extend((bytes.len() as u64).to_le_bytes());
        self.output.extend(bytes);
    }

    /// Ends the stream, and tells the other end why.
    pub(super) fn close(&self, reason: &str) {
        self.stream.refuse(reason);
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
            let header = self.input[self.parsed..].split_first_chunk();
            if header.is_some_and(|(len, _)| u64::from_le_bytes(*len) > self.message_bytes_max) {
                return Err(ErrorKind::InvalidData.into());
            }
            if let Some((len, rest)) = header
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

#[cfg(test)]
mod tests {
    use trefoil_wire::mux::Mux;

    use super::*;
    use crate::event_loop::stream::SharedMux;

    #[test]
    fn a_message_above_the_bound_is_refused() {
        let (dialer, listener) = (SharedMux::new(Mux::dialer()), SharedMux::new(Mux::listener()));
        let carry = |from: &SharedMux, to: &SharedMux| {
            to.lock().receive(from.lock().unsent(), &mut Vec::new()).expect("the frames are valid");
        };
        let id = dialer.lock().open(b"header", 0);
        carry(&dialer, &listener);
        listener.lock().accept(id, 0);
        let mut sender = Framed::new(listener.stream(id));
        assert_eq!([sender.put_counted(&"abc"), sender.put_counted(&"abcd")], [12, 13]);
        assert!(sender.flush());
        carry(&listener, &dialer);
        let mut receiver = Framed::bounded(dialer.stream(id), 4);
        let mut take = || receiver.take::<String>(|| {}).map_err(|error| error.kind());
        assert_eq!([take(), take()], [Ok(Some("abc".into())), Err(ErrorKind::InvalidData)]);
    }
}
