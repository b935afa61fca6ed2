//! Starts a node with the server's start-up code, and creates its drivers in the server's order.

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_cluster::control::ControlOptions;
use trefoil_log::FaultDisk;
use trefoil_node::control::{ControlDriver, ControlInput};
use trefoil_node::event_loop::{Mailboxes, ProcessHooks};
use trefoil_node::node::Node;
use trefoil_node::startup::{Endpoints, LiveRegion, Opened, Started};
use trefoil_replica::merging::membership::Admitted;
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::peers::driver::Peers;
use trefoil_replica::single_leader::applier::Applier;
use trefoil_replica::single_leader::slots::{CatalogSender, Exporter, SlotContext};
use trefoil_replica::storage::snapshot::{Pace, Snapshotter};
use trefoil_replica::storage::wal_tasks::LogTasks;

use super::boot::addresses;
use super::{Booting, Merging, Phase, Process};
use crate::rng::Rng;
use crate::world::address::{CLIENT_PORT, PEER_PORT, ip_of};
use crate::world::carrier::Carrier;
use crate::world::clock::{uptime_ms, wall_ms};
use crate::world::control_network::Datagrams;
use crate::world::log_writer::LogWriter;
use crate::world::network::Plane;
use crate::world::threads::Wakeups;
use crate::world::worker::{Surroundings, WorkerThread};
use crate::world::{Config, Host, Thread};

impl ProcessHooks for Wakeups {
    fn wake_peers(&self) {
        self.wake(Thread::Peers);
    }

    fn on_progress(&self) {
        self.wake(Thread::Peers);
    }

    fn wake_control(&self) {
        self.wake(Thread::Control);
    }

    fn stop_process(&self) {
        self.wake(Thread::Main);
    }
}

/// Recovers the data of a process that has been admitted, and creates its drivers.
pub(in crate::world) fn start(
    booting: Booting,
    config: &Config,
    rng: &mut Rng,
) -> Result<Process, Box<dyn Error>> {
    let Booting { opened, admitted, datagrams, .. } = booting;
    let (host, network) = (datagrams.host, datagrams.network.clone());
    let wakeups = Wakeups::default();
    let mailboxes = mailboxes(config, &wakeups);
    let Started { node, disk, loaded, options, peers, role, members, control, control_storage } =
        recover(host, opened, admitted.as_ref(), config, &mailboxes)?;
    let merging = Merging::of(&node, disk.clone(), admitted, datagrams.clone());
    set_hooks(&node, &wakeups);
    let datagrams =
        Datagrams { plane: Plane::Control, generation: control.own.generation, ..datagrams };
    let control =
        ControlDriver::new(Arc::clone(&node), control, datagrams, rng.roll(), uptime_ms())?;
    let replica = || Arc::clone(&node.replica);
    let tasks = LogTasks { replica: replica(), disk: disk.clone(), options };
    let [on_log, on_applied] = [(); 2].map(|()| Arc::clone(&mailboxes));
    let driver = tasks.driver(loaded.writer, &loaded.report, move |at, by| on_log.on_log(at, by));
    let log = Rc::new(RefCell::new(LogWriter::new(driver, tasks)));
    let surroundings = Surroundings {
        node: Arc::clone(&node),
        mailboxes: Arc::clone(&mailboxes),
        network: network.clone(),
        host,
        index: 0,
    };
    let worker = |index| {
        WorkerThread::new(Surroundings { index, ..surroundings.clone() }, rng.roll() as u32)
    };
    let covered = loaded.report.snapshot_lsn;
    let (for_peers, for_snapshots, slots) = (replica(), disk.clone(), SlotContext::new(replica()));
    Ok(Process {
        host,
        network,
        mailboxes,
        wakeups,
        slot_links: slot_carriers(&slots, &disk),
        phase: Phase::Starting(Box::new(move |now_ms| {
            Peers::new(for_peers, disk, peers, (role, members), now_ms)
        })),
        awaits_clock: false,
        awaits_level: node.topology().merges(),
        exit: None,
        workers: (0..config.workers).map(worker).collect(),
        writes_inline: false,
        ships_inline: false,
        log,
        applier: Applier::new(replica(), Box::new(move || on_applied.on_applied())),
        detached: None,
        snapshotter: Snapshotter::new(replica(), for_snapshots, covered, wall_ms),
        snapshot_pace: Pace::Idle,
        links: None,
        merging,
        slots,
        proxy_links: Vec::new(),
        feed_threads: Default::default(),
        level_poller: Default::default(),
        level_polls: Vec::new(),
        control,
        control_input: ControlInput::default(),
        control_storage,
        control_jobs: Vec::new(),
        node,
    })
}

fn mailboxes(config: &Config, wakeups: &Wakeups) -> Arc<Mailboxes> {
    let wakers = Thread::WORKERS[..config.workers].iter().map(|it| wakeups.waker(*it)).collect();
    Arc::new(Mailboxes::new(wakers, Box::new(wakeups.clone())))
}

fn start_long_calls(node: &Node, config: &Config) {
    if config.has_long_commands {
        node.long_calls.lower_thresholds();
    }
    node.long_calls.step(&*node.post);
}

fn set_hooks(node: &Node, wakeups: &Wakeups) {
    node.replica.rejoin.on_change.set(wakeups.waker(Thread::FeatureLevel));
    node.replica.sharding.on_change.set(wakeups.waker(Thread::Slots));
    if node.topology().merges() {
        node.replica.merging.on_receivers_due(wakeups.waker(Thread::Receivers));
    }
}

fn slot_carriers(slots: &Arc<SlotContext>, disk: &FaultDisk) -> Vec<Carrier> {
    vec![
        Carrier::new(Exporter::new(Arc::clone(slots), disk.clone()), Thread::Slots, None),
        Carrier::new(CatalogSender::new(Arc::clone(slots)), Thread::Slots, None),
    ]
}

fn recover(
    host: Host,
    opened: Opened<FaultDisk>,
    admitted: Option<&Admitted>,
    config: &Config,
    mailboxes: &Arc<Mailboxes>,
) -> Result<Started<FaultDisk>, Box<dyn Error>> {
    let own = opened.identity.node;
    let region =
        admitted.map(|it| LiveRegion { cluster: it.cluster(), seeds: it.region_seeds(own) });
    let recovered = opened.recover(Endpoints {
        addresses: addresses(host),
        has_peer_listener: true,
        region,
    })?;
    let mut started = recovered.into_node(Arc::clone(mailboxes) as _)?;
    started.node.replica.replication.peer_port.store(PEER_PORT, Relaxed);
    started.node.replica.replication.transfer_shift.store(config.transfer_shift, Relaxed);
    start_long_calls(&started.node, config);
    if started.node.topology().merges() {
        let merging = &started.node.replica.merging;
        merging.set_endpoint(
            merging.map().own(),
            Endpoint { node: own, host: ip_of(host).to_string(), port: CLIENT_PORT },
        );
    }
    let ControlOptions { learners_per_round, request_ms, compact_entries, controller, .. } =
        config.control;
    started.control.options = ControlOptions {
        learners_per_round,
        request_ms,
        compact_entries,
        controller,
        ..started.control.options
    };
    Ok(started)
}
