//! Assembles WebSocket frames into messages, and writes frames (RFC 6455).
//!
//! tungstenite reads and writes the headers. Its connection type is not used, because that keeps
//! buffers for idle connections and allocates whatever length a header announces.

use std::io::Cursor;

use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

use crate::close::Close;

const CONTROL_BYTES_MAX: usize = 125;

/// A frame that a client has sent.
#[derive(PartialEq, Eq, Debug)]
pub enum Frame {
    /// A whole binary message.
    Message(Vec<u8>),
    /// A ping, whose payload must be sent back.
    Ping(Vec<u8>),
    /// A pong, or a part of a message.
    Other,
    /// The client is closing the connection.
    Close,
}

/// The received bytes of a connection that have not been handled.
#[derive(Default)]
pub struct Reader {
    input: Vec<u8>,
    consumed: usize,
    /// The start of a fragmented message.
    fragments: Option<Vec<u8>>,
}

impl Reader {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.drain(..std::mem::take(&mut self.consumed));
        self.input.extend_from_slice(bytes);
    }

    /// The bytes that have not been consumed.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.input[self.consumed..]
    }

    pub(crate) fn memory(&self) -> usize {
        self.input.capacity() + self.fragments.as_ref().map_or(0, Vec::capacity)
    }

    pub(crate) fn consume(&mut self, len: usize) {
        self.consumed += len;
        if self.consumed == self.input.len() {
            (self.input, self.consumed) = (Vec::new(), 0);
        }
    }

    /// Takes the next frame, if it has arrived whole.
    ///
    /// # Errors
    /// The frame breaks the protocol, or its message would be longer than `len_max`.
    pub fn next_frame(&mut self, len_max: usize) -> Result<Option<Frame>, Close> {
        let invalid = |reason| Close::new(Close::PROTOCOL, reason);
        let mut cursor = Cursor::new(self.unread());
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| invalid("unknown opcode"))?;
        let Some((header, len)) = parsed else { return Ok(None) };
        let start = cursor.position() as usize;
        let mask = header.mask.ok_or_else(|| invalid("a client must mask its frames"))?;
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.check(&header, len, len_max)?;
        let Some(masked) = self.unread()[start..].get(..len) else { return Ok(None) };
        let payload = masked.iter().enumerate().map(|(at, byte)| byte ^ mask[at % 4]).collect();
        self.consume(start + len);
        Ok(Some(match header.opcode {
            OpCode::Control(Control::Ping) => Frame::Ping(payload),
            OpCode::Control(Control::Close) => Frame::Close,
            OpCode::Control(_) => Frame::Other,
            OpCode::Data(_) => self.assemble(payload, header.is_final),
        }))
    }

    fn check(&self, header: &FrameHeader, len: usize, len_max: usize) -> Result<(), Close> {
        let before = self.fragments.as_ref().map(Vec::len);
        let fault = match (header.opcode, before) {
            _ if header.rsv1 || header.rsv2 || header.rsv3 => "no extension was negotiated",
            (OpCode::Control(_), _) if header.is_final && len <= CONTROL_BYTES_MAX => return Ok(()),
            (OpCode::Control(_), _) => "a control frame must be short and whole",
            (OpCode::Data(Data::Text), _) => {
                return Err(Close::new(Close::INVALID, "Yjs messages are binary, not text"));
            }
            (OpCode::Data(Data::Binary), None) | (OpCode::Data(Data::Continue), Some(_)) => {
                if len.saturating_add(before.unwrap_or(0)) <= len_max {
                    return Ok(());
                }
                let reason = format!("a message may have at most {len_max} bytes");
                return Err(Close::new(Close::TOO_LARGE, reason));
            }
            (OpCode::Data(_), _) => "the fragments of a message are out of order",
        };
        Err(Close::new(Close::PROTOCOL, fault))
    }

    fn assemble(&mut self, payload: Vec<u8>, is_final: bool) -> Frame {
        let message = match self.fragments.take() {
            None => payload,
            Some(mut start) => {
                start.extend_from_slice(&payload);
                start
            }
        };
        if is_final {
            return Frame::Message(message);
        }
        self.fragments = Some(message);
        Frame::Other
    }
}

/// Appends a binary message that consists of `parts`.
pub(crate) fn write_message(out: &mut Vec<u8>, parts: &[&[u8]]) {
    write(out, OpCode::Data(Data::Binary), parts);
}

pub(crate) fn write_ping(out: &mut Vec<u8>) {
    write(out, OpCode::Control(Control::Ping), &[]);
}

pub(crate) fn write_pong(out: &mut Vec<u8>, payload: &[u8]) {
    write(out, OpCode::Control(Control::Pong), &[payload]);
}

pub(crate) fn write_close(out: &mut Vec<u8>, close: &Close) {
    let reason = &close.reason[..close.reason.floor_char_boundary(CONTROL_BYTES_MAX - 2)];
    write(out, OpCode::Control(Control::Close), &[&close.code.to_be_bytes(), reason.as_bytes()]);
}

fn write(out: &mut Vec<u8>, opcode: OpCode, parts: &[&[u8]]) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let header = FrameHeader { opcode, ..FrameHeader::default() };
    header.format(len as u64, out).expect("a vector takes any bytes");
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn masked(opcode: OpCode, is_final: bool, payload: &[u8]) -> Vec<u8> {
        let (mask, mut out) = ([7, 0, 255, 16], Vec::new());
        let header = FrameHeader { opcode, is_final, mask: Some(mask), ..FrameHeader::default() };
        header.format(payload.len() as u64, &mut out).expect("written");
        out.extend(payload.iter().enumerate().map(|(at, byte)| byte ^ mask[at % 4]));
        out
    }

    fn code_of(bytes: &[u8]) -> Option<u16> {
        let mut reader = Reader::default();
        reader.push(bytes);
        let mut frames = std::iter::from_fn(|| reader.next_frame(100).transpose());
        frames.find_map(Result::err).map(|close| close.code)
    }

    #[test]
    fn bad_frames_are_refused_from_their_header() {
        let data = |kind, is_final, len| masked(OpCode::Data(kind), is_final, &vec![0; len]);
        assert_eq!(code_of(&data(Data::Binary, true, 100)), None);
        assert_eq!(code_of(&data(Data::Binary, true, 101)[..6]), Some(Close::TOO_LARGE));
        let halves = [data(Data::Binary, false, 60), data(Data::Continue, true, 41)].concat();
        assert_eq!(code_of(&halves), Some(Close::TOO_LARGE));
        assert_eq!(code_of(&data(Data::Text, true, 1)), Some(Close::INVALID));
        assert_eq!(code_of(&data(Data::Continue, true, 1)), Some(Close::PROTOCOL));
        assert_eq!(code_of(&data(Data::Binary, false, 1).repeat(2)), Some(Close::PROTOCOL));
        assert_eq!(code_of(&[0x82, 0]), Some(Close::PROTOCOL));
        let long_ping = masked(OpCode::Control(Control::Ping), true, &[0; 126]);
        assert_eq!(code_of(&long_ping), Some(Close::PROTOCOL));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: proptest::test_runner::RngSeed::Fixed(47),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_message_survives_any_fragmentation(
            message in prop::collection::vec(any::<u8>(), 1..600),
            fragment_len in 1..300usize,
            read_len in 1..50usize,
        ) {
            let (mut bytes, count) = (Vec::new(), message.len().div_ceil(fragment_len));
            for (at, part) in message.chunks(fragment_len).enumerate() {
                let kind = if at == 0 { Data::Binary } else { Data::Continue };
                bytes.extend(masked(OpCode::Control(Control::Pong), true, b"x"));
                bytes.extend(masked(OpCode::Data(kind), at + 1 == count, part));
            }
            let (mut reader, mut frames) = (Reader::default(), Vec::new());
            for piece in bytes.chunks(read_len) {
                reader.push(piece);
                frames.extend(std::iter::from_fn(|| reader.next_frame(600).expect("valid")));
            }
            frames.retain(|frame| *frame != Frame::Other);
            prop_assert_eq!(frames, [Frame::Message(message)]);
            prop_assert_eq!(reader.input.capacity(), 0);
        }
    }
}
