//! A slot's connection to this node. Its commands are routed and committed like a client's.

use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use trefoil_replica::feed::change_slots::Target;
use trefoil_store::internal_keys::checkpoint_key;
use trefoil_store::stream::StreamId;
use trefoil_wire::resp::Limits;
use trefoil_wire::resp::client::{Client, Value, encode_command};

use super::{FeedHost, Poll, SlotSocket, Wait, uses_quorums};
use crate::node::Node;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Far above the longest reply, which is a checkpoint.
const REPLY_BYTES_MAX: usize = Limits::BULK_LEN_MAX as usize;
/// No checkpoint has this version, so a write that expects it only reads.
pub(super) const NO_VERSION: &[u8] = b"?";
/// The code of the error for a batch that exceeds the [`RequestLimits`].
pub(super) const TOO_BIG: &str = "TOOBIG";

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

/// It connects on demand, and has one command at a time: a `send` method queues it, and a `poll`
/// method is repeated until it has ended. An error is the text of an error reply or of a failed
/// connection.
pub(super) struct SlotClient {
    node: Arc<Node>,
    id: u64,
    target: Target,
    socket: Option<Client<Box<dyn SlotSocket>>>,
    /// The command that sets up a new connection. It is answered before `command` is sent.
    handshake: Option<Exchange>,
    command: Exchange,
}

/// A command that has no reply yet.
#[derive(Default)]
struct Exchange {
    request: Vec<u8>,
    sent_bytes: usize,
    /// Set by the first poll.
    deadline: Option<Duration>,
}

impl SlotClient {
    pub(super) fn new(node: Arc<Node>, id: u64, target: Target) -> SlotClient {
        SlotClient { node, id, target, socket: None, handshake: None, command: Exchange::default() }
    }

    /// Asks for the stored checkpoint.
    pub(super) fn send_load(&mut self) -> Result<(), String> {
        self.send_append(NO_VERSION, NO_VERSION, &[])
    }

    /// Deletes the checkpoint's key.
    pub(super) fn send_delete(&mut self) -> Result<(), String> {
        // The connection may belong to a deleted user.
        self.socket = None;
        self.send_append(b"", b"", &[])
    }

    /// Adds entries and stores a checkpoint, if the stored one has the expected version.
    pub(super) fn send_append(
        &mut self,
        expected: &[u8],
        checkpoint: &[u8],
        entries: &[Vec<u8>],
    ) -> Result<(), String> {
        let Target { key, len_max, .. } = &self.target;
        let (beside, len_max) = (checkpoint_key(key, self.id), len_max.to_string());
        let mut words: Vec<&[u8]> =
            vec![b"CHANGES.APPEND", key, &beside, expected, checkpoint, len_max.as_bytes()];
        words.extend(entries.iter().map(Vec::as_slice));
        RequestLimits::of(&self.node).check(&words)?;
        self.command = Exchange::new(&words);
        Ok(())
    }

    pub(super) fn send(&mut self, words: &[&[u8]]) {
        self.command = Exchange::new(words);
    }

    /// Like [`SlotClient::poll`], after a load or an append.
    pub(super) fn poll_append(
        &mut self,
        host: &mut dyn FeedHost,
    ) -> Result<Poll<Appended>, String> {
        let parse_id = |id: &Value| {
            let (ms, seq) = str::from_utf8(id.as_bytes()?).ok()?.split_once('-')?;
            Some(StreamId { ms: ms.parse().ok()?, seq: seq.parse().ok()? })
        };
        match self.poll(host)? {
            Poll::Pending(wait) => Ok(Poll::Pending(wait)),
            Poll::Ready(Value::Bulk(stored)) => Ok(Poll::Ready(Appended::Differs(stored))),
            Poll::Ready(reply) => {
                let id = reply.as_elements().and_then(<[Value]>::first).and_then(parse_id);
                let id = id.ok_or_else(|| format!("unexpected reply {reply:?}"))?;
                Ok(Poll::Ready(Appended::Done(id)))
            }
        }
    }

    /// Sends what is left of the command, and returns its reply if that has arrived.
    pub(super) fn poll(&mut self, host: &mut dyn FeedHost) -> Result<Poll<Value>, String> {
        let result = self.transfer(host);
        if !matches!(result, Ok(Poll::Pending(_))) {
            self.command = Exchange::default();
        }
        match result.map_err(|error| format!("the slot's connection failed: {error}"))? {
            Poll::Ready(Value::Error(text)) => Err(String::from_utf8_lossy(&text).into_owned()),
            poll => Ok(poll),
        }
    }

    /// An error closes the connection, so that a late reply cannot be taken for the next one.
    fn transfer(&mut self, host: &mut dyn FeedHost) -> io::Result<Poll<Value>> {
        let mut socket = match self.socket.take() {
            Some(socket) => socket,
            None => {
                self.handshake =
                    uses_quorums(&self.node).then(|| Exchange::new(&[b"CONSISTENCY", b"QUORUM"]));
                Client::new(host.connect(self.id, &self.target)?, REPLY_BYTES_MAX)
            }
        };
        let poll = match self.handshake.as_mut().map(|it| it.poll(&mut socket, host)).transpose()? {
            Some(Poll::Pending(wait)) => Poll::Pending(wait),
            Some(Poll::Ready(Value::Error(text))) => {
                return Err(io::Error::other(text.escape_ascii().to_string()));
            }
            Some(Poll::Ready(_)) | None => {
                self.handshake = None;
                self.command.poll(&mut socket, host)?
            }
        };
        self.socket = Some(socket);
        Ok(poll)
    }
}

impl Exchange {
    fn new(words: &[&[u8]]) -> Exchange {
        let mut request = Vec::new();
        encode_command(&mut request, words);
        Exchange { request, ..Exchange::default() }
    }

    /// Gives up after [`TIMEOUT`], or when the node stops.
    fn poll(
        &mut self,
        socket: &mut Client<Box<dyn SlotSocket>>,
        host: &dyn FeedHost,
    ) -> io::Result<Poll<Value>> {
        let deadline = *self.deadline.get_or_insert_with(|| host.now() + TIMEOUT);
        match self.write(socket).and_then(|()| Ok(socket.receive()?)) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                match host.is_stopping() || host.now() >= deadline {
                    true => Err(ErrorKind::TimedOut.into()),
                    false => Ok(Poll::Pending(Wait::Socket(deadline))),
                }
            }
            result => result.map(Poll::Ready),
        }
    }

    fn write(&mut self, socket: &mut Client<Box<dyn SlotSocket>>) -> io::Result<()> {
        while self.sent_bytes < self.request.len() {
            match socket.stream_mut().write(&self.request[self.sent_bytes..])? {
                0 => return Err(ErrorKind::WriteZero.into()),
                count => self.sent_bytes += count,
            }
        }
        // A batch can be large, and the node now has its own copy.
        self.request = Vec::new();
        Ok(())
    }
}
