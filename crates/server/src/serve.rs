//! A running node: recovers, starts the threads, listens, and stops cleanly on a signal.

mod cache;
pub(crate) mod data_dir;

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result, bail};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use trefoil_backup::archiver::{Archiver, configured_location};
use trefoil_clock::{Hlc, Lsn, VersionVector};
use trefoil_cluster::control::{Force, Request};
use trefoil_config::map_history::MapHistory;
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::{Fsync, Settings};
use trefoil_log::{Allocate, EpochCause, FsDisk, WriterOptions};
use trefoil_node::event_loop::Mailboxes;
use trefoil_node::node::Node;
use trefoil_replica::data_dir::{SavedMembers, SavedRole, stream};
use trefoil_replica::manifest::ManifestFile;
use trefoil_replica::policy;
use trefoil_replica::recovery::{Loaded, Report, StartOptions, load_into};
use trefoil_replica::regions::{Home, handlers_of};
use trefoil_replica::replication::Role;
use trefoil_replica::wal::LogQueue;
use trefoil_store::record::codec::TABLES;
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use crate::allocator::spawn_with_empty_heap;
use crate::clock::{ClockThread, uptime_ms};
use crate::control::ControlPlace;
use crate::feature_level::LevelThread;
use crate::front::{self, Acceptor, Listener, ListenerKind};
use crate::http::Http;
use crate::membership::{Admitted, admit};
use crate::options::ServerOptions;
use crate::runtime_file::RuntimeFile;
use crate::threads::{Parts, Threads, Wiring, join, or_exit, spawn};
use crate::transport::{Connector, PeerListener, announce};
use crate::{peers, sql, startup, supervision};
use data_dir::DataDir;

/// How long a leader that stops waits for another one to lead, and how often it looks.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);
const HAND_OVER_POLL: Duration = Duration::from_millis(5);

/// The most memory for deferred CRDT metadata during recovery.
const REPLAY_DEFERRED_BYTES_MAX: u64 = 128 << 20;

/// Runs a node until it is told to stop.
pub(crate) fn serve(options: &ServerOptions) -> Result<()> {
    let Some(settings) = crate::configuration::settings(options)? else { return Ok(()) };
    start(settings, front::bind)
}

/// Runs a node with the client listeners that `bind` creates.
pub(crate) fn start(
    settings: Settings,
    bind: fn(&Settings) -> Result<Vec<Listener>>,
) -> Result<()> {
    if supervision::daemonize(&settings.process)? {
        return Ok(());
    }
    crate::logging::start(&settings.logging)?;
    startup::apply_directives(&settings)?;
    configured_location(&settings).context("invalid --backup-to")?;
    startup::make_room_for_clients(&settings, worker_count(&settings));
    let listeners = bind(&settings)?;
    if !settings.memcache.persistence.load(Ordering::Relaxed) {
        return cache::run(settings, listeners);
    }
    recover_and_run(settings, listeners)
}

/// Opens the data directory, loads it and runs the node.
fn recover_and_run(settings: Settings, listeners: Vec<Listener>) -> Result<()> {
    let http = Http::start(&settings)?;
    let peers = PeerListener::bind(&settings)?;
    let DataDir { disk, identity, mut manifest } = DataDir::open(&settings)?;
    let peers = peers.start(&settings, identity, manifest.levels.required)?;
    let clients: Vec<_> =
        listeners.iter().filter(|it| it.kind == ListenerKind::Resp).map(|it| it.address).collect();
    let addresses = announce::addresses(&settings, &peers, &clients)?;
    let seeds = announce::seeds(&settings)?.into_iter().filter(|seed| *seed != addresses.peers);
    let clock = ClockThread::start(Some(&disk), &peers, seeds.map(|it| it.to_string()).collect())?;
    let doors = Doors { clients: listeners, http, peers };
    let dir = disk.dir().to_owned();
    let _pid_files = (
        RuntimeFile::write_pid(dir.join("trefoil.pid"), 0o600)?,
        supervision::pidfile(&settings.process),
    );
    let threads = worker_count(&settings);
    let allocate = match fsync(&settings) {
        Fsync::Always => Allocate::ZeroFill,
        Fsync::Everysec | Fsync::No => Allocate::Fallocate,
    };
    let options = StartOptions {
        identity,
        hasher: KeyHasher::new(rand::random()),
        tallies: threads + 1,
        log: WriterOptions { allocate, ..WriterOptions::default() },
    };
    let admitted = admit(&settings, &disk, &mut manifest, &doors.peers, &addresses)?;
    let mut control = ControlPlace::open(&settings, &disk, &doors.peers, addresses)?;
    if let Some(admitted) = &admitted {
        control.set_region(admitted.cluster(), admitted.region_seeds(identity.node));
    }
    let managed = control.is_managed();
    let place = peers::start::role(&settings, &disk, managed)?;
    let begun = Instant::now();
    let (keyspace, mut loaded) = recover(&settings, &disk, &options, &place.0)?;
    let manifest =
        ManifestFile::create(disk.clone(), manifest).context("cannot write the manifest")?;
    // Otherwise members are asked first, or another node leads.
    let goes_on = place.1.nodes.is_empty() || loaded.report.cause == EpochCause::CleanRestart;
    if place.0 == SavedRole::Leader && goes_on && !managed {
        crate::redis_links::lead(&settings, &disk, &keyspace, &mut loaded)?;
    }
    crate::redis_links::warn_if_ignored(&settings, &disk, &loaded);
    let took = begun.elapsed();
    let start =
        Start { keyspace, loaded, place, options, disk, threads, control, manifest, admitted };
    run(settings, doors, start, &clock, |node, report| {
        startup::report(node, report, &dir, took);
    })
}

/// Loads the data directory into a new keyspace, and checks the result against the settings.
fn recover(
    settings: &Settings,
    disk: &FsDisk,
    options: &StartOptions,
    role: &SavedRole,
) -> Result<(Keyspace, Loaded<FsDisk>)> {
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(options.hasher, sequencer, options.tallies);
    let regions = RegionMap::configured(&settings.replication).map_err(Error::msg)?;
    let keyspace = match &regions {
        Some(map) => map
            .prepare(keyspace)
            .with_handlers(handlers_of(MapHistory::of(&settings.replication, map.clone()))),
        None => keyspace,
    };
    // Nothing compacts deferred writes during the replay, so they must not grow past a limit.
    keyspace.compact_metadata(match settings.maxmemory.load(Ordering::Relaxed) {
        0 => REPLAY_DEFERRED_BYTES_MAX,
        limit => REPLAY_DEFERRED_BYTES_MAX.min(limit / 64),
    });
    let loaded = load_into(&keyspace, disk.clone(), options)?;
    startup::check_databases(settings, &keyspace)?;
    // A follower has its leader's data, and may be about to become another region.
    if let Some(map) = regions.filter(|_| *role == SavedRole::Leader) {
        check_region(&map, &keyspace)?;
    }
    Ok((keyspace, loaded))
}

/// The listeners for clients, HTTP and peers.
struct Doors {
    clients: Vec<Listener>,
    http: Http,
    peers: Connector,
}

/// What a run begins with.
struct Start {
    keyspace: Keyspace,
    loaded: Loaded<FsDisk>,
    place: (SavedRole, SavedMembers),
    options: StartOptions,
    disk: FsDisk,
    threads: usize,
    control: ControlPlace,
    manifest: ManifestFile,
    admitted: Option<Admitted>,
}

fn run(
    settings: Settings,
    doors: Doors,
    start: Start,
    clock: &ClockThread,
    tell: impl FnOnce(&Node, &Report),
) -> Result<()> {
    let Start { keyspace, loaded, place, options, disk, threads, control, manifest, admitted } =
        start;
    let log = Arc::new(LogQueue::new(fsync(&settings), loaded.writer.appended(stream())));
    let wiring = Wiring::new(threads)?;
    let post = Arc::clone(&wiring.mailboxes);
    let identity = (options.identity, loaded.report.epochs.clone());
    let node = Arc::new(Node::new(keyspace, Arc::clone(&log), identity, threads, settings, post));
    // The peer thread sets the real role. A thread that starts before it must not act as the leader.
    node.replication.set_role(Role::Loading);
    crate::logging::identify(&node);
    node.manifest.get_or_init(|| manifest);
    load_feature_level(&node, &control, &doors.peers)?;
    trefoil_node::node::load_users(&node).map_err(Error::msg)?;
    node.control_plane.lease.set_clock(uptime_ms);
    node.control_plane.set_managed(control.is_managed());
    clock.attach(&node.replica);
    // Merging modes stamp records as soon as their threads run.
    if node.regions.is_some() {
        clock.await_first_check();
    }
    policy::apply(&node).context("cannot write the manifest")?;
    tell(&node, &loaded.report);
    log.add_bytes_logged(loaded.report.log.bytes);
    let client_port = control.own.addresses.client_port;
    let mailboxes = Arc::clone(&wiring.mailboxes);
    let connector = doors.peers;
    set_own_home(&node, &doors.clients);
    doors.http.share_status(&node, &connector)?;
    let redis_links = crate::redis_links::start(&node, disk.clone(), client_port)?;
    let shard_links = crate::shard_links::start(&node, disk.clone(), &connector)?;
    let parts =
        Parts { loaded, place, options, disk, client_port, connector: connector.clone(), control };
    let threads = Threads::start(&node, wiring, parts)?;
    let membership = admitted.map(|admitted| admitted.start(&node)).transpose()?;
    let feature_level = LevelThread::start(&node, &connector)?;
    let archiver = Archiver::start(&node.replica, spawn_with_empty_heap)?;
    let signals = Signals::new([SIGINT, SIGTERM])?;
    clock.await_first_check();
    let accepting = open(&node, doors.clients, &doors.http, &mailboxes)?;
    wait_for_stop(&node, signals)?;
    redis_links.stop();
    hand_over(&node);
    shard_links.stop();
    doors.http.on_stopping();
    accepting.stop()?;
    drop(archiver);
    feature_level.stop()?;
    membership.map_or(Ok(()), |thread| thread.stop())?;
    threads.stop(&node)?;
    tracing::info!("stopped");
    Ok(())
}

/// A node reaches its own part of a command that spans several nodes like any other part.
fn set_own_home(node: &Node, clients: &[Listener]) {
    let (Some(regions), Some(door)) = (&node.regions, clients.first()) else { return };
    let ip = match door.address.ip() {
        ip if ip.is_unspecified() => IpAddr::from(Ipv4Addr::LOCALHOST),
        ip => ip,
    };
    let (node, port) = (node.replication.identity().node, door.address.port());
    regions.set_home(regions.map().own(), Home { node, host: ip.to_string(), port });
}

/// Restores the stored level. A node that is about to join a cluster takes that cluster's instead.
fn load_feature_level(node: &Node, control: &ControlPlace, peers: &Connector) -> Result<()> {
    node.load_feature_level()?;
    if control.is_joining() {
        node.reset_feature_level().context("cannot write the manifest")?;
    }
    peers.set_replica(&node.replica);
    Ok(())
}

/// Data of one region can't become that of another one, nor of several.
fn check_region(map: &RegionMap, keyspace: &Keyspace) -> Result<()> {
    let Some(standing) = keyspace.standing() else { return Ok(()) };
    let (region, is_new) = (standing.origin.region(), standing.clock == VersionVector::default());
    let is_empty = (0..TABLES).all(|db| keyspace.is_empty(db));
    if is_new && !is_empty {
        bail!(
            "this data was written in single-leader mode; --regions needs an empty data directory"
        );
    }
    if region != map.own() {
        bail!("this data belongs to region {}, not {}", map.name(region), map.name(map.own()));
    }
    Ok(())
}

fn worker_count(settings: &Settings) -> usize {
    match settings.threads.load(Ordering::Relaxed) as usize {
        0 => thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
    }
}

fn fsync(settings: &Settings) -> Fsync {
    match settings.fsync.load(Ordering::Relaxed) {
        0 => Fsync::Always,
        1 => Fsync::Everysec,
        _ => Fsync::No,
    }
}

/// The threads that accept clients.
struct Accepting {
    acceptor: JoinHandle<()>,
    stop: mio::Waker,
    sql: Option<trefoil_sql::Server>,
}

impl Accepting {
    fn stop(self) -> Result<()> {
        drop(self.sql);
        self.stop.wake()?;
        join(self.acceptor)
    }
}

/// Lets clients in and says so.
fn open(
    node: &Arc<Node>,
    listeners: Vec<Listener>,
    http: &Http,
    mailboxes: &Arc<Mailboxes>,
) -> Result<Accepting> {
    let tls = match listeners.iter().any(|listener| listener.tls) {
        true => Some(front::server_config(&node.settings)?),
        false => None,
    };
    let memcache =
        listeners.iter().find(|listener| listener.kind == ListenerKind::Memcache).map(|listener| {
            let item_size_max =
                node.settings.memcache.item_size_max.load(Ordering::Relaxed) as usize;
            Arc::new(trefoil_memcache::Service::new(node.workers, listener.address, item_size_max))
        });
    let backlog = i32::try_from(node.settings.tcp_backlog.load(Ordering::Relaxed))?;
    let mut ready = String::from("ready");
    let (mut doors, mut sql) = (Vec::new(), None);
    for listener in listeners {
        ready.push_str(&format!(" {listener}"));
        let layers = front::Layers {
            tls: tls.clone().filter(|_| listener.tls),
            memcache: memcache.clone().filter(|_| listener.kind == ListenerKind::Memcache),
        };
        listener.listen(backlog)?;
        match listener.kind {
            ListenerKind::Sql => sql = Some(sql::start(node, listener, layers.tls)?),
            _ => doors.push((listener, layers)),
        }
    }
    let (acceptor, stop) = Acceptor::new(doors, Arc::clone(node), Arc::clone(mailboxes))?;
    // First, so that HTTP no longer reports loading once a client has had a reply.
    http.on_serving(node);
    let acceptor = spawn("acceptor".into(), move || or_exit(acceptor.run()))?;
    if let Some(address) = http.address() {
        ready.push_str(&format!(" http://{address}"));
    }
    tracing::info!("accepting connections on{}", ready.trim_start_matches("ready"));
    supervision::notify(&node.settings.process, "READY=1");
    let mut stdout = std::io::stdout();
    // Nobody may be there to read it.
    let _ = writeln!(stdout, "{ready}").and_then(|()| stdout.flush());
    Ok(Accepting { acceptor, stop, sql })
}

/// A leader that stops lets another one lead first, if one can: clients wait, and lose nothing.
fn hand_over(node: &Node) {
    if !node.control_plane.is_managed() || !node.replication.is_leading() {
        return;
    }
    let ask = || {
        let asked = node.control_plane.requests.ask(Request::Failover {
            to: None,
            force: Force::No,
            within_ms: None,
        });
        node.post.wake_control();
        asked
    };
    let begun = Instant::now();
    let mut asked = ask();
    while node.replication.is_leading() && begun.elapsed() < HAND_OVER_MAX {
        thread::sleep(HAND_OVER_POLL);
        if let Some(Err(error)) = asked.and_then(|id| node.control_plane.requests.fetch(id)) {
            // Whoever decides may have just begun to, and not have heard of those who follow yet.
            if !node.replication.followers().iter().any(|row| row.state.is_online()) {
                tracing::warn!("shutting down without handing over leadership: {error}");
                return;
            }
            asked = ask();
        }
    }
}

/// Returns at the first signal. A second one, while things are put in order, ends the process.
fn wait_for_stop(node: &Node, mut signals: Signals) -> Result<()> {
    let stopping = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&stopping))?;
    }
    signals.forever().next();
    supervision::notify(&node.settings.process, "STOPPING=1");
    stopping.store(true, Ordering::SeqCst);
    tracing::info!("stopping; a second signal forces an immediate exit");
    Ok(())
}
