//! Gives a driver of the changes feed simulated time, logs and sockets.
//!
//! A fetch takes no time and never waits, also from another node. As in the server, each log has a
//! reader that lasts between fetches, and that keeps the log after its position.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use trefoil_clock::NodeId;
use trefoil_log::FaultDisk;
use trefoil_node::changes::{FeedHost, SlotSocket, UserLogs};
use trefoil_node::event_loop::Message;
use trefoil_node::session::Login;
use trefoil_replica::feed::change_slots::Target;
use trefoil_replica::feed::changes::feed::Logs;
use trefoil_replica::feed::changes::{FeedError, Fetched, LogReader, Reading, Request};

use crate::rng::Rng;
use crate::world::clock::wall_ms;
use crate::world::{Host, Micros, SECOND, Socket, Thread, World};

/// Another node ends a reader that has been idle for this long.
const IDLE_TIMEOUT: Micros = 10 * SECOND;

/// What a thread keeps between its steps.
#[derive(Default)]
pub(super) struct Resources {
    /// `None` before the first step.
    rng: Option<Rng>,
    login: Login,
    readers: BTreeMap<Host, OpenReader>,
    last_error: Option<String>,
}

struct OpenReader {
    reader: LogReader<FaultDisk>,
    /// The number of the process whose log it reads.
    starts: u64,
    used_at: Micros,
}

impl Resources {
    pub(super) fn is_new(&self) -> bool {
        self.rng.is_none()
    }

    pub(super) fn seed(&mut self, seed: u64) {
        self.rng = Some(Rng::new(seed));
    }

    /// Returns a slot's current error if it differs from that after the last step.
    pub(super) fn new_error(&mut self, error: Option<String>) -> Option<String> {
        let before = std::mem::replace(&mut self.last_error, error.clone());
        error.filter(|_| before != self.last_error)
    }

    fn rng(&mut self) -> &mut Rng {
        self.rng.as_mut().expect("a thread is seeded before its first step")
    }
}

/// The surroundings of one step.
pub(super) struct SimulatedHost<'s> {
    world: &'s World,
    host: Host,
    resources: &'s mut Resources,
}

impl<'s> SimulatedHost<'s> {
    pub(super) fn new(world: &'s World, host: Host, resources: &'s mut Resources) -> Self {
        resources.readers.retain(|of, it| {
            let is_running = world.machines[*of].starts == it.starts;
            is_running && (*of == host || world.now < it.used_at + IDLE_TIMEOUT)
        });
        SimulatedHost { world, host, resources }
    }

    /// The machine of another node, if that would answer a forwarded command now.
    fn reach(&mut self, to: NodeId) -> Option<Host> {
        let world = self.world;
        let host = world.hosts().find(|host| {
            let node = world.machines[*host].node();
            node.is_some_and(|node| node.replica.replication.identity().node == to)
        })?;
        let machine = &world.machines[host];
        let is_stalled = Thread::WORKERS.iter().all(|it| machine.is_stalled(*it, world.now));
        if machine.is_serving() && !is_stalled && world.network.lock().streams_pass(self.host, host)
        {
            return Some(host);
        }
        self.resources.readers.remove(&host);
        None
    }
}

impl FeedHost for SimulatedHost<'_> {
    fn now(&self) -> Duration {
        super::now()
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn random(&mut self) -> u64 {
        self.resources.rng().roll()
    }

    /// A process that stops drops its drivers instead.
    fn is_stopping(&self) -> bool {
        false
    }

    fn can_connect_as(&self, _: &[u8]) -> bool {
        true
    }

    fn logs(&mut self) -> Result<&mut dyn UserLogs, FeedError> {
        Ok(self)
    }

    fn connect(&mut self, slot_id: u64, target: &Target) -> io::Result<Box<dyn SlotSocket>> {
        let machine = &self.world.machines[self.host];
        let process = machine.process.as_ref().expect("the driver's process runs");
        let [socket, served] = self.world.network.pair(self.host);
        socket.watch(Thread::Changes, 0);
        let message = Message::SlotConnected(Box::new(served), slot_id, Box::new(target.clone()));
        process.mailboxes.of(slot_id as usize % machine.config.workers).send(message);
        Ok(Box::new(Stream(socket)))
    }
}

impl UserLogs for SimulatedHost<'_> {
    fn log_in(&mut self, login: &Login) {
        self.resources.login = login.duplicate();
    }

    fn login(&mut self) -> &mut Login {
        &mut self.resources.login
    }
}

impl Logs for SimulatedHost<'_> {
    fn fetch(&mut self, to: Option<NodeId>, request: &Request) -> Result<Fetched, FeedError> {
        let unreachable = || FeedError::Unavailable("a node is unreachable".into());
        let host = to.map_or(Some(self.host), |to| self.reach(to)).ok_or_else(unreachable)?;
        let (now, machine) = (self.world.now, &self.world.machines[host]);
        let node = machine.node().ok_or_else(unreachable)?;
        // A fetch runs out of time after this many records or hash slots, so batches vary in size.
        let left = std::cell::Cell::new(self.resources.rng().one_of([1u32, 5, 500, 2_000]));
        let is_late = &|| left.replace(left.get().saturating_sub(1)) <= 1;
        let Resources { login, readers, .. } = &mut *self.resources;
        let open = readers.entry(host).or_insert_with(|| OpenReader {
            reader: LogReader::new(machine.disk.clone()),
            starts: machine.starts,
            used_at: now,
        });
        open.used_at = now;
        let (may_read, now_ms) = (&login.readable_by("changes|read"), machine.clock.wall_ms(now));
        let databases = login.databases();
        let reading = &mut Reading { may_read, databases, wait: &mut || false, is_late, now_ms };
        machine.clock.during(now, || open.reader.fetch(&node.replica, request, reading))
    }
}

struct Stream(Socket);

impl io::Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl io::Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
