//! A slot's blocking connection to this node. Its commands are routed and committed like a
//! client's.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use trefoil_node::event_loop::{Mailboxes, Message};
use trefoil_node::node::Node;
use trefoil_replica::change_slots::Target;
use trefoil_replica::changes::FeedError;
use trefoil_store::internal_keys::checkpoint_key;
use trefoil_store::stream::StreamId;
use trefoil_transport::socket::Transport;
use trefoil_wire::resp::Limits;
use trefoil_wire::resp::client::{Client, Value};

use super::owner::uses_quorums;
use crate::node_client::can_connect_as;

/// A waiting call checks this often whether the node is stopping.
const POLL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(30);
/// Far above the longest reply, which is a checkpoint.
const REPLY_BYTES_MAX: usize = Limits::BULK_LEN_MAX as usize;
/// No checkpoint has this version, so a write that expects it only reads.
const NO_VERSION: &[u8] = b"?";
/// The code of the error for a batch that exceeds the [`RequestLimits`].
pub(super) const TOO_BIG: &str = "TOOBIG";

static MAILBOXES: OnceLock<Arc<Mailboxes>> = OnceLock::new();

/// The result of CHANGES.APPEND.
pub(super) enum Appended {
    /// The write is committed, and this is the stream's last id.
    Done(StreamId),
    /// Nothing was written, because this is the stored checkpoint. It is empty if there is none.
    Differs(Vec<u8>),
}

/// The node closes a connection whose request exceeds one of these sizes in bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestLimits {
    pub(super) command: u64,
    argument: u64,
}

impl RequestLimits {
    pub(super) fn of(node: &Node) -> RequestLimits {
        RequestLimits {
            command: node.replica.settings.client_query_buffer_limit.load(Relaxed),
            argument: node.replica.settings.proto_max_bulk_len.load(Relaxed),
        }
    }

    fn check(self, words: &[&[u8]]) -> Result<(), String> {
        // In RESP, a length is a line of a type byte, its digits and CRLF.
        let line = |len: u64| u64::from(len.checked_ilog10().unwrap_or(0)) + 4;
        let lens = words.iter().map(|word| word.len() as u64);
        let longest = lens.clone().max().unwrap_or(0);
        let total = line(words.len() as u64) + lens.map(|len| line(len) + len + 2).sum::<u64>();
        let sizes = [
            ("client-query-buffer-limit", total, self.command),
            ("proto-max-bulk-len", longest, self.argument),
        ];
        match sizes.into_iter().find(|(_, size, limit)| size > limit) {
            Some((name, size, limit)) => Err(format!(
                "{TOO_BIG} the next batch needs {size} bytes, but {name} is {limit}; raise it on \
                 every node"
            )),
            None => Ok(()),
        }
    }
}

/// It connects on demand. An error is the text of an error reply or of a failed connection.
pub(super) struct SlotClient<'c> {
    node: &'c Node,
    id: u64,
    target: &'c Target,
    is_stopping: &'c AtomicBool,
    socket: Option<Client<SlotSocket<'c>>>,
}

/// Sets the workers that serve these connections, before the node serves clients.
pub(crate) fn install_mailboxes(mailboxes: &Arc<Mailboxes>) {
    MAILBOXES.get_or_init(|| Arc::clone(mailboxes));
}

/// Fails unless the key of a new slot is a stream or does not exist, and the slot can log in to
/// the other nodes that it needs.
pub(in crate::changes) fn check_stream(node: &Node, target: &Target) -> Result<(), FeedError> {
    let needs_peers = node.replica.sharding.table().is_some() || uses_quorums(node);
    if needs_peers && !can_connect_as(node, &target.user) {
        return Err(FeedError::Invalid(format!(
            "a slot with INTO cannot log in to other nodes as user {} from aclfile; set \
             peer-secret or peer TLS on every node, or use a user created with ACL SETUSER",
            target.user.escape_ascii()
        )));
    }
    match SlotClient::new(node, 0, target, &AtomicBool::new(false)).load() {
        Err(error) if error.starts_with("WRONGTYPE") => Err(FeedError::NotStream),
        // With `follower-writes moved`, a node cannot look at keys that it does not store.
        Err(error) if !error.starts_with("MOVED") => {
            Err(FeedError::Unavailable(format!("cannot write to the stream now: {error}")))
        }
        _ => Ok(()),
    }
}

impl<'c> SlotClient<'c> {
    pub(super) fn new(
        node: &'c Node,
        id: u64,
        target: &'c Target,
        is_stopping: &'c AtomicBool,
    ) -> SlotClient<'c> {
        SlotClient { node, id, target, is_stopping, socket: None }
    }

    /// Returns the stored checkpoint, which is empty if there is none.
    pub(super) fn load(&mut self) -> Result<Vec<u8>, String> {
        match self.append(NO_VERSION, NO_VERSION, &[])? {
            Appended::Differs(stored) => Ok(stored),
            Appended::Done(_) => Ok(NO_VERSION.into()),
        }
    }

    /// Adds entries and stores a checkpoint, if the stored one has the expected version.
    pub(super) fn append(
        &mut self,
        expected: &[u8],
        checkpoint: &[u8],
        entries: &[Vec<u8>],
    ) -> Result<Appended, String> {
        let parse_id = |id: &Value| {
            let (ms, seq) = str::from_utf8(id.as_bytes()?).ok()?.split_once('-')?;
            Some(StreamId { ms: ms.parse().ok()?, seq: seq.parse().ok()? })
        };
        match self.call_append(expected, checkpoint, entries)? {
            Value::Bulk(stored) => Ok(Appended::Differs(stored)),
            reply => {
                let id = reply.as_elements().and_then(<[Value]>::first).and_then(parse_id);
                id.map(Appended::Done).ok_or_else(|| format!("unexpected reply {reply:?}"))
            }
        }
    }

    /// Deletes the checkpoint's key.
    pub(super) fn delete_checkpoint(&mut self) -> Result<(), String> {
        // The connection may belong to a deleted user.
        self.socket = None;
        self.call_append(b"", b"", &[]).map(drop)
    }

    fn call_append(
        &mut self,
        expected: &[u8],
        checkpoint: &[u8],
        entries: &[Vec<u8>],
    ) -> Result<Value, String> {
        let Target { key, len_max, .. } = self.target;
        let (beside, len_max) = (checkpoint_key(key, self.id), len_max.to_string());
        let mut words: Vec<&[u8]> =
            vec![b"CHANGES.APPEND", key, &beside, expected, checkpoint, len_max.as_bytes()];
        words.extend(entries.iter().map(Vec::as_slice));
        RequestLimits::of(self.node).check(&words)?;
        self.call(&words)
    }

    /// Sends a command and waits for its reply.
    pub(super) fn call(&mut self, words: &[&[u8]]) -> Result<Value, String> {
        let failed = |error| format!("the slot's connection failed: {error}");
        let mut socket = self.socket.take().map_or_else(|| self.connect(), Ok).map_err(failed)?;
        let reply = exchange(&mut socket, words).map_err(failed)?;
        self.socket = Some(socket);
        match reply {
            Value::Error(text) => Err(String::from_utf8_lossy(&text).into_owned()),
            reply => Ok(reply),
        }
    }

    fn connect(&self) -> io::Result<Client<SlotSocket<'c>>> {
        let mailboxes = MAILBOXES.get().ok_or(ErrorKind::NotConnected)?;
        let (socket, served) = UnixStream::pair()?;
        socket.set_read_timeout(Some(POLL))?;
        socket.set_write_timeout(Some(POLL))?;
        served.set_nonblocking(true)?;
        let served = Box::new(Transport::Plain(TcpStream::from_std(OwnedFd::from(served).into())));
        let message = Message::SlotConnected(served, self.id, Box::new(self.target.clone()));
        mailboxes.of(self.id as usize % self.node.replica.workers).send(message);
        let socket = SlotSocket { socket, is_stopping: self.is_stopping, begun: Instant::now() };
        let mut socket = Client::new(socket, REPLY_BYTES_MAX);
        if uses_quorums(self.node)
            && let Value::Error(text) = exchange(&mut socket, &[b"CONSISTENCY", b"QUORUM"])?
        {
            return Err(io::Error::other(text.escape_ascii().to_string()));
        }
        Ok(socket)
    }
}

/// Sends a command and waits up to [`TIMEOUT`] for its reply.
fn exchange(client: &mut Client<SlotSocket<'_>>, words: &[&[u8]]) -> io::Result<Value> {
    client.stream_mut().begun = Instant::now();
    Ok(client.call(words)?)
}

/// A socket that stops waiting when the command times out or the node stops.
struct SlotSocket<'c> {
    socket: UnixStream,
    is_stopping: &'c AtomicBool,
    /// When the current command started.
    begun: Instant,
}

impl SlotSocket<'_> {
    fn retry(
        &mut self,
        mut transfer: impl FnMut(&mut UnixStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            let result = transfer(&mut self.socket);
            let kind = result.as_ref().map_err(io::Error::kind);
            if !matches!(kind, Err(ErrorKind::WouldBlock | ErrorKind::Interrupted)) {
                return result;
            }
            if self.is_stopping.load(Relaxed) || self.begun.elapsed() >= TIMEOUT {
                return Err(ErrorKind::TimedOut.into());
            }
        }
    }
}

impl Read for SlotSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(|socket| socket.read(buffer))
    }
}

impl Write for SlotSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.retry(|socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
