//! The clients of the mixed workload, which choose their calls and their nodes at random.

use super::client::{Client, region_of};
use super::workload::{Call, Cell, Form};
use crate::invariants::mixed::LEASE_MS;
use crate::scenario::cluster::Cluster;
use crate::world::{Host, MS, Micros, NEVER, SECOND};

/// The writers move on to a new cell after at most this many writes, so that many cells end in a
/// race. Pipelines and transactions add a few, and a score holds the digits of 26.
const WRITES_MAX: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Sends plain and ordered writes to the newest cell.
    Writer,
    /// Takes a lock, updates the key that it guards, and releases it.
    Locker,
    /// Takes a lease, and renews it for a while.
    Renewer,
}

/// The keys that all users share.
#[derive(Default)]
pub(super) struct Keys {
    pub(super) cells: Vec<Cell>,
    /// The number of writes after which the newest cell is left.
    writes_max: usize,
    /// A lock is left for good after any failure, because it may then never be released.
    lock: usize,
}

/// A source of random calls, which keeps reconnecting to random nodes.
pub(super) struct User {
    owner: usize,
    role: Role,
    pub(super) client: Option<Client>,
    /// The lock that its last call was about.
    lock: Option<usize>,
    /// When to send the next calls, or to give up on the outstanding ones.
    pub(super) due: Micros,
}

impl Keys {
    pub(super) fn add_cell(&mut self, form: Form) -> Cell {
        let cell = Cell { form, number: self.cells.len() };
        self.cells.push(cell);
        cell
    }

    fn newest_cell(&mut self, cluster: &mut Cluster) -> Cell {
        if let Some(&cell) = self.cells.last()
            && cluster.checker.mixed.count(&cell.key()) < self.writes_max
        {
            return cell;
        }
        let rng = &mut cluster.world.rng;
        self.writes_max = rng.within(2..WRITES_MAX + 1) as usize;
        self.add_cell(rng.one_of([
            Form::Counter,
            Form::Counter,
            Form::Text,
            Form::Field,
            Form::Score,
        ]))
    }
}

impl User {
    pub(super) fn new(owner: usize, role: Role) -> User {
        User { owner, role, client: None, lock: None, due: NEVER }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.client.as_ref().is_none_or(Client::is_idle)
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        let Some(client) = &mut self.client else { return };
        let was_idle = client.is_idle();
        client.poll(cluster);
        if was_idle || !client.is_idle() {
            return;
        }
        let gap_max = match client.next {
            _ if self.role == Role::Renewer => LEASE_MS / 2 * MS,
            Some(_) => 10 * MS,
            None => 2 * cluster.plan.request_gap,
        };
        self.due = cluster.world.now + 1 + cluster.world.rng.below(gap_max);
    }

    /// Sends the next calls, after giving up on any that are outstanding.
    pub(super) fn act(&mut self, cluster: &mut Cluster, keys: &mut Keys) {
        let has_failed =
            |it: &mut Client| !it.is_idle() || !it.is_connected() || it.error.is_some();
        if self.client.take_if(has_failed).is_some() && self.lock == Some(keys.lock) {
            keys.lock += 1;
        }
        let next = self.client.as_mut().and_then(|it| it.next.take());
        let is_watching = matches!(next, Some(Call::Write(..)));
        if self.client.is_none() || (!is_watching && cluster.world.rng.one_in(6)) {
            let host = self.draw_host(cluster, next);
            self.client = Some(Client::connect(cluster, host, self.owner));
        }
        let calls = match next {
            // The lease expires, and another client gets it.
            Some(Call::Renew(_)) if cluster.world.rng.one_in(10) => self.draw(cluster, keys),
            Some(call) => vec![call],
            None => self.draw(cluster, keys),
        };
        self.lock = calls[0].lock();
        self.due = cluster.world.now + cluster.world.rng.one_of([1, 1, 3, 20]) * SECOND;
        self.client.as_mut().expect("it has just connected").send(cluster, &calls);
    }

    /// The holder of a lock or lease stays in its region.
    fn draw_host(&self, cluster: &mut Cluster, next: Option<Call>) -> Host {
        let own = next.and(self.client.as_ref()).map(|client| client.host);
        let is_candidate = |host: &Host| {
            cluster.world.node_at(*host).is_some()
                && own.is_none_or(|own| region_of(cluster, own) == region_of(cluster, *host))
        };
        let hosts = Vec::from_iter(cluster.world.endpoints().filter(is_candidate));
        cluster.world.rng.pick(&hosts).copied().or(own).unwrap_or(0)
    }

    fn draw(&self, cluster: &mut Cluster, keys: &mut Keys) -> Vec<Call> {
        let cell = match self.role {
            Role::Locker => return vec![Call::Lock(keys.lock)],
            Role::Renewer => return vec![Call::Lease(0)],
            Role::Writer => keys.newest_cell(cluster),
        };
        let rng = &mut cluster.world.rng;
        if matches!(cell.form, Form::Counter | Form::Text) && rng.one_in(5) {
            return vec![Call::Watch(cell)];
        }
        (0..rng.one_of([1, 1, 1, 2, 3])).map(|_| cell.draw_write(rng)).collect()
    }
}
