//! A blocking RESP3 connection to another node's client port, for readiness probes and
//! invalidation feeds. It uses the same address and handshake as forwarded commands do.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use trefoil_node::auth;
use trefoil_node::node::Node;
use trefoil_replica::regions::Home;
use trefoil_wire::resp::client::{Value, decode, encode_command};

use crate::node_link;

const READ_BYTES: usize = 64 << 10;
/// Larger than any batch of invalidations.
const REPLY_BYTES_MAX: usize = 16 << 20;

/// An open, authenticated connection.
pub(crate) struct NodeClient {
    stream: TcpStream,
    scratch: Vec<u8>,
    input: Vec<u8>,
    /// The bytes of `input` that were already decoded.
    consumed: usize,
}

impl NodeClient {
    /// Connects to a node that accepts forwarded commands. `timeout` applies to each operation.
    pub(crate) fn connect(node: &Node, to: &Home, timeout: Duration) -> io::Result<NodeClient> {
        let mut stream = Err(io::Error::other("the host name has no address"));
        for address in (to.host.as_str(), to.port).to_socket_addrs()? {
            stream = stream.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let mut stream = stream?;
        node_link::tune(&stream);
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let login = auth::node_login(node);
        let replies = 2 + usize::from(login.is_some());
        let mut handshake = login.unwrap_or_default();
        encode_command(&mut handshake, &[b"SESSION", b"LEADER", to.node.to_string().as_bytes()]);
        encode_command(&mut handshake, &[b"HELLO", b"3"]);
        stream.write_all(&handshake)?;
        let scratch = vec![0; READ_BYTES];
        let mut client = NodeClient { stream, scratch, input: Vec::new(), consumed: 0 };
        for _ in 0..replies {
            client.receive()?;
        }
        Ok(client)
    }

    /// Sends a command and returns the next reply or push.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> io::Result<Value> {
        let mut command = Vec::new();
        encode_command(&mut command, words);
        self.stream.write_all(&command)?;
        self.receive()
    }

    /// Returns the next reply or push. An error reply becomes an error. After
    /// [`ErrorKind::TimedOut`] the connection is still usable.
    pub(crate) fn receive(&mut self) -> io::Result<Value> {
        loop {
            let decoded = decode(&self.input[self.consumed..]).map_err(io::Error::other)?;
            if let Some((value, len)) = decoded {
                self.consumed += len;
                return match value {
                    Value::Error(text) => Err(io::Error::other(text.escape_ascii().to_string())),
                    value => Ok(value),
                };
            }
            self.input.drain(..std::mem::take(&mut self.consumed));
            if self.input.len() > REPLY_BYTES_MAX {
                return Err(io::Error::other("the reply is too long"));
            }
            match self.stream.read(&mut self.scratch) {
                Ok(0) => return Err(io::Error::other("the connection was closed")),
                Ok(len) => self.input.extend_from_slice(&self.scratch[..len]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(ErrorKind::TimedOut.into());
                }
                Err(error) => return Err(error),
            }
        }
    }
}
