//! A blocking session on a node, for readiness probes, feeds and the web console. It has a
//! forwarding link of its own, with one stream.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mio::net::{TcpStream, UnixStream};
use mio::{Events, Interest, Poll, Token};
use trefoil_clock::NodeId;
use trefoil_node::auth::{self, Trust};
use trefoil_node::event_loop::{Mailboxes, Message, Origin, PeerSocket, Purpose, StreamHeader};
use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_replica::single_leader::replication::FollowerRow;
use trefoil_transport::forward::{dial, dial_at};
use trefoil_transport::socket::Transport;
use trefoil_transport::{Connector, LinkKind, status, write_some};
use trefoil_wire::mux::{Mux, StreamId};
use trefoil_wire::resp::client::{Client, Value};

use crate::peers::look_up_peer_port;

const READ_BYTES: usize = 64 << 10;
/// Larger than any batch of invalidations.
const REPLY_BYTES_MAX: usize = 16 << 20;

static CONNECTOR: OnceLock<Connector> = OnceLock::new();
static MAILBOXES: OnceLock<Arc<Mailboxes>> = OnceLock::new();

/// Sets the peer credentials and the workers of this process's node, before it serves clients.
pub(crate) fn install(connector: &Connector, mailboxes: &Arc<Mailboxes>) {
    MAILBOXES.get_or_init(|| Arc::clone(mailboxes));
    CONNECTOR.get_or_init(|| connector.clone());
}

/// Whether this node can open sessions for a user without that user's password.
pub(crate) fn can_connect_as(node: &Node, user: &[u8]) -> bool {
    CONNECTOR.get().is_some_and(|connector| auth::can_log_in_as(node, user, connector.trust()))
}

/// An open session.
pub(crate) struct NodeClient {
    client: Client<ForwardedStream>,
    /// A longer reply is an error.
    pub(crate) reply_bytes_max: usize,
}

/// The only stream of a forwarding link, with blocking reads.
struct ForwardedStream {
    transport: Transport,
    poll: Poll,
    /// The longest wait for bytes from the socket.
    timeout: Duration,
    mux: Mux,
    stream: StreamId,
    /// Commands for which the stream has no credit yet.
    unsent: Vec<u8>,
    scratch: Vec<u8>,
    /// Bytes that were taken from `mux` but not read yet.
    unread: VecDeque<u8>,
}

impl NodeClient {
    /// Connects to a node that accepts forwarded commands. `timeout` applies to each operation.
    pub(crate) fn connect(node: &Node, to: NodeId, timeout: Duration) -> io::Result<NodeClient> {
        NodeClient::connect_as(node, &Login::default(), to, timeout)
    }

    /// Like [`NodeClient::connect`], for a user other than `default`.
    pub(crate) fn connect_as(
        node: &Node,
        login: &Login,
        to: NodeId,
        timeout: Duration,
    ) -> io::Result<NodeClient> {
        let connector = CONNECTOR.get().ok_or(ErrorKind::NotConnected)?;
        let transport = dial(connector, node, to, timeout).map_err(io::Error::other)?.transport;
        let credential = auth::credential(node, login, connector.trust());
        let purpose = Purpose::Commands;
        let header = StreamHeader { purpose, user: login.name().into(), credential, client: None };
        let mut client = NodeClient::open(transport, &header, timeout)?;
        client.call(&[b"HELLO", b"3"])?;
        Ok(client)
    }

    /// Opens a RESP2 session on the node `to`, in any role, for the commands that describe it.
    /// `address` is its peer address.
    pub(crate) fn inspect(
        node: &Node,
        login: &Login,
        (to, address): (&str, &str),
        timeout: Duration,
    ) -> io::Result<NodeClient> {
        let connector = CONNECTOR.get().ok_or(ErrorKind::NotConnected)?;
        let link = status::dial(connector, address, LinkKind::Forward).map_err(io::Error::other)?;
        if link.peer.node.to_string() != to {
            return Err(io::Error::other(format!("{address} belongs to another node")));
        }
        NodeClient::open(link.transport, &read_header(node, login, connector.trust()), timeout)
    }

    /// Opens a RESP2 session on a follower of this leader, which takes only reads.
    pub(crate) fn connect_to_follower(
        node: &Node,
        login: &Login,
        follower: &FollowerRow,
        timeout: Duration,
    ) -> io::Result<NodeClient> {
        let connector = CONNECTOR.get().ok_or(ErrorKind::NotConnected)?;
        let view = node.replica.control_plane.view();
        let (host, port) = match view.as_ref().and_then(|it| it.state.members.get(&follower.node)) {
            Some(member) => (member.addresses.peers.host(), member.addresses.peers.port()),
            // Under REPLICAOF, a leader knows only the client address.
            None => {
                let host = follower.ip.ok_or(ErrorKind::NotConnected)?.to_string();
                let port = look_up_peer_port(node, &host, follower.port);
                (host, port.map_err(io::Error::other)?)
            }
        };
        let link = dial_at(connector, (host, port), follower.node, timeout);
        let transport = link.map_err(io::Error::other)?.transport;
        NodeClient::open(transport, &read_header(node, login, connector.trust()), timeout)
    }

    /// Like [`NodeClient::inspect`], on this node, which may have no peer port.
    pub(crate) fn inspect_own(
        node: &Node,
        login: &Login,
        timeout: Duration,
    ) -> io::Result<NodeClient> {
        let mailboxes = MAILBOXES.get().ok_or(ErrorKind::NotConnected)?;
        let (own, served) = UnixStream::pair()?;
        let transport = |end| Transport::Plain(TcpStream::from(OwnedFd::from(end)));
        let trust = Trust::SameNode;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let node_id = node.replica.replication.identity().node;
        let origin = Origin { node: node_id, trust, peer: address, local: address };
        let socket = PeerSocket::new(transport(served));
        mailboxes.of(0).send(Message::Linked(socket, Box::new(origin)));
        NodeClient::open(transport(own), &read_header(node, login, trust), timeout)
    }

    fn open(
        mut transport: Transport,
        header: &StreamHeader,
        timeout: Duration,
    ) -> io::Result<NodeClient> {
        let poll = Poll::new()?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(transport.stream_mut(), Token(0), interest)?;
        let mut mux = Mux::dialer();
        let stream = ForwardedStream {
            transport,
            poll,
            timeout,
            stream: mux.open(&header.encode(), 0),
            mux,
            unsent: Vec::new(),
            scratch: vec![0; READ_BYTES],
            unread: VecDeque::new(),
        };
        let client = Client::new(stream, REPLY_BYTES_MAX);
        Ok(NodeClient { client, reply_bytes_max: REPLY_BYTES_MAX })
    }

    /// Sends a command and returns the next reply or push.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> io::Result<Value> {
        self.client.send(&[words])?;
        self.receive()
    }

    /// Returns the next reply or push. An error reply becomes an error. After
    /// [`ErrorKind::TimedOut`] the connection is still usable.
    pub(crate) fn receive(&mut self) -> io::Result<Value> {
        self.client.reply_bytes_max = self.reply_bytes_max;
        match self.client.receive()? {
            Value::Error(text) => Err(io::Error::other(text.escape_ascii().to_string())),
            value => Ok(value),
        }
    }
}

fn read_header(node: &Node, login: &Login, trust: Trust) -> StreamHeader {
    StreamHeader {
        purpose: Purpose::Reads,
        user: login.name().into(),
        credential: auth::credential(node, login, trust),
        client: None,
    }
}

impl Read for ForwardedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            match self.mux.take(self.stream) {
                Ok(bytes) if bytes.is_empty() => return Ok(0),
                Ok(bytes) => self.unread = bytes.into(),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.exchange()?,
                Err(error) => return Err(error),
            }
        }
        self.unread.read(buffer)
    }
}

impl Write for ForwardedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unsent.write(bytes)
    }

    /// Does not block. The next read sends the rest.
    fn flush(&mut self) -> io::Result<()> {
        self.send()
    }
}

impl ForwardedStream {
    fn send(&mut self) -> io::Result<()> {
        // If the stream is closed, reading it reports the reason.
        let queued = self.mux.write(self.stream, &self.unsent).unwrap_or(0);
        self.unsent.drain(..queued);
        self.mux.send(|bytes| write_some(&mut self.transport, bytes))
    }

    /// Sends what it can, and waits for bytes from the socket.
    fn exchange(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + self.timeout;
        loop {
            self.send()?;
            let waited = match self.transport.read(&mut self.scratch) {
                Ok(0) => Err(io::Error::other("the connection was closed")),
                Ok(len) => {
                    let received = self.mux.receive(&self.scratch[..len], &mut Vec::new());
                    return received.map_err(io::Error::other);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let left = deadline.checked_duration_since(Instant::now());
                    self.poll
                        .poll(&mut Events::with_capacity(1), Some(left.ok_or(ErrorKind::TimedOut)?))
                }
                Err(error) => Err(error),
            };
            if waited.as_ref().is_err_and(|error| error.kind() != ErrorKind::Interrupted) {
                return waited;
            }
        }
    }
}
