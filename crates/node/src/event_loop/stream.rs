//! A handle to one stream of a forwarding link.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_wire::mux::{Mux, StreamId};

use crate::event_loop::Socket;

/// A link's multiplexer. Only one worker uses it, so the lock is never contended.
#[derive(Clone)]
pub(super) struct SharedMux(Arc<Mutex<Mux>>);

impl SharedMux {
    pub(super) fn new(mux: Mux) -> SharedMux {
        SharedMux(Arc::new(Mutex::new(mux)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Mux> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn stream(&self, id: StreamId) -> Stream {
        Stream { mux: self.clone(), id }
    }
}

/// Behaves like a nonblocking socket; see [`Mux`] for the methods. Dropping it closes the stream.
pub(super) struct Stream {
    mux: SharedMux,
    id: StreamId,
}

impl Stream {
    pub(super) fn accept(&self, token: usize) {
        self.mux.lock().accept(self.id, token);
    }

    pub(super) fn refuse(&self, reason: &str) {
        self.mux.lock().close(self.id, reason);
    }

    pub(super) fn take(&self) -> io::Result<Vec<u8>> {
        self.mux.lock().take(self.id)
    }

    pub(super) fn take_mark(&self) -> Option<Vec<u8>> {
        self.mux.lock().take_mark(self.id)
    }

    pub(super) fn finish(&self) {
        self.mux.lock().finish(self.id);
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.mux.lock().is_quiet(self.id)
    }
}

impl Socket for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.mux.lock().read(self.id, buffer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.mux.lock().write(self.id, bytes)
    }

    fn mark(&mut self, bytes: &[u8]) {
        self.mux.lock().mark(self.id, bytes);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.mux.lock().close(self.id, "it has closed the connection");
    }
}
