//! Honest health: if the writes of a node's clients keep failing, then that node is unready or its
//! status has an alert.
//!
//! The status is also tested by its claim: a healed cluster with automatic failover must replace a
//! killed leader, and a leaderless one must keep taking writes.

use std::collections::BTreeMap;

use trefoil_admin::status_report;
use trefoil_replica::health::readiness::readiness;
use trefoil_status::cluster::{Alert, Status};
use trefoil_status::{Answer, Contact};
use trefoil_wire::resp::client::decode;

use super::Checker;
use crate::world::{CLIENT_PORT, Host, Micros, SECOND, Thread, World, ip_of, peer_address};

/// How long writes may fail before a node must admit it, under the default `failover-timeout`.
const GRACE: Micros = 6 * SECOND;
/// Fewer failures say too little.
const FAILURES_MIN: u64 = 4;

/// The writes that have failed on a node since it last acknowledged one, or admitted a problem.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    since: Micros,
    latest: Micros,
    failures: u64,
    grace: Micros,
}

pub(super) type Outages = BTreeMap<Host, Outage>;

/// The alerts that `trefoil status` would show on a node, without those about jobs that ran twice.
/// Such an alert admits no outage, and outlasts the fault that allowed it.
pub(crate) fn alerts(world: &World, asked: Host) -> Vec<Alert> {
    status(world, asked).alerts.into_iter().filter(|alert| !alert.is_about_clients()).collect()
}

/// The result of `trefoil status` on a node.
pub(crate) fn status(world: &World, asked: Host) -> Status {
    let answer = |host: Host| {
        let machine = &world.machines[host];
        let address = format!("{}:{CLIENT_PORT}", ip_of(host));
        let contact =
            Contact { address, peers: peer_address(host).to_string(), ..Contact::default() };
        let is_paused = Thread::ALL.iter().all(|thread| machine.is_stalled(*thread, world.now));
        let is_reachable = !is_paused && world.network.lock().streams_pass(asked, host);
        let node = machine.node().filter(|_| machine.is_serving() && is_reachable)?;
        machine.clock.enter(world.now);
        let (report, _) = decode(&status_report(node, machine.clock.wall_ms(world.now))).ok()??;
        Some(Answer::new(contact, &report))
    };
    let hosts = [asked].into_iter().chain(world.hosts().filter(|host| *host != asked));
    let mut answers: Vec<Answer> = hosts.filter_map(answer).collect();
    let named = trefoil_status::contacts(&Vec::from_iter(&answers));
    let is_silent =
        |named: &Contact| answers.iter().all(|answer| answer.contact.address != named.address);
    let silent: Vec<_> = named.into_iter().filter(is_silent).collect();
    answers.extend(
        silent.into_iter().map(|contact| Answer::failed(contact, "it does not answer".to_owned())),
    );
    Status::of(&answers, world.machines[asked].clock.wall_ms(world.now))
}

impl Checker {
    /// A write got an error or no reply.
    pub(crate) fn on_write_failed(&mut self, now: Micros, host: Host) {
        if self.promises.witness == Some(host) {
            return;
        }
        let outage = self.outages.entry(host).or_insert(Outage {
            since: now,
            latest: now,
            failures: 0,
            grace: GRACE,
        });
        (outage.latest, outage.failures) = (now, outage.failures + 1);
    }

    /// Samples the nodes on which writes are failing.
    pub(crate) fn check_health(&mut self, world: &World) {
        self.outages.retain(|&host, outage| {
            // A proxy has no cluster status, so its operator asks a node.
            let proxy = world.proxy_at(host);
            let host = if proxy.is_some() { 0 } else { host };
            let machine = &world.machines[host];
            machine.clock.enter(world.now);
            let is_paused = Thread::ALL.iter().all(|thread| machine.is_stalled(*thread, world.now));
            let is_ready = machine.is_serving()
                && !is_paused
                && machine.node().is_some_and(|it| readiness(&it.replica).is_ok());
            let is_ready = proxy.map_or(is_ready, |it| it.complaint(world.now).is_none());
            let grace = machine.node().map(|it| it.replica.control_plane.timers().scale(GRACE));
            outage.grace = outage.grace.max(grace.unwrap_or(GRACE));
            let is_healthy = || !alerts(world, host).iter().any(Alert::admits_outage);
            is_ready && (world.now < outage.since + GRACE / 2 || is_healthy())
        });
        let is_long = |(_, it): &(&Host, &Outage)| {
            it.failures >= FAILURES_MIN && it.latest > it.since + it.grace
        };
        if let Some((host, outage)) = self.outages.iter().find(is_long) {
            let text = format!(
                "n{host} is ready and HEALTHY, but has failed all writes since {} µs",
                outage.since
            );
            self.fail("honest health", text);
        }
    }
}
