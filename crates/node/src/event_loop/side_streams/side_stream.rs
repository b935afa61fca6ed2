//! One end of a side protocol's stream: its buffers, and how long the other end has been silent.
//!
//! A message is a little-endian `u64` length and a postcard value, so the order of its fields and
//! variants is part of the protocol. The bus writes RESP instead.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use serde::Serialize;
use serde::de::DeserializeOwned;
use trefoil_clock::NodeId;

use crate::event_loop::stream::Stream;
use crate::event_loop::{Purpose, Socket as _};
use crate::node::pubsub::Neighbor;

/// A stream with its unparsed input and unsent output.
pub(super) struct SideStream {
    /// The node at the other end.
    pub(super) to: NodeId,
    pub(super) purpose: Purpose,
    pub(super) is_dialed: bool,
    /// `None` until the keeper has opened it. Output is buffered meanwhile.
    pub(super) inner: Option<Stream>,
    /// When it was opened, or will be.
    pub(super) opened_ms: u64,
    /// The start of the current silence.
    pub(super) heard_ms: u64,
    /// The requests that the other end has yet to answer.
    pub(super) unanswered: usize,
    /// A failure is worth a warning even if no request is unanswered.
    pub(super) is_needed: bool,
    /// A longer message from the other end is an error.
    pub(super) message_bytes_max: usize,
    input: Vec<u8>,
    /// The bytes of `input` that have been parsed.
    parsed: usize,
    output: VecDeque<u8>,
}

impl SideStream {
    /// Takes a stream that the other end has opened, or `None` for one that this end will dial.
    pub(super) fn new(inner: Option<Stream>, to: NodeId, purpose: Purpose, at_ms: u64) -> Self {
        SideStream {
            to,
            purpose,
            is_dialed: inner.is_none(),
            inner,
            opened_ms: at_ms,
            heard_ms: at_ms,
            unanswered: 0,
            is_needed: false,
            message_bytes_max: usize::MAX,
            input: Vec::new(),
            parsed: 0,
            output: VecDeque::new(),
        }
    }

    /// The role of the other end of a census, eviction or message stream.
    pub(super) fn neighbor(&self) -> Neighbor {
        match self.purpose {
            Purpose::Census { is_follower: true }
            | Purpose::Eviction { is_follower: true }
            | Purpose::Messages { is_follower: true } => match self.is_dialed {
                true => Neighbor::Leader,
                false => Neighbor::Follower,
            },
            _ => Neighbor::Peer,
        }
    }

    /// Counts a request. Silence from before the oldest unanswered one is no fault.
    pub(super) fn on_request(&mut self, now_ms: u64) {
        if self.unanswered == 0 {
            self.heard_ms = now_ms;
        }
        self.unanswered += 1;
    }

    /// Opens the stream now, even if the last one has just failed, because a client is waiting.
    pub(super) fn skip_pause(&mut self, now_ms: u64) {
        self.opened_ms = self.opened_ms.min(now_ms);
    }

    /// Counts an answer. It is an error if there was no request.
    pub(super) fn on_answer(&mut self) -> io::Result<()> {
        self.unanswered = self.unanswered.checked_sub(1).ok_or(ErrorKind::InvalidData)?;
        Ok(())
    }

    /// The bytes that [`SideStream::flush`] has yet to write.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    /// Queues a message, and returns the bytes that it takes.
    pub(super) fn put(&mut self, message: &impl Serialize) -> u64 {
        let body = postcard::to_vec(message).expect("a vector takes any message");
        let header = (body.len() as u64).to_le_bytes();
        self.put_bytes(&header);
        self.put_bytes(&body);
        (header.len() + body.len()) as u64
    }

    pub(super) fn put_bytes(&mut self, bytes: &[u8]) {
        self.output.extend(bytes);
    }

    /// Ends the stream, and tells the other end why. Returns the error for this end.
    pub(super) fn close(&self, reason: &str) -> io::Error {
        self.inner.iter().for_each(|stream| stream.refuse(reason));
        io::Error::other(reason)
    }

    /// Writes as much as flow control allows. Returns whether that was everything.
    pub(super) fn flush(&mut self) -> bool {
        while !self.output.is_empty()
            && let Some(stream) = &mut self.inner
            && let Ok(len) = stream.write(self.output.as_slices().0)
        {
            self.output.drain(..len);
        }
        if self.output.is_empty() {
            self.output = VecDeque::new();
        }
        self.output.is_empty()
    }

    /// The next message, if it has arrived.
    pub(super) fn take<T: DeserializeOwned>(&mut self, now_ms: u64) -> io::Result<Option<T>> {
        loop {
            if let Some((header, rest)) = self.input[self.parsed..].split_first_chunk() {
                let len = u64::from_le_bytes(*header);
                if len > self.message_bytes_max as u64 {
                    return Err(ErrorKind::InvalidData.into());
                }
                if let Some(body) = rest.get(..len as usize) {
                    self.parsed += header.len() + body.len();
                    let message = postcard::from_bytes(body).map_err(|_| ErrorKind::InvalidData)?;
                    return Ok(Some(message));
                }
            }
            if self.parsed > 0 {
                self.input = self.input.split_off(std::mem::take(&mut self.parsed));
            }
            let Some(bytes) = self.take_bytes(now_ms)? else { return Ok(None) };
            self.input.extend_from_slice(&bytes);
        }
    }

    /// The bytes that have arrived, if any. The end of the stream is an error.
    pub(super) fn take_bytes(&mut self, now_ms: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(stream) = &self.inner else { return Ok(None) };
        match stream.take() {
            Ok(bytes) if bytes.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => {
                self.heard_ms = now_ms;
                Ok(Some(bytes))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}
