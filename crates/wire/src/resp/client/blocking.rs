//! A blocking client over any byte stream.
//!
//! The client opens no socket and reads no clock: timeouts, cancellation and retries are the job of
//! the stream. It does not interpret replies, so error replies and pushes are returned as values.

use std::io::{self, ErrorKind, Read, Write};

use super::{ReplyDecoder, ReplyError, Value, encode_command};

/// The most bytes that one read asks for.
const READ_BYTES: usize = 64 << 10;

/// Why a [`Client`] has no reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The stream failed. If a read timed out, [`Client::receive`] may be called again.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The stream ended before the reply was complete.
    #[error("the node closed the connection")]
    Closed,
    /// The reply exceeds [`Client::reply_bytes_max`].
    #[error("the reply is too long")]
    TooLong,
    /// The reply is not valid RESP, or is nested too deeply.
    #[error(transparent)]
    Invalid(#[from] ReplyError),
}

impl From<ClientError> for io::Error {
    fn from(error: ClientError) -> io::Error {
        match error {
            ClientError::Io(error) => error,
            ClientError::Closed => ErrorKind::UnexpectedEof.into(),
            ClientError::TooLong | ClientError::Invalid(_) => io::Error::other(error),
        }
    }
}

/// Sends commands and reads their replies, in time linear in the size of a reply. Aggregates may be
/// nested [`DEPTH_MAX`](super::DEPTH_MAX) deep.
pub struct Client<S> {
    /// The client gives up on a reply that is still incomplete after more than this many bytes. It
    /// therefore buffers at most this much, plus one read of 64 KiB.
    pub reply_bytes_max: usize,
    stream: S,
    decoder: ReplyDecoder,
    scratch: Vec<u8>,
    input: Vec<u8>,
    /// The length of the replies at the start of `input` that were already returned.
    consumed: usize,
}

impl<S: Read> Client<S> {
    /// Wraps a connected stream.
    pub fn new(stream: S, reply_bytes_max: usize) -> Client<S> {
        Client {
            reply_bytes_max,
            stream,
            decoder: ReplyDecoder::default(),
            scratch: vec![0; READ_BYTES],
            input: Vec::new(),
            consumed: 0,
        }
    }

    /// The stream, for example to set a new deadline.
    pub fn stream_mut(&mut self) -> &mut S {
        &mut self.stream
    }

    /// Sends one command and returns the next reply or push.
    pub fn call(&mut self, words: &[&[u8]]) -> Result<Value, ClientError>
    where
        S: Write,
    {
        self.send(&[words])?;
        self.receive()
    }

    /// Sends a pipeline of commands without reading their replies.
    pub fn send(&mut self, commands: &[&[&[u8]]]) -> io::Result<()>
    where
        S: Write,
    {
        let mut request = Vec::new();
        for words in commands {
            encode_command(&mut request, words);
        }
        self.stream.write_all(&request)?;
        self.stream.flush()
    }

    /// Returns the next reply or push. Bytes that follow it are kept for the next call.
    pub fn receive(&mut self) -> Result<Value, ClientError> {
        loop {
            if let Some((value, len)) = self.decoder.decode(&self.input[self.consumed..])? {
                self.consumed += len;
                return Ok(value);
            }
            self.input.drain(..std::mem::take(&mut self.consumed));
            if self.input.len() > self.reply_bytes_max {
                return Err(ClientError::TooLong);
            }
            match self.stream.read(&mut self.scratch)? {
                0 => return Err(ClientError::Closed),
                len => self.input.extend_from_slice(&self.scratch[..len]),
            }
        }
    }
}
