//! Queries the nodes of a local cluster over the client protocol.
//!
//! Each query uses a new connection, so a node that hangs or restarts does not affect the next one.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use trefoil_config::settings::PresentationSettings;
use trefoil_wire::resp::client::{Client, Value};

/// A local node that has not replied within this time is considered busy.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Far above the replies to ROLE, INFO and CLUSTER REBALANCE STATUS.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// How to reach a node.
#[derive(Clone, Copy)]
pub(super) struct Endpoint<'a> {
    pub(super) port: u16,
    /// The default user's password.
    pub(super) password: Option<&'a [u8]>,
}

/// A node's own view of its role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// The node accepts writes. `end` is the last position of its log.
    Leads { end: i64 },
    /// The node follows the leader whose client port is `port`.
    Follows { port: i64, state: String, applied: i64 },
}

/// Asks a node for its role. The error says why the node cannot answer yet.
pub(super) fn role(node: Endpoint<'_>) -> Result<Role> {
    let reply = call(node, &["ROLE"])?;
    match read_role(&reply) {
        Some(role) => Ok(role),
        None => bail!("the answer to ROLE was {reply:?}"),
    }
}

/// Reads a key to check that the node serves reads. The error says why it does not, for example
/// because it lacks a quorum.
pub(super) fn read(node: Endpoint<'_>) -> Result<()> {
    call(node, &["EXISTS", "greeting"]).map(drop)
}

/// The address of a node's web console, with its access token.
pub(super) fn console(node: Endpoint<'_>) -> Option<String> {
    trefoil_status::record::text(&call(node, &["INSPECT", "CONSOLE"]).ok()?)
}

/// A node's shard. `None` until it has received the slot map.
pub(super) fn shard(node: Endpoint<'_>) -> Option<u32> {
    let reply = call(node, &["INFO", "cluster"]).ok()?;
    let text = String::from_utf8_lossy(reply.as_bytes()?);
    text.lines().find_map(|line| line.strip_prefix("cluster_shard:")?.parse().ok())
}

/// Whether a node has a slot map in which no slot is left to move.
pub(super) fn is_balanced(node: Endpoint<'_>) -> bool {
    let Ok(reply) = call(node, &["CLUSTER", "REBALANCE", "STATUS"]) else { return false };
    let (fields, _) = reply.as_elements().unwrap_or_default().as_chunks::<2>();
    let number = |name: &str| {
        let [_, value] = fields.iter().find(|[key, _]| key.as_bytes() == Some(name.as_bytes()))?;
        value.as_integer()
    };
    ["sharded", "running", "slots-left"].map(number) == [Some(1), Some(0), Some(0)]
}

/// Sends one command and returns the reply. An error reply is returned as an error.
fn call(node: Endpoint<'_>, words: &[&str]) -> Result<Value> {
    let deadline = Instant::now() + REPLY_TIMEOUT;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, node.port));
    let socket = TcpStream::connect_timeout(&address, REPLY_TIMEOUT)?;
    let mut client = Client::new(DeadlineSocket { socket, deadline }, REPLY_BYTES_MAX);
    if let Some(password) = node.password {
        client.send(&[&[b"AUTH".as_slice(), password]])?;
        // If the node needs another login, it refuses the command too.
        client.receive()?;
    }
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    client.send(&[&PresentationSettings::REVEAL_ROLE.map(str::as_bytes), &words])?;
    // Only the second reply matters.
    client.receive()?;
    match client.receive()? {
        Value::Error(text) => bail!("{}", String::from_utf8_lossy(&text)),
        value => Ok(value),
    }
}

/// A socket whose reads share one deadline.
struct DeadlineSocket {
    socket: TcpStream,
    deadline: Instant,
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.socket.set_read_timeout(Some(left))?;
        self.socket.read(buffer)
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

fn read_role(reply: &Value) -> Option<Role> {
    let elements = reply.as_elements()?;
    let text = |at: usize| {
        let bytes = elements.get(at)?.as_bytes()?;
        Some(String::from_utf8_lossy(bytes).into_owned())
    };
    let number = |at: usize| elements.get(at)?.as_integer();
    match text(0)?.as_str() {
        "master" => Some(Role::Leads { end: number(1)? }),
        "slave" => Some(Role::Follows { port: number(2)?, state: text(3)?, applied: number(4)? }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn both_shapes_of_a_role_are_read() {
        let leads =
            Value::Array(vec![Value::bulk("master"), Value::Integer(7), Value::Array(vec![])]);
        assert_eq!(read_role(&leads), Some(Role::Leads { end: 7 }));
        let follows = Value::Array(vec![
            Value::bulk("slave"),
            Value::bulk("127.0.0.1"),
            Value::Integer(6379),
            Value::bulk("connected"),
            Value::Integer(5),
        ]);
        let state = "connected".to_owned();
        assert_eq!(read_role(&follows), Some(Role::Follows { port: 6379, state, applied: 5 }));
        assert_eq!(read_role(&Value::Null), None);
    }

    #[test]
    fn error_replies_and_closed_connections_are_reported() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let node = Endpoint { port, password: None };
        let server = std::thread::spawn(move || {
            for answer in ["+OK\r\n-LOADING the data is being read\r\n", "+OK\r\n*1\r\n"] {
                let (mut stream, _) = listener.accept().expect("a client connects");
                let mut request = [0; 1_024];
                let _ = stream.read(&mut request).expect("a request");
                stream.write_all(answer.as_bytes()).expect("a reply");
            }
        });
        let error = role(node).expect_err("it is loading").to_string();
        assert!(error.contains("LOADING"), "{error}");
        assert!(role(node).expect_err("cut off").to_string().contains("closed"));
        server.join().expect("the server is done");
    }
}
