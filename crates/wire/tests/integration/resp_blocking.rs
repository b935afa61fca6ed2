//! Tests of the blocking RESP client, on a scripted stream.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};

use trefoil_wire::resp::client::{
    Client, ClientError, DEPTH_MAX, ReplyDecoder, ReplyError, Value, decode,
};

const NESTED: &[u8] =
    b"|1\r\n+ttl\r\n:5\r\n*4\r\n$4\r\na\r\nb\r\n%1\r\n+key\r\n*0\r\n$-1\r\n$0\r\n\r\n";

/// Returns one piece for each read, and then the end of the stream. An empty piece is a timeout.
struct Script {
    pieces: VecDeque<Vec<u8>>,
    written: Vec<u8>,
}

impl Read for Script {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.pieces.pop_front() {
            None => Ok(0),
            Some(piece) if piece.is_empty() => Err(ErrorKind::TimedOut.into()),
            Some(piece) => piece.as_slice().read(buffer),
        }
    }
}

impl Write for Script {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.written.write(&bytes[..bytes.len().min(3)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn client<'p>(pieces: impl IntoIterator<Item = &'p [u8]>) -> Client<Script> {
    let pieces = pieces.into_iter().map(<[u8]>::to_vec).collect();
    Client::new(Script { pieces, written: Vec::new() }, 4_096)
}

#[test]
fn replies_do_not_depend_on_how_reads_are_split() {
    let (expected, _) = decode(NESTED).unwrap().unwrap();
    let input = NESTED.repeat(2);
    for len in 1..=input.len() {
        let mut client = client(input.chunks(len));
        assert_eq!(client.receive().unwrap(), expected, "pieces of {len}");
        assert_eq!(client.receive().unwrap(), expected, "pieces of {len}");
    }
}

#[test]
fn a_pipeline_returns_replies_errors_and_pushes_in_order() {
    let mut client = client([&b"-ERR no\r\n>1\r\n:1\r\n:2\r\n"[..]]);
    client.reply_bytes_max = 10;
    client.send(&[&[b"A"], &[b"B"]]).unwrap();
    assert_eq!(client.stream_mut().written, b"*1\r\n$1\r\nA\r\n*1\r\n$1\r\nB\r\n");
    assert_eq!(client.receive().unwrap(), Value::Error(b"ERR no".to_vec()));
    assert_eq!(client.receive().unwrap(), Value::Push(vec![Value::Integer(1)]));
    assert_eq!(client.receive().unwrap(), Value::Integer(2));
}

#[test]
fn a_reply_is_resumed_after_a_timeout() {
    let mut client = client([&b"$2\r\na"[..], b"", b"b\r\n"]);
    let error = io::Error::from(client.call(&[b"GET", b"k"]).unwrap_err());
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    assert_eq!(client.receive().unwrap(), Value::bulk("ab"));
}

#[test]
fn end_of_stream_inside_a_reply_is_an_error() {
    for end in 0..NESTED.len() {
        let result = client(NESTED[..end].chunks(5)).receive();
        assert!(matches!(result, Err(ClientError::Closed)), "{end}: {result:?}");
    }
}

#[test]
fn an_oversized_reply_is_rejected_before_it_is_read_in_full() {
    for head in ["+", "$999999\r\n+", "*999999\r\n+"] {
        let input = head.to_owned() + &"x".repeat(10_000);
        let mut client = client(input.as_bytes().chunks(100));
        assert!(matches!(client.receive(), Err(ClientError::TooLong)), "{head}");
        assert!(client.stream_mut().pieces.len() > 50, "{head}");
    }
}

#[test]
fn malformed_replies_are_rejected() {
    let deep = "*1\r\n".repeat(DEPTH_MAX + 1) + ":1\r\n";
    for (input, expected) in [
        ("HTTP", ReplyError::UnknownType(b'H')),
        ("*2\r\n:1\r\n?", ReplyError::UnknownType(b'?')),
        ("$-2\r\n", ReplyError::InvalidLength),
        ("+OK\rx", ReplyError::MissingLineEnd),
        (":1x\r\n", ReplyError::InvalidNumber),
        (deep.as_str(), ReplyError::TooDeep),
    ] {
        let result = client(input.as_bytes().chunks(1)).receive();
        assert!(matches!(result, Err(ClientError::Invalid(it)) if it == expected), "{result:?}");
    }
}

/// The test overwrites bytes that the decoder has seen with invalid ones, which a decoder that
/// takes quadratic time would read again.
#[test]
fn an_incomplete_reply_is_not_scanned_again() {
    let mut decoder = ReplyDecoder::default();
    assert_eq!(decoder.decode(b"*3\r\n:1\r\n+abcd"), Ok(None));
    assert_eq!(decoder.decode(b"????????+a\rcdef"), Ok(None));
    assert_eq!(decoder.decode(b"????????+abcdef\r\n:"), Ok(None));
}
