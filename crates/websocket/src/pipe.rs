//! An in-memory RESP connection from a hub to the event loop on the same thread.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_node::editor_login::EditorLogin;
use trefoil_node::event_loop::{Event, EventLoop, Readiness, Socket, Token};
use trefoil_wire::resp::client::{Value, decode, encode_command, reply_len};

/// The part of a hub that reads a pipe's replies. An outdated index only causes a needless read.
#[derive(Clone, Copy)]
pub(crate) enum Owner {
    Editor(usize),
    Feed(usize),
    Presence,
}

/// The readiness of all pipes of a hub. The locks are uncontended: a socket must be `Send`.
#[derive(Clone, Default)]
pub(crate) struct Pipes(Arc<Mutex<Signals>>);

#[derive(Default)]
struct Signals {
    for_loop: Vec<Event>,
    for_hub: Vec<Owner>,
}

#[derive(Default)]
struct Buffers {
    requests: Vec<u8>,
    requests_read: usize,
    replies: Vec<u8>,
    /// The bytes that the hub holds for the pipe's owner.
    owner_bytes: usize,
    /// One of the two ends has been dropped.
    is_closed: bool,
}

/// The hub's end.
pub(crate) struct Pipe {
    buffers: Arc<Mutex<Buffers>>,
    pipes: Pipes,
    token: Token,
}

/// The event loop's end.
struct LoopEnd {
    buffers: Arc<Mutex<Buffers>>,
    pipes: Pipes,
    owner: Owner,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pipes {
    /// Connects to the loop as `login`, or as the node itself.
    pub(crate) fn open(
        &self,
        event_loop: &mut EventLoop,
        owner: Owner,
        ends: (SocketAddr, SocketAddr),
        login: Option<&EditorLogin>,
    ) -> Pipe {
        let buffers = Arc::default();
        let end = LoopEnd { buffers: Arc::clone(&buffers), pipes: self.clone(), owner };
        Pipe { buffers, pipes: self.clone(), token: event_loop.attach(Box::new(end), ends, login) }
    }

    /// Takes the owners of the pipes that have replies or have been closed.
    pub(crate) fn take_ready(&self) -> Vec<Owner> {
        std::mem::take(&mut lock(&self.0).for_hub)
    }

    /// Reports new requests and closed pipes. This must precede the loop's next turn, which may
    /// reuse tokens.
    pub(crate) fn notify(&self, event_loop: &mut EventLoop) {
        let events = std::mem::take(&mut lock(&self.0).for_loop);
        events.into_iter().for_each(|event| event_loop.on_event(event));
    }
}

impl Pipe {
    pub(crate) fn send(&self, command: &[&[u8]]) {
        let mut buffers = lock(&self.buffers);
        if buffers.is_closed {
            return;
        } else if buffers.requests.is_empty() {
            self.signal(Readiness { readable: true, ..Readiness::default() });
        }
        encode_command(&mut buffers.requests, command);
    }

    /// Takes the complete replies, and returns whether the pipe is still open.
    pub(crate) fn receive(&self) -> (Vec<Value>, bool) {
        let mut buffers = lock(&self.buffers);
        let (mut replies, mut rest) = (Vec::new(), &buffers.replies[..]);
        // Measuring first avoids copying a large reply again and again while it is incomplete.
        while let Ok(Some(_)) = reply_len(rest)
            && let Ok(Some((reply, len))) = decode(rest)
        {
            replies.push(reply);
            rest = &rest[len..];
        }
        if !replies.is_empty() {
            buffers.replies = rest.to_vec();
        }
        (replies, !buffers.is_closed)
    }

    /// The bytes that both ends hold.
    pub(crate) fn memory(&self, event_loop: &EventLoop) -> usize {
        let buffers = lock(&self.buffers);
        let session = if buffers.is_closed { 0 } else { event_loop.attached_memory(self.token) };
        buffers.requests.len() + buffers.replies.len() + session
    }

    /// Adds the owner's buffers to this connection's `tot-mem` in CLIENT LIST.
    pub(crate) fn report_memory(&self, bytes: usize) {
        lock(&self.buffers).owner_bytes = bytes;
    }

    fn signal(&self, readiness: Readiness) {
        lock(&self.pipes.0).for_loop.push(Event::Ready(self.token, readiness));
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        // Commands that have not been read are dropped.
        let closed = Buffers { is_closed: true, ..Buffers::default() };
        if !std::mem::replace(&mut *lock(&self.buffers), closed).is_closed {
            self.signal(Readiness { readable: true, writable: false, closed: true });
        }
    }
}

impl Socket for LoopEnd {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffers = lock(&self.buffers);
        let unread = &buffers.requests[buffers.requests_read..];
        if unread.is_empty() && !buffers.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        let len = unread.len().min(buffer.len());
        buffer[..len].copy_from_slice(&unread[..len]);
        buffers.requests_read += len;
        if 2 * buffers.requests_read >= buffers.requests.len() {
            buffers.requests = buffers.requests[buffers.requests_read..].to_vec();
            buffers.requests_read = 0;
        }
        Ok(len)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.buffers).replies.extend_from_slice(bytes);
        lock(&self.pipes.0).for_hub.push(self.owner);
        Ok(bytes.len())
    }

    fn memory(&self) -> usize {
        let buffers = lock(&self.buffers);
        buffers.requests.len() + buffers.replies.len() + buffers.owner_bytes
    }
}

impl Drop for LoopEnd {
    fn drop(&mut self) {
        lock(&self.buffers).is_closed = true;
        lock(&self.pipes.0).for_hub.push(self.owner);
    }
}
