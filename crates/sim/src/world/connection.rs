//! A client's connection to a node. It speaks RESP, as any Redis client does.

use std::io::ErrorKind;

use trefoil_wire::resp::client::{Value, decode, encode_command};

use super::{Host, Network, OUTSIDE, Service, Socket, Thread};

/// The end of a connection.
#[derive(Debug)]
pub(crate) struct Closed;

/// A connection whose events are reported under its owner's number.
pub(crate) struct Connection {
    pub(crate) host: Host,
    socket: Socket,
    input: Vec<u8>,
}

impl Connection {
    pub(crate) fn open(network: &Network, host: Host, owner: usize) -> Connection {
        let socket = network.connect(OUTSIDE, host, Service::Client);
        socket.watch(Thread::Main, owner);
        Connection { host, socket, input: Vec::new() }
    }

    /// Sends commands in one write. A failure shows when the replies are read.
    pub(crate) fn send(&self, commands: &[Vec<String>]) {
        let mut bytes = Vec::new();
        for words in commands {
            encode_command(&mut bytes, &words.iter().map(String::as_bytes).collect::<Vec<_>>());
        }
        _ = self.socket.write(&bytes);
    }

    /// The next reply, if it has arrived.
    ///
    /// # Panics
    /// If the node has sent malformed RESP or reports an internal error.
    pub(crate) fn receive(&mut self) -> Result<Option<Value>, Closed> {
        let mut room = [0; 4_096];
        let has_ended = loop {
            match self.socket.read(&mut room) {
                Ok(0) => break true,
                Ok(count) => self.input.extend_from_slice(&room[..count]),
                Err(error) => break error.kind() != ErrorKind::WouldBlock,
            }
        };
        match decode(&self.input).expect("a node sends valid RESP") {
            Some((reply, length)) => {
                assert_no_internal_error(self.host, &reply);
                self.input.drain(..length);
                Ok(Some(reply))
            }
            None if has_ended => Err(Closed),
            None => Ok(None),
        }
    }
}

fn assert_no_internal_error(host: Host, reply: &Value) {
    if let Value::Error(text) = reply {
        let text = String::from_utf8_lossy(text);
        assert!(!text.contains("internal error"), "n{host} answers: {text}");
    }
    for element in reply.as_elements().unwrap_or_default() {
        assert_no_internal_error(host, element);
    }
}

/// Splits a command line at its spaces.
pub(crate) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
