//! A blocking RESP2 connection built on the `redis` crate's codec.
//!
//! It sends no handshake and never retries, because a history must record every request sent.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use redis::{Cmd, Parser, Value};

/// A local node accepts connections at once, unless it is paused, partitioned or dead.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The error codes that guarantee that the command had no effect.
pub(crate) const REFUSALS: [&str; 11] = [
    "NOQUORUM",
    "TRYAGAIN",
    "NOREPLICAS",
    "READONLY",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "MOVED",
    "EXECABORT",
    "CLUSTERDOWN",
    "NOTREADY",
];

/// A RESP2 reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    Status(String),
    Error(String),
    Number(i64),
    Text(Option<String>),
    Many(Vec<Reply>),
}

impl Reply {
    /// The text of a status or bulk string reply.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Reply::Status(text) => Some(text),
            Reply::Text(text) => text.as_deref(),
            _ => None,
        }
    }

    pub(crate) fn number(&self) -> Option<i64> {
        match self {
            Reply::Number(number) => Some(*number),
            _ => None,
        }
    }

    /// The elements of an array, or an empty slice for any other reply.
    pub(crate) fn elements(&self) -> &[Reply] {
        match self {
            Reply::Many(elements) => elements,
            _ => &[],
        }
    }
}

/// A connection to a node. It must not be reused after an I/O error.
pub(crate) struct Connection {
    stream: TcpStream,
    parser: Parser,
}

impl Connection {
    /// Connects to a port on loopback, with the given timeout for reads and writes.
    pub(crate) fn open(port: u16, timeout: Duration) -> io::Result<Connection> {
        Connection::open_at(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), timeout)
    }

    /// Like [`Connection::open`], for any address.
    pub(crate) fn open_at(address: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        Connection::new(TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?, timeout)
    }

    /// Wraps a connected socket.
    pub(crate) fn new(stream: TcpStream, timeout: Duration) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Connection { stream, parser: Parser::new() })
    }

    /// Sends one command and waits for its reply. An error reply is returned as `Ok`.
    pub(crate) fn call(&mut self, words: &[&str]) -> io::Result<Reply> {
        self.send(words)?;
        self.receive()
    }

    /// Sends one command.
    pub(crate) fn send(&mut self, words: &[&str]) -> io::Result<()> {
        self.stream.write_all(&Cmd::new().arg(words).get_packed_command())
    }

    /// Waits for one reply.
    pub(crate) fn receive(&mut self) -> io::Result<Reply> {
        to_reply(self.parser.parse_value(&self.stream).map_err(io::Error::other)?)
    }
}

fn to_reply(value: Value) -> io::Result<Reply> {
    Ok(match value {
        Value::Okay => Reply::Status("OK".into()),
        Value::SimpleString(text) => Reply::Status(text),
        Value::ServerError(error) => Reply::Error(match error.details() {
            Some(details) => format!("{} {details}", error.code()),
            None => error.code().into(),
        }),
        Value::Int(number) => Reply::Number(number),
        Value::Nil => Reply::Text(None),
        Value::BulkString(bytes) => Reply::Text(Some(String::from_utf8_lossy(&bytes).into())),
        Value::Array(all) => Reply::Many(all.into_iter().map(to_reply).collect::<Result<_, _>>()?),
        other => return Err(io::Error::other(format!("not RESP2: {other:?}"))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &str) -> io::Result<Reply> {
        to_reply(redis::parse_redis_value(bytes.as_bytes()).map_err(io::Error::other)?)
    }

    #[test]
    fn replies_of_all_kinds_are_read() {
        let nested = read("*3\r\n$2\r\nab\r\n*-1\r\n*1\r\n:-7\r\n").expect("well formed");
        let text = Reply::Text(Some("ab".into()));
        let expected = vec![text, Reply::Text(None), Reply::Many(vec![Reply::Number(-7)])];
        assert_eq!(nested, Reply::Many(expected));
        assert_eq!(read("-ERR no\r\n").ok(), Some(Reply::Error("ERR no".into())));
        assert_eq!(read("$-1\r\n").ok(), Some(Reply::Text(None)));
    }

    #[test]
    fn a_truncated_reply_is_an_error() {
        for broken in ["", "$5\r\nab", "*2\r\n:1\r\n", "?\r\n", "\u{e9}\r\n"] {
            assert!(read(broken).is_err(), "{broken:?}");
        }
    }
}
