//! The resources that the threads of all Redis links share.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::exclusive::{GateHandle, Seat};

use crate::link::Stream;

const GATE_POLL: Duration = Duration::from_micros(100);
/// The time that clients get between two turns of exclusive access.
const EXCLUSIVE_GAP: Duration = Duration::from_micros(300);

/// Finds the addresses for a host and a port.
type Resolve = fn(&str, u16) -> io::Result<Vec<SocketAddr>>;

/// Starts a TLS client session with the named host.
pub type StartTls = fn(&Settings, TcpStream, &str) -> io::Result<Box<dyn Stream>>;

/// A running replica, with one seat at its exclusive gate.
pub struct Context {
    pub(crate) replica: Arc<Replica>,
    pub(crate) disk: FsDisk,
    pub(crate) client_port: u16,
    pub(crate) resolve: Resolve,
    pub(crate) start_tls: StartTls,
    pass: Mutex<Pass>,
    is_stopped: AtomicBool,
}

struct Pass {
    gate: GateHandle,
    left_at: Instant,
}

/// Holds the gate, shared or exclusively, until it is dropped.
pub(crate) struct GateGuard<'c> {
    replica: &'c Replica,
    pass: MutexGuard<'c, Pass>,
}

impl Context {
    /// The node announces `client_port` to a server that it follows.
    #[must_use]
    pub fn new(
        replica: Arc<Replica>,
        disk: FsDisk,
        client_port: u16,
        resolve: Resolve,
        start_tls: StartTls,
    ) -> Context {
        let pass = Mutex::new(Pass {
            gate: replica.gate_handle(Seat::RedisLinks),
            left_at: Instant::now(),
        });
        Context {
            replica,
            disk,
            client_port,
            resolve,
            start_tls,
            pass,
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Ends all links. None of them writes to the log after this returns.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        drop(self.pass.lock());
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(SeqCst)
    }

    /// Fails unless the node has led without interruption since `role_generation`.
    pub(crate) fn check_leading(&self, role_generation: u64) -> io::Result<()> {
        let replication = &self.replica.replication;
        if self.is_stopped()
            || !replication.is_leading()
            || replication.role_generation() != role_generation
        {
            return Err(io::Error::other("this node is no longer the leader"));
        }
        Ok(())
    }

    /// Fails in a sharded cluster.
    pub(crate) fn check_unsharded(&self) -> io::Result<()> {
        if self.replica.topology().is_sharded() {
            return Err(io::Error::other("the cluster is sharded; use trefoil import and export"));
        }
        Ok(())
    }

    /// The start of every replication id that this node gives to a Redis replica.
    pub(crate) fn history_prefix(&self) -> String {
        format!("{:016x}", self.replica.replication.identity().node.0 as u64)
    }

    /// Whether a replication id began on this node. Redis replicas pass it on to their own.
    pub(crate) fn is_own_history(&self, id: &str) -> bool {
        id.starts_with(&self.history_prefix())
    }

    /// An unnamed file in the data directory.
    pub(crate) fn spool(&self) -> io::Result<File> {
        tempfile::tempfile_in(self.disk.dir())
    }

    /// Waits until no other thread accesses the data.
    pub(crate) fn exclusive(&self) -> io::Result<GateGuard<'_>> {
        self.wait_for(EXCLUSIVE_GAP, |pass| pass.try_exclusive(&self.replica.exclusive))
    }

    /// Waits until no thread has exclusive access.
    pub(crate) fn shared(&self) -> io::Result<GateGuard<'_>> {
        self.wait_for(Duration::ZERO, |pass| {
            self.replica.wake(pass.end(&self.replica.exclusive));
            pass.begin(&self.replica.exclusive);
            pass.is_inside()
        })
    }

    fn wait_for(
        &self,
        gap: Duration,
        enter: impl Fn(&mut GateHandle) -> bool,
    ) -> io::Result<GateGuard<'_>> {
        let pass = self.pass.lock().unwrap_or_else(PoisonError::into_inner);
        thread::sleep(gap.saturating_sub(pass.left_at.elapsed()));
        let mut guard = GateGuard { replica: &self.replica, pass };
        while !self.is_stopped() {
            if enter(&mut guard.pass.gate) {
                return Ok(guard);
            }
            thread::sleep(GATE_POLL);
        }
        Err(io::Error::other("this node is shutting down"))
    }
}

impl Drop for GateGuard<'_> {
    fn drop(&mut self) {
        // `end` reports the threads that an abandoned claim kept out.
        let _ = self.pass.gate.abandon(&self.replica.exclusive);
        self.replica.wake(self.pass.gate.end(&self.replica.exclusive));
        self.pass.left_at = Instant::now();
    }
}
