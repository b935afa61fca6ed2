//! Multiplexes byte streams over one connection, with credit-based flow control for each.
//!
//! The module does no I/O. The caller passes received bytes to [`Mux::receive`] and sends
//! [`Mux::unsent`]. Only the side that dialed opens streams.
//!
//! Invariants:
//! * A stream buffers at most its window of input, so the connection can always be read and a
//!   stalled stream delays no other.
//! * The windows of a connection together exceed [`WINDOW_BYTES`] each by at most 64 MiB.
//! * A stream carries no data until it is accepted.
//! * Data that arrived before a stream or the connection ended can still be read.

mod frame;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, ErrorKind, Read as _};

use frame::{Frame, Kind, PAYLOAD_BYTES_MAX, decode, encode};

/// The bytes that one side may send on a new stream before the other has read them.
pub const WINDOW_BYTES: usize = 256 << 10;
/// The window of a stream that carries bulk data to a reader that keeps up.
pub const WINDOW_BYTES_MAX: usize = 4 << 20;
/// The budget for the growth of all windows of a connection.
const GROWTH_BYTES_MAX: usize = 64 << 20;
/// Beyond this much unsent output, streams take turns, so bulk data does not delay short messages.
const OUTPUT_BYTES: usize = 2 * WINDOW_BYTES;
const STREAMS_MAX: usize = 1 << 18;

/// Identifies a stream. Ids increase and are never reused on a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct StreamId(u64);

/// The other side broke the protocol, and the connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProtocolError(&'static str);

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "protocol error: {}", self.0)
    }
}

impl std::error::Error for ProtocolError {}

/// An edge-triggered notification. The number is the token given to `open` or `accept`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A new stream and its header. Answer with [`Mux::accept`] or [`Mux::close`].
    Opened(StreamId, Vec<u8>),
    /// Data has arrived.
    Readable(usize),
    /// Credit has arrived.
    Writable(usize),
    /// No more data will arrive.
    Ended(usize),
    /// The other side has called [`Mux::mark`]. Fetch the bytes with [`Mux::take_mark`].
    Marked(usize),
}

#[derive(Default)]
struct Stream {
    token: Option<usize>,
    input: VecDeque<u8>,
    /// Bytes that this side may send; at most the window.
    send_credit: usize,
    /// Bytes that the other side may send. With `input`, at most the window.
    receive_credit: usize,
    /// The bytes by which the receive window exceeds [`WINDOW_BYTES`].
    growth: usize,
    /// A full frame has arrived since the reader last caught up, so the sender has a backlog.
    is_bulk: bool,
    is_finished: bool,
    /// The latest mark, until it is taken.
    mark: Option<Vec<u8>>,
    /// The reason, once the other side has closed the stream or the connection has failed.
    closed: Option<String>,
}

/// One end of a connection.
#[derive(Default)]
pub struct Mux {
    accepts: bool,
    has_received_heartbeat: bool,
    /// The part of the growth budget that no stream holds.
    spare_growth: usize,
    streams: BTreeMap<StreamId, Stream>,
    last_id: StreamId,
    /// An incomplete frame.
    input: Vec<u8>,
    output: Vec<u8>,
    /// The bytes of `output` that have been sent.
    sent: usize,
    /// The frames that wait for room in `output`. No queue is empty.
    waiting: BTreeMap<StreamId, VecDeque<(Kind, Vec<u8>)>>,
}

impl Mux {
    /// The end that opens streams.
    #[must_use]
    pub fn dialer() -> Mux {
        Mux::default()
    }

    /// The end that accepts streams.
    #[must_use]
    pub fn listener() -> Mux {
        Mux { accepts: true, ..Mux::default() }
    }

    /// Lets the windows of busy streams grow. Call it once.
    pub fn allow_growth(&mut self) {
        self.spare_growth = GROWTH_BYTES_MAX;
    }

    /// The number of streams that this side has not closed.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Opens a stream with a header of up to 64 KiB. It becomes writable when it is accepted.
    pub fn open(&mut self, header: &[u8], token: usize) -> StreamId {
        self.last_id.0 += 1;
        let stream =
            Stream { token: Some(token), receive_credit: WINDOW_BYTES, ..Stream::default() };
        self.streams.insert(self.last_id, stream);
        encode(&mut self.output, Kind::Open, self.last_id, header);
        self.last_id
    }

    /// Lets the other side send on a stream that it has opened.
    pub fn accept(&mut self, id: StreamId, token: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.token = Some(token);
            stream.grant(id, &mut self.output);
        }
    }

    /// Queues as many bytes as the stream has credit for.
    ///
    /// # Errors
    /// `WouldBlock` without credit, and `BrokenPipe` if the stream is closed.
    pub fn write(&mut self, id: StreamId, bytes: &[u8]) -> io::Result<usize> {
        let stream = self.streams.get_mut(&id).filter(|stream| stream.closed.is_none());
        let stream = stream.ok_or(ErrorKind::BrokenPipe)?;
        if stream.send_credit == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        let len = bytes.len().min(stream.send_credit);
        stream.send_credit -= len;
        for chunk in bytes[..len].chunks(PAYLOAD_BYTES_MAX) {
            self.queue(Kind::Data, id, chunk);
        }
        Ok(len)
    }

    /// Queues a frame after the stream's earlier ones.
    fn queue(&mut self, kind: Kind, id: StreamId, payload: &[u8]) {
        if self.waiting.contains_key(&id)
            || matches!(kind, Kind::Data) && self.unsent().len() >= OUTPUT_BYTES
        {
            self.waiting.entry(id).or_default().push_back((kind, payload.to_vec()));
        } else {
            encode(&mut self.output, kind, id, payload);
        }
    }

    /// Reads like a nonblocking socket. A short read means that nothing more is buffered.
    ///
    /// # Errors
    /// `WouldBlock`, or `ConnectionReset` with the reason why the stream was closed.
    pub fn read(&mut self, id: StreamId, room: &mut [u8]) -> io::Result<usize> {
        self.consume(id, |input| {
            let len = room.len().min(input.len());
            input.read_exact(&mut room[..len])?;
            if input.is_empty() {
                *input = VecDeque::new();
            }
            Ok(len)
        })?
    }

    /// Takes all buffered input. It is empty at the end of the stream.
    ///
    /// # Errors
    /// As for [`Mux::read`].
    pub fn take(&mut self, id: StreamId) -> io::Result<Vec<u8>> {
        self.consume(id, |input| std::mem::take(input).into())
    }

    fn consume<T>(
        &mut self,
        id: StreamId,
        read: impl FnOnce(&mut VecDeque<u8>) -> T,
    ) -> io::Result<T> {
        let stream = self.streams.get_mut(&id).ok_or(ErrorKind::NotConnected)?;
        if stream.input.is_empty() && !stream.is_finished {
            return Err(match &stream.closed {
                Some(reason) => io::Error::new(ErrorKind::ConnectionReset, reason.clone()),
                None => ErrorKind::WouldBlock.into(),
            });
        }
        let result = read(&mut stream.input);
        stream.resize(&mut self.spare_growth);
        stream.grant(id, &mut self.output);
        Ok(result)
    }

    /// Whether the stream is open in both directions and has no unread input.
    #[must_use]
    pub fn is_quiet(&self, id: StreamId) -> bool {
        let is_quiet = |it: &Stream| it.input.is_empty() && !it.is_finished && it.closed.is_none();
        self.streams.get(&id).is_some_and(is_quiet)
    }

    /// Sends a few bytes beside a stream's data. They need no credit, and replace the previous
    /// mark.
    pub fn mark(&mut self, id: StreamId, bytes: &[u8]) {
        self.queue(Kind::Mark, id, bytes);
    }

    /// Takes the latest mark that has arrived.
    pub fn take_mark(&mut self, id: StreamId) -> Option<Vec<u8>> {
        self.streams.get_mut(&id)?.mark.take()
    }

    /// Shows the other side that the connection works. Output that is waiting shows that too.
    pub fn send_heartbeat(&mut self) {
        if self.unsent().is_empty() {
            encode(&mut self.output, Kind::Heartbeat, StreamId(0), &[]);
        }
    }

    /// Whether the other side has ever called [`Mux::send_heartbeat`].
    #[must_use]
    pub fn has_received_heartbeat(&self) -> bool {
        self.has_received_heartbeat
    }

    /// Announces heartbeats, before all other output. Nothing may have been sent yet.
    pub fn start_heartbeats(&mut self) {
        let mut output = Vec::new();
        encode(&mut output, Kind::Heartbeat, StreamId(0), &[]);
        output.append(&mut self.output);
        self.output = output;
    }

    /// Half-closes a stream: this side sends no more, but still reads.
    pub fn finish(&mut self, id: StreamId) {
        self.queue(Kind::Finish, id, &[]);
    }

    /// Closes or refuses a stream. Data that was written before is still delivered.
    pub fn close(&mut self, id: StreamId, reason: &str) {
        let Some(stream) = self.streams.remove(&id) else { return };
        self.spare_growth += stream.growth;
        if stream.closed.is_none() {
            self.queue(Kind::Close, id, reason.as_bytes());
        }
    }

    /// Ends every stream because the connection is gone.
    pub fn fail(&mut self, reason: &str, events: &mut Vec<Event>) {
        self.waiting.clear();
        self.advance(self.unsent().len());
        for stream in self.streams.values_mut() {
            stream.closed.get_or_insert_with(|| reason.to_owned());
            events.extend(stream.token.map(Event::Ended));
        }
    }

    /// The bytes to send on the connection.
    #[must_use]
    pub fn unsent(&self) -> &[u8] {
        &self.output[self.sent..]
    }

    /// Passes output to `write` until there is none left, or it takes only a part.
    ///
    /// # Errors
    /// The error of `write`.
    pub fn send(&mut self, mut write: impl FnMut(&[u8]) -> io::Result<usize>) -> io::Result<()> {
        loop {
            let (offered, written) = (self.unsent().len(), write(self.unsent())?);
            self.advance(written);
            if written < offered || self.unsent().is_empty() {
                return Ok(());
            }
        }
    }

    /// Drops the first `len` bytes of [`Mux::unsent`], which may make room for more.
    pub fn advance(&mut self, len: usize) {
        self.sent += len;
        if self.sent >= self.output.len() / 2 {
            self.output.drain(..std::mem::take(&mut self.sent));
        }
        while self.unsent().len() < OUTPUT_BYTES && !self.waiting.is_empty() {
            self.waiting.retain(|id, frames| {
                let (kind, payload) = frames.pop_front().expect("no queue is empty");
                encode(&mut self.output, kind, *id, &payload);
                !frames.is_empty()
            });
        }
        if self.output.is_empty() {
            self.output.shrink_to(2 * WINDOW_BYTES);
        }
    }

    /// Processes bytes from the connection, which may end inside a frame.
    ///
    /// # Errors
    /// The bytes are invalid. Earlier frames have taken effect; call [`Mux::fail`].
    pub fn receive(&mut self, bytes: &[u8], events: &mut Vec<Event>) -> Result<(), ProtocolError> {
        let mut input = std::mem::take(&mut self.input);
        let mut rest = bytes;
        if !input.is_empty() {
            input.extend_from_slice(bytes);
            rest = &input;
        }
        while let Some((frame, after)) = decode(rest)? {
            self.on_frame(&frame, events)?;
            rest = after;
        }
        self.input =
            if rest.len() == input.len() && !input.is_empty() { input } else { rest.to_vec() };
        Ok(())
    }

    fn on_frame(
        &mut self,
        frame: &Frame<'_>,
        events: &mut Vec<Event>,
    ) -> Result<(), ProtocolError> {
        let Frame { kind, id, payload } = *frame;
        let event = match (kind, self.streams.get_mut(&id)) {
            (Kind::Open, _) => self.on_open(id, payload)?,
            (Kind::Heartbeat, _) => {
                self.has_received_heartbeat = true;
                None
            }
            // The frame crossed this side's Close.
            (_, None) => None,
            (Kind::Data, Some(stream)) => {
                let left = stream.receive_credit.checked_sub(payload.len());
                stream.receive_credit = left.ok_or(ProtocolError("data exceeds the credit"))?;
                stream.input.extend(payload);
                stream.is_bulk |= payload.len() == PAYLOAD_BYTES_MAX;
                stream.token.map(Event::Readable)
            }
            (Kind::Credit, Some(stream)) => {
                let credit = payload.try_into().ok().map(|it| u32::from_le_bytes(it) as usize);
                let credit =
                    credit.filter(|&credit| credit <= WINDOW_BYTES_MAX - stream.send_credit);
                stream.send_credit += credit.ok_or(ProtocolError("invalid credit"))?;
                stream.token.map(Event::Writable)
            }
            (Kind::Mark, Some(stream)) => {
                stream.mark = Some(payload.to_vec());
                stream.token.map(Event::Marked)
            }
            (Kind::Finish, Some(stream)) => {
                stream.is_finished = true;
                stream.token.map(Event::Ended)
            }
            (Kind::Close, Some(stream)) => {
                stream.closed =
                    Some(String::from_utf8_lossy(payload).replace(char::is_control, " "));
                stream.token.map(Event::Ended)
            }
        };
        events.extend(event);
        Ok(())
    }

    fn on_open(&mut self, id: StreamId, header: &[u8]) -> Result<Option<Event>, ProtocolError> {
        if !self.accepts || id <= self.last_id {
            return Err(ProtocolError("unexpected stream id"));
        }
        self.last_id = id;
        if self.streams.len() >= STREAMS_MAX {
            encode(&mut self.output, Kind::Close, id, b"too many streams");
            return Ok(None);
        }
        self.streams.insert(id, Stream { send_credit: WINDOW_BYTES, ..Stream::default() });
        Ok(Some(Event::Opened(id, header.to_vec())))
    }
}

impl Stream {
    /// The part of the receive window that is neither buffered nor granted.
    fn free(&self) -> usize {
        WINDOW_BYTES + self.growth - self.receive_credit - self.input.len()
    }

    /// Adapts the window once the reader has caught up. Credit cannot be revoked, so a stream
    /// takes only a share of the budget, and returns it as it uses the credit for small messages.
    fn resize(&mut self, spare: &mut usize) {
        if !self.input.is_empty() {
            return;
        }
        let available = *spare + self.growth;
        if std::mem::take(&mut self.is_bulk) {
            self.growth = (available / 8).clamp(self.growth, WINDOW_BYTES_MAX - WINDOW_BYTES);
        } else if *spare < GROWTH_BYTES_MAX / 2 {
            self.growth = self.growth.saturating_sub(self.free());
        }
        *spare = available - self.growth;
    }

    /// Returns credit in large steps, so that small requests cost no extra frames.
    fn grant(&mut self, id: StreamId, output: &mut Vec<u8>) {
        let free = self.free();
        if free >= WINDOW_BYTES / 4 {
            self.receive_credit += free;
            encode(output, Kind::Credit, id, &(free as u32).to_le_bytes());
        }
    }
}
