//! Runs a node: binds its listeners, starts its threads, and stops them on a signal.
//!
//! The decisions of start-up and shutdown are in `trefoil_node::startup` and
//! `trefoil_node::shutdown`.

mod cache;
mod diskless;
mod old_peers;
mod proxy;
mod rejoin;

use std::io::IsTerminal as _;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use anyhow::{Context as _, Result};
use trefoil_backup::archiver::{Archiver, configured_location};
use trefoil_clock::Identity;
use trefoil_config::settings::Settings;
use trefoil_config::version::{IS_OPTIMIZED, UNOPTIMIZED_ADVICE};
use trefoil_log::{DirError, EpochCause, FsDisk, WriterOptions};
use trefoil_node::event_loop::Mailboxes;
use trefoil_node::node::Node;
use trefoil_node::shutdown::Handover;
use trefoil_node::startup::{Endpoints, Environment, LiveRegion, Opened, Started, StartupError};
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::storage::{metadata, upgrade};
use trefoil_transport::{Connector, PeerListener, PeerTls, announce, text};

use crate::clock::{uptime_ms, wall_ms};
use crate::clock_sync::ClockThread;
use crate::feature_level::{LevelThread, await_first_level};
use crate::front::{self, Acceptor, Listener, ListenerKind};
use crate::http::Http;
use crate::membership::{Admitted, admit};
use crate::runtime_file::RuntimeFile;
use crate::spawn::{join, or_exit, spawn};
use crate::threads::{Threads, Wiring, sleep_until};
use crate::{sql, startup, stop, supervision, systemd};

pub use proxy::serve_proxy;

/// Runs a node until it is told to stop.
///
/// # Errors
/// The node cannot start, or did not stop cleanly.
pub fn serve(settings: Settings) -> Result<()> {
    start(settings, front::bind)
}

/// Like [`serve`], for a node that has no RESP listener.
///
/// # Errors
/// As for [`serve`].
pub fn serve_gateways(settings: Settings) -> Result<()> {
    start(settings, front::bind_gateways)
}

/// Runs a node with the client listeners that `bind` creates.
fn start(settings: Settings, bind: fn(&Settings) -> Result<Vec<Listener>>) -> Result<()> {
    trefoil_node::proxy::refuse_on_node(&settings).map_err(anyhow::Error::msg)?;
    if !prepare_process(&settings)? {
        return Ok(());
    }
    configured_location(&settings).context("invalid --backup-to or --backup-key-file")?;
    let is_durable = settings.memcache.persistence.load(Ordering::Relaxed);
    if is_durable {
        crate::redis_links::default_to_redis_dir(&settings);
        crate::dns::restore(&settings);
    }
    let listeners = bind(&settings)?;
    if !is_durable {
        anyhow::ensure!(!settings.backup.restores(), "--restore-from needs --persistence yes");
        return cache::run(settings, listeners);
    }
    recover_and_run(settings, listeners, |_, _| stop::wait())
}

/// Runs a node without listeners until `load` returns, so that a benchmark can reach the workers'
/// mailboxes.
///
/// # Errors
/// As for [`serve`].
pub fn serve_in_process(settings: Settings, load: impl FnOnce(&Node, &Mailboxes)) -> Result<()> {
    recover_and_run(settings, Vec::new(), load)
}

/// Sets up signals, logging and limits. Returns false in the parent of a daemon, which has nothing
/// more to do.
fn prepare_process(settings: &Settings) -> Result<bool> {
    if !systemd::attach(&settings.process) && supervision::daemonize(&settings.process)? {
        return Ok(false);
    }
    stop::handle_signals()?;
    crate::logging::start(&settings.logging)?;
    if !IS_OPTIMIZED {
        tracing::warn!("this build is unoptimized and several times slower; {UNOPTIMIZED_ADVICE}");
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    settings.network.host_name.get_or_init(|| host);
    startup::apply_directives(settings)?;
    crate::credentials::watch(settings)?;
    crate::limits::read(settings);
    startup::make_room_for_clients(settings, worker_count(settings));
    Ok(true)
}

/// Opens the data directory, loads it and runs the node until `serve` returns.
fn recover_and_run(
    settings: Settings,
    listeners: Vec<Listener>,
    serve: impl FnOnce(&Node, &Mailboxes),
) -> Result<()> {
    let http = Http::start(&settings)?;
    systemd::report_phases(&http)?;
    let tls = PeerTls::configured(&settings)?;
    old_peers::check(&settings, tls.clone())?;
    let peers = http.while_resolving(|| PeerListener::bind(&settings, tls))?;
    let disk = open_disk(&settings)?;
    load_and_run(settings, disk.clone(), listeners, &http, peers, serve).or_else(
        |error| match error.downcast_ref() {
            Some(StartupError::DamagedMember(member)) => rejoin::run(member, &disk, &http),
            _ => Err(error),
        },
    )
}

/// Redis runs without a directory under `save ""` and `appendonly no`, so the error names our way.
fn open_disk(settings: &Settings) -> Result<FsDisk> {
    FsDisk::open_checked(&PathBuf::from(text(&settings.data_dir))).map_err(|error| match error {
        DirError::Unusable { .. } => anyhow::anyhow!(
            "{error}, choose another with --data-dir, or keep nothing on disk with --persistence no"
        ),
        other => other.into(),
    })
}

fn load_and_run(
    settings: Settings,
    disk: FsDisk,
    listeners: Vec<Listener>,
    http: &Http,
    peers: PeerListener,
    serve: impl FnOnce(&Node, &Mailboxes),
) -> Result<()> {
    let workers = worker_count(&settings);
    let mut opened = open_data_dir(settings, disk, workers)?;
    let Opened { settings, disk, identity, manifest, is_new, succession, .. } = &mut opened;
    // Peers without a secret may accept only a node that knows their cluster's id.
    let cluster = succession.as_ref().map_or(identity.cluster, |it| it.predecessor().cluster);
    let level = (!*is_new).then_some(manifest.levels.required);
    let own = Identity { cluster, ..*identity };
    let peers = peers.start(settings, own, level, manifest.is_member, |accept| {
        spawn("peer-acceptor".into(), || or_exit(accept())).map(drop)
    })?;
    let clients: Vec<_> =
        listeners.iter().filter(|it| it.kind == ListenerKind::Resp).map(|it| it.address).collect();
    let addresses = http.while_resolving(|| announce::addresses(settings, &peers, &clients))?;
    let seeds = announce::seeds(settings)?.into_iter().filter(|seed| *seed != addresses.peers);
    let clock = ClockThread::start(Some(disk), &peers, seeds.map(|it| it.to_string()).collect())?;
    let _pid_files = (
        RuntimeFile::write_pid(&disk.dir().join("trefoil.pid"), 0o600)?,
        supervision::pidfile(&settings.process),
    );
    crate::restore::at_first_start(&opened, &peers, &addresses, &|it| http.on_waiting(it))?;
    let Opened { settings, disk, identity, manifest, .. } = &mut opened;
    let admitted = admit(settings, disk, manifest, &peers, &addresses, |it| http.on_waiting(it))?;
    let region = admitted.as_ref().map(|admitted| LiveRegion {
        cluster: admitted.cluster(),
        seeds: admitted.region_seeds(identity.node),
    });
    let endpoints = Endpoints { addresses, has_peer_listener: peers.address().is_some(), region };

    let begun = Instant::now();
    let mut recovered = opened.recover(endpoints)?;
    recovered.start_epoch_with(|settings, disk, keyspace, loaded| {
        // Resuming the epoch supersedes the clean-stop marker. Only a first start imports data.
        if loaded.report.cause == EpochCause::CleanRestart {
            stop::defer();
        }
        crate::redis_links::lead(settings, disk, keyspace, loaded)
    })?;
    let took = begun.elapsed();
    let wiring = Wiring::new(workers)?;
    let post = Arc::clone(&wiring.mailboxes);
    let started = recovered.into_node(post)?;

    let Started { node, disk, loaded, .. } = &started;
    // A node whose first start was interrupted also has a low stored level, but no data.
    node.replica
        .settings
        .limits
        .is_upgraded
        .fetch_and(node.replica.keyspace.memory() > 0, Ordering::Relaxed);
    crate::logging::identify(node);
    crate::redis_links::warn_if_ignored(&node.replica.settings, disk);
    peers.set_node(node);
    clock.attach(&node.replica);
    // Merging modes stamp records as soon as their threads run.
    if node.topology().merges() {
        clock.await_first_check();
    }
    startup::report(node, &loaded.report, disk.dir(), took);
    run(started, wiring, Listeners { clients: listeners, http, peers }, &clock, admitted, serve)
}

/// Checks the data directory against the settings.
fn open_data_dir(settings: Settings, disk: FsDisk, workers: usize) -> Result<Opened<FsDisk>> {
    let dir = PathBuf::from(text(&settings.data_dir));
    crate::restore::discard_incomplete(&disk)?;
    let environment = Environment {
        uptime_ms,
        wall_ms,
        random: Box::new(rand::random),
        workers,
        log: WriterOptions::default(),
        boot: trefoil_platform::boot_id(),
        dir,
    };
    let opened = Opened::open(settings, disk, environment)?;
    let is_upgraded = !opened.is_new && upgrade::lacked_memory_limit(&opened.manifest);
    opened.settings.limits.is_upgraded.store(is_upgraded, Ordering::Relaxed);
    trefoil_migrate::first_start::discard_incomplete(&opened.disk)?;
    Ok(opened)
}

/// The listeners for clients, HTTP and peers.
struct Listeners<'a> {
    clients: Vec<Listener>,
    http: &'a Http,
    peers: Connector,
}

/// Starts the threads, and stops them when `serve` returns.
fn run(
    started: Started<FsDisk>,
    wiring: Wiring,
    listeners: Listeners<'_>,
    clock: &ClockThread,
    admitted: Option<Admitted>,
    serve: impl FnOnce(&Node, &Mailboxes),
) -> Result<()> {
    stop::defer();
    let Listeners { clients, http, peers: connector } = listeners;
    let node = Arc::clone(&started.node);
    let mailboxes = Arc::clone(&wiring.mailboxes);
    set_own_endpoint(&node, &clients);
    http.share_status(&node, &connector)?;
    crate::dns::start(&node, Some(started.disk.clone()))?;
    let client_port = started.peers.client_port;
    let redis_links = crate::redis_links::start(&node, started.disk.clone(), client_port)?;
    let shard_links = crate::shard_links::start(&node, started.disk.clone(), &connector)?;
    let disk = started.disk.clone();
    let threads = Threads::start(started, wiring, &connector)?;
    let membership = admitted.map(|admitted| admitted.start(&node)).transpose()?;
    let feature_level = LevelThread::start(&node, &connector)?;
    crate::proxy::answer_proxies(&node, &connector);
    let archiver = Archiver::start(&node.replica)?;
    clock.await_first_check();
    await_first_level(&node);
    let accepting = (!stop::is_requested()).then(|| open(&node, clients, http, &mailboxes));
    let accepting = accepting.transpose()?;
    serve(&node, &mailboxes);
    stop::abandon_reload(&node)?;
    redis_links.stop();
    hand_over(&node);
    shard_links.stop();
    http.on_stopping();
    accepting.map_or(Ok(()), Accepting::stop)?;
    drop(archiver);
    feature_level.stop()?;
    membership.map_or(Ok(()), |thread| thread.stop())?;
    restore_control_log(&node, &disk);
    threads.stop(&node)?;
    tracing::info!("stopped");
    Ok(())
}

/// A node reaches its own part of a command that spans several nodes like any other part.
fn set_own_endpoint(node: &Node, clients: &[Listener]) {
    let Some(listener) = clients.first().filter(|_| node.topology().merges()) else { return };
    let merging = &node.replica.merging;
    let ip = match listener.address.ip() {
        ip if ip.is_unspecified() => IpAddr::from(Ipv4Addr::LOCALHOST),
        ip => ip,
    };
    let (node, port) = (node.replica.replication.identity().node, listener.address.port());
    merging.set_endpoint(merging.map().own(), Endpoint { node, host: ip.to_string(), port });
}

fn worker_count(settings: &Settings) -> usize {
    match settings.threads.load(Ordering::Relaxed) as usize {
        0 => thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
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

/// Starts accepting clients, and announces that the node is ready.
fn open(
    node: &Arc<Node>,
    listeners: Vec<Listener>,
    http: &Http,
    mailboxes: &Arc<Mailboxes>,
) -> Result<Accepting> {
    crate::defrag::start(node)?;
    crate::limits::watch(node)?;
    crate::credentials::report_to(node);
    let memcache =
        listeners.iter().find(|listener| listener.kind == ListenerKind::Memcache).map(|listener| {
            let item_size_max =
                node.replica.settings.memcache.item_size_max.load(Ordering::Relaxed) as usize;
            Arc::new(trefoil_memcache::Service::new(
                node.replica.workers,
                listener.address,
                item_size_max,
            ))
        });
    let backlog = i32::try_from(node.replica.settings.tcp_backlog.load(Ordering::Relaxed))?;
    let mut addresses = String::new();
    let (mut bound, mut sql) = (Vec::new(), None);
    for listener in listeners {
        addresses.push_str(&format!(" {listener}"));
        let layers = front::Layers {
            tls: http.tls.clone().filter(|_| listener.tls),
            memcache: memcache.clone().filter(|_| listener.kind == ListenerKind::Memcache),
        };
        listener.listen(backlog)?;
        match listener.kind {
            ListenerKind::Sql => sql = Some(sql::start(node, listener, layers.tls)?),
            _ => bound.push((listener, layers)),
        }
    }
    let (acceptor, stop) = Acceptor::new(bound, Arc::clone(node), Arc::clone(mailboxes))?;
    http.watch_forwarding(node)?;
    // First, so that HTTP no longer reports loading once a client has had a reply.
    http.on_serving(node);
    let acceptor = spawn("acceptor".into(), move || or_exit(acceptor.run()))?;
    announce_ready(node, &addresses, http)?;
    Ok(Accepting { acceptor, stop, sql })
}

/// Each of the listeners' `addresses` follows a space.
fn announce_ready(node: &Node, addresses: &str, http: &Http) -> Result<()> {
    let plain = http.address().map(|address| format!(" http://{address}")).unwrap_or_default();
    tracing::info!("accepting connections on{addresses}{plain}");
    systemd::notify("READY=1");
    // Other output may end up in a shared log, so only a terminal gets the access token.
    let console = node.console_url(Ipv4Addr::LOCALHOST.into(), "127.0.0.1");
    let console = console.filter(|_| std::io::stdout().is_terminal());
    let url = console.map_or(plain, |url| format!(" {url}"));
    crate::logging::print_after_log(format!("ready{addresses}{url}"))
}

/// Blocks until a control log that was just deleted has been written again.
fn restore_control_log(node: &Node, disk: &FsDisk) {
    let Some(check) = metadata::check_before_stop(&node.replica, disk, wall_ms()) else { return };
    while check.poll(&node.replica, wall_ms()).is_none() {
        sleep_until(uptime_ms() + 5);
    }
}

/// Blocks until a follower has taken over from this node, if it leads and one can.
fn hand_over(node: &Node) {
    let mut handover = Handover::new(node, uptime_ms());
    while !handover.step(node, uptime_ms()) {
        sleep_until(handover.deadline());
    }
}
